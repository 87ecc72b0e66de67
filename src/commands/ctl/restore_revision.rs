//! Chooses the lowest revision at which a restored cluster can start, and the warnings that `snapshot restore` prints about it.

use anyhow::{Context, ensure};
use quorate_archive::Bucket;
use quorate_archive::revisions::{Restorer, UsedRevisions};
use quorate_base::config::Config;
use quorate_base::env::Clock;
use quorate_base::types::Revision;
use quorate_directory::{InitialCluster, NewCluster};
use std::time::Duration;
use tokio::time::sleep;

/// How long another member can take from listing the reservations to making its own.
const RESERVING_TIME: Duration = Duration::from_secs(2);

/// The flags `--bump-revision`, `--continue-at` and `--keep-revisions`.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    pub(super) bump: Revision,
    pub(super) continue_at: Option<Revision>,
    pub(super) keeps_revisions: bool,
}

#[derive(Default)]
pub(super) struct Chosen {
    pub(super) bump: Revision,
    /// What the other members must add to their flags, with a leading space. Empty if they need nothing.
    pub(super) flag: String,
    pub(super) warnings: String,
}

impl Asked {
    /// How much to add to the backup's revision, `restored`. This uses only the flags, and not the archive.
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

    /// Chooses the revision at which the restored cluster starts, using the archive's record of used revisions.
    /// Reserves it in the archive, so that another restore doesn't reuse it.
    pub(super) async fn choose(
        self,
        bucket: &Bucket,
        config: &Config,
        restored: Revision,
        clock: &dyn Clock,
    ) -> anyhow::Result<Chosen> {
        if self.keeps_revisions {
            return Ok(Chosen {
                flag: " --keep-revisions".to_owned(),
                ..Chosen::default()
            });
        }
        let asked = restored.saturating_add(self.literal(restored)?);
        let cluster = NewCluster::of(&InitialCluster::of(config))?;
        let group = cluster.cluster ^ restored.cast_unsigned();
        let restorer = Restorer::ByHand {
            group,
            member: cluster.node,
        };
        let mut can_race = false;
        let (mut first, mut warnings) =
            match (Box::pin(bucket.used_revisions()).await, self.continue_at) {
                (used, None) => {
                    let used = used.context(
                    "cannot find the archive's highest revision (to choose one, use --continue-at)",
                )?;
                    let first = used.continue_at(restored, restorer, clock.unix_ms());
                    let first = first.max(asked);
                    can_race = cluster.members.len() > 1 && first > used.highest();
                    // Warn if this backup was restored before. The bucket doesn't show whether this is a late member of
                    // that restore or the first member of a new one.
                    let earlier = used.last_of(group).filter(|it| *it != first);
                    (first, earlier.map(repeated).unwrap_or_default())
                }
                (Ok(used), Some(_)) => (asked, check(&used, asked, group, cluster.members.len())?),
                (Err(error), Some(_)) => (
                    asked,
                    format!("warning: cannot check whether the revision goes back: {error}\n"),
                ),
            };
        let reserve = async {
            bucket.reserve(first, restorer).await?;
            if can_race {
                // Members that are restored at the same moment have each read their own clock. All take the highest.
                sleep(RESERVING_TIME).await;
                let highest = bucket.used_revisions().await?.last_of(group);
                if let Some(highest) = highest.filter(|it| *it > first) {
                    first = highest;
                    bucket.reserve(first, restorer).await?;
                }
            }
            anyhow::Ok(())
        };
        if let Err(error) = Box::pin(reserve).await {
            warnings += &format!(
                "warning: cannot reserve revision {first} in the archive, so the other members get it only \
                 from --continue-at: {error}\n"
            );
        }
        Ok(Chosen {
            bump: first.saturating_sub(restored),
            flag: format!(" --continue-at {first}"),
            warnings,
        })
    }
}

fn repeated(earlier: Revision) -> String {
    format!(
        "warning: this backup was restored before, so this is a new restore at a higher revision. To join the earlier \
         one instead, delete the new data directory and repeat with --continue-at {earlier}\n"
    )
}

/// Rejects a `--continue-at` that would make revisions go backward, unless the other members of this cluster may
/// already have been restored at that revision. In that case, returns a warning.
fn check(
    used: &UsedRevisions,
    first: Revision,
    group: u64,
    members: usize,
) -> anyhow::Result<String> {
    let highest = used.highest();
    if first >= highest {
        return Ok(String::new());
    }
    let can_be_late = members > 1 && used.has_restore_at(first, group);
    ensure!(
        can_be_late,
        "--continue-at {first} would make revisions go back, because clients may have seen {highest}: leave it out. \
         If the other restored members are already running, start this one empty instead"
    );
    Ok(format!(
        "warning: clients may have seen revision {highest}, so use this data only to join the other members that were \
         restored at {first}\n"
    ))
}
