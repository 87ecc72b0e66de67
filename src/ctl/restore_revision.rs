//! The revision at which `snapshot restore` continues, and what it says about that.

use anyhow::{Context, ensure};
use quorate_base::config::Config;
use quorate_base::types::Revision;
use quorate_node::{InitialCluster, NewCluster};
use quorate_store::archive::Bucket;
use quorate_store::archive::revisions::{ADVISED_BUMP, Restorer};

/// The flags `--bump-revision` and `--continue-at`.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    pub(super) bump: Revision,
    pub(super) continue_at: Option<Revision>,
}

#[derive(Default)]
pub(super) struct Chosen {
    pub(super) bump: Revision,
    /// What the other members must add to their flags, with a leading space. Empty if they need nothing.
    pub(super) flag: String,
    pub(super) warnings: String,
}

impl Asked {
    /// The bump for a backup of the revision `restored`, according to the flags alone.
    pub(super) fn literal(self, restored: Revision) -> anyhow::Result<Revision> {
        let Some(first) = self.continue_at else {
            return Ok(self.bump);
        };
        ensure!(
            first > restored,
            "--continue-at must be above the backup's revision, {restored}"
        );
        Ok(first.saturating_sub(restored))
    }

    pub(super) async fn choose(
        self,
        bucket: &Bucket,
        config: &Config,
        restored: Revision,
    ) -> anyhow::Result<Chosen> {
        let mut chosen = Chosen {
            bump: self.literal(restored)?,
            ..Chosen::default()
        };
        let cluster = NewCluster::of(&InitialCluster::of(config))?;
        let group = cluster.cluster ^ restored.cast_unsigned();
        let restorer = Restorer::ByHand {
            group,
            member: cluster.node,
        };
        let used = Box::pin(bucket.used_revisions()).await;
        let is_advised = self.bump == ADVISED_BUMP && self.continue_at.is_none();
        let mut first = restored.saturating_add(chosen.bump);
        match used {
            used if is_advised => {
                let used = used.context(
                    "cannot find the archive's highest revision (to choose one, use --continue-at)",
                )?;
                first = used.continue_at(restored, restorer);
                chosen.bump = first.saturating_sub(restored);
                // The bucket can't tell a latecomer from the first member of the next restore.
                if let Some(earlier) = used.last_of(group).filter(|it| *it != first) {
                    chosen.warnings = format!(
                        "warning: this backup was restored before, so this is a new restore at a higher revision. To \
                         join the earlier one instead, delete the new data directory and repeat with --continue-at {earlier}\n"
                    );
                }
            }
            Ok(used) if first < used.highest() => {
                chosen.warnings = going_back(first, used.highest(), self.continue_at.is_some());
            }
            Ok(_) => {}
            Err(error) => {
                chosen.warnings =
                    format!("warning: cannot check whether the revision goes back: {error}\n");
            }
        }
        if is_advised || self.continue_at.is_some() {
            chosen.flag = format!(" --continue-at {first}");
            if let Err(error) = Box::pin(bucket.reserve(first, restorer)).await {
                chosen.warnings += &format!(
                    "warning: cannot reserve revision {first} in the archive, so another restore by hand could reuse \
                     it until this cluster's first upload: {error}\n"
                );
            }
        }
        Ok(chosen)
    }
}

fn going_back(first: Revision, highest: Revision, may_be_late: bool) -> String {
    let advice = match may_be_late {
        true => "That is fine if the other restored members are already running".to_owned(),
        false => format!(
            "If this replaces a cluster that had clients, restore with --bump-revision {ADVISED_BUMP} --mark-compacted"
        ),
    };
    format!(
        "warning: the revision goes back to {first}, but clients may have seen {highest}. {advice}\n"
    )
}
