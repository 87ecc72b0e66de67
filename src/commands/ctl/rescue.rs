//! `quorate snapshot rescue`.

use super::go::quote;
use super::outcome::{Done, Failure};
use clap::Args;
use quorate_base::env::Env;
use quorate_base::types::{KeyRange, RangeEnd};
use quorate_directory::rescue::{Choices, rescue};
use std::path::PathBuf;

const PARTIAL: u8 = 6;
const HOLES: u8 = 7;

/// Writes a backup of all that is left in damaged data directories, without changing them.
///
/// Exits with 0 if the backup has every acknowledged write, with 6 if it may lack the newest, with 7 if damage has
/// destroyed some data, and with 1 if none was written.
#[derive(Args)]
pub(super) struct RescueOptions {
    /// The backup to write.
    file: PathBuf,
    /// The data directories of members of one cluster that no longer serve.
    #[arg(required = true)]
    data_dirs: Vec<PathBuf>,
    /// Write the backup even if damage has destroyed some keys, users, leases or history.
    #[arg(long)]
    allow_holes: bool,
    /// Turn authentication on in the backup. If the user root is missing, its new password is written next to the backup.
    #[arg(long)]
    enable_auth: bool,
    /// Confirm that the cluster had no authentication, so that a restore of a partial backup doesn't ask.
    #[arg(long, conflicts_with = "enable_auth")]
    without_auth: bool,
}

impl RescueOptions {
    pub(super) fn run(&self, env: &Env) -> Result<Done, Failure> {
        let choices = Choices {
            allows_holes: self.allow_holes,
            had_auth: (self.enable_auth || self.without_auth).then_some(self.enable_auth),
        };
        let rescued = rescue(&self.data_dirs, &self.file, choices, env);
        let rescued = rescued.map_err(|error| Failure::error(format!("{error:#}")))?;
        let mut lines = rescued.damage;
        if let Some(lost) = &rescued.lost {
            lines.extend(lost.ranges.iter().map(lost_range));
            let has_all_keys = lost.ranges.is_empty() && rescued.missing.is_none();
            lines.extend(has_all_keys.then(|| "no key is lost".to_owned()));
            lines.extend(lost.notes.iter().chain(&rescued.missing).cloned());
        }
        lines.extend(rescued.about_users);
        lines.extend(
            rescued
                .revision
                .map(|it| format!("rescued revision {it} into {}", self.file.display())),
        );
        let failure = match (rescued.revision, rescued.lost, rescued.missing) {
            (None, ..) => Some(Failure::error(
                "no backup was written, because it would have holes; add another member's directory, or accept the listed losses with --allow-holes",
            )),
            (_, Some(_), _) => Some(Failure::new("the backup has holes", HOLES)),
            (_, None, missing) => {
                missing.map(|it| Failure::new(format!("the backup is partial: {it}"), PARTIAL))
            }
        };
        lines.extend(
            failure
                .is_none()
                .then(|| "no acknowledged write is missing".to_owned()),
        );
        Ok(Done {
            failure,
            ..Done::text(lines.join("\n") + "\n")
        })
    }
}

fn lost_range(range: &KeyRange) -> String {
    let start = match range.start.strip_suffix(&[0]) {
        Some(before) => format!("after {}", quote(before)),
        None => format!("from {}", quote(&range.start)),
    };
    match &range.end {
        RangeEnd::Single => format!("lost: key {}", quote(&range.start)),
        RangeEnd::Unbounded => format!("lost: keys {start} to the end"),
        RangeEnd::Before(end) => match end.strip_suffix(&[0]) {
            Some(last) => format!("lost: keys {start} through {}", quote(last)),
            None => format!("lost: keys {start} and before {}", quote(end)),
        },
    }
}
