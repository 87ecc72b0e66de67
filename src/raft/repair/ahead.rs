//! Copies a state while the damaged member still votes, so that it has to stop only for the swap.
//!
//! The survey treats the copy like a snapshot, so it is verified again before it is used.

use super::holdings::Holdings;
use super::plan::{self, Copies, Step};
use super::status::RepairStatus;
use super::{fetch, fetched};
use crate::consensus::facade::Consensus;
use crate::snapshot::snapshots::Snapshots;
use quorate_base::mark::reached;
use std::io;
use std::path::Path;

impl Consensus {
    /// Copies another member's state for an upcoming repair, while this member is still running. Returns true if the
    /// copy was made or isn't needed. Returns false if a copy is needed, but no member offers a usable state.
    pub async fn copy_state_ahead(
        &self,
        snapshots: &Snapshots,
        member_dir: &Path,
    ) -> io::Result<bool> {
        let (links, me) = (self.links(), self.links().me().node);
        // The entries after the copy must stay in the log.
        let _retained = snapshots.transfers().begin(*self.applied().borrow());
        let own = Holdings {
            fragments: vec![self.log().spans()],
            ..Holdings::default()
        };
        let end = own.ends().max().or(self.log().state().purged);
        let mut copies = fetch::offers(links, self.log().state().purged).await;
        copies.insert(me, own);
        let decide = |copies: &Copies| plan::decide(me, end, copies, &links.ids_without_replicas());
        let step = match decide(&plan::without(&copies, |it| {
            it != me && self.has_hung_disk(it)
        })) {
            Step::Wait => decide(&copies),
            step => step,
        };
        let donor = match step {
            Step::TakeState(donor) => donor,
            Step::Rebuild(_) => return Ok(true),
            Step::Wait => return Ok(false),
        };
        let client = links.to_all().remove(&donor);
        let client = client.ok_or(io::ErrorKind::NotConnected)?.entries;
        let state = fetch::state(
            fetch::Sender { links, node: donor },
            client,
            snapshots,
            RepairStatus::default(),
        )
        .await?;
        reached("state-copied-while-voting");
        let (disk, member_dir) = (snapshots.disk().clone(), member_dir.to_owned());
        let keep = move || fetched::keep(&*disk, &member_dir, donor, &state.dir);
        snapshots.worker().run(keep).await?.map(|()| true)
    }
}
