//! Replaces a state whose checksums are right, but which differs from the majority's.

use super::Mender;
use crate::apply::state_dir::StateDir;
use crate::repair::plan;
use quorate_base::layout::Layout;
use quorate_base::mark::reached;
use quorate_base::types::NodeId;
use quorate_store::state_machine::StateOptions;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

impl Mender {
    /// Copies the state from a member of the `majority`. The old state is kept in the data directory `aside`, because
    /// the majority's states could all stem from one bad snapshot. Returns false if no such member offers a state yet.
    pub async fn replace_diverged_state(
        &mut self,
        majority: &BTreeSet<NodeId>,
        aside: PathBuf,
    ) -> io::Result<bool> {
        let (copies, _) = self.ask().await.unwrap_or_default();
        let reliable = plan::without(&copies, |it| self.failed.contains(&it));
        let applied = self.survey.applied();
        let Some(donor) = plan::donor_among(majority, applied, &reliable)
            .or_else(|| plan::donor_among(majority, applied, &copies))
        else {
            return Ok(false);
        };
        if let Some(state) = self.survey.state.clone() {
            let disk = self.donor.snapshots.disk().clone();
            let keep = move || {
                if disk.exists(&aside)? {
                    disk.remove_dir_all(&aside)?;
                }
                let member = aside.join(Layout::Member);
                let first = StateDir::new(member, disk.clone(), StateOptions::default()).first()?;
                state.copy_to(&*disk, &first, true)?;
                aside
                    .ancestors()
                    .take(2)
                    .try_for_each(|dir| disk.sync_dir(dir))
            };
            self.on_disk(keep).await?;
        }
        reached("repair-of-diverged-state");
        self.take_state(donor).await.map(|()| true)
    }
}
