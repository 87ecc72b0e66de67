//! The flags of every command that reads an archive.

use super::moment::Moment;
use crate::go;
use clap::Args;
use quorate_archive::{ArchiveLine, Bucket, CLOCK_SLACK_MS, Goal, Keys};
use quorate_base::config::BucketUrl;
use quorate_base::env::Env;
use quorate_base::telemetry::time_text;
use std::path::PathBuf;

#[derive(Args, Debug)]
pub(crate) struct KeyFile {
    /// A file with the age keys of an encrypted archive [env: QUORATE_ARCHIVE_KEY_FILE]
    #[arg(long, value_name = "FILE")]
    archive_key_file: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct Access {
    /// Use only this timeline (see `archive list`)
    #[arg(long)]
    pub(crate) line: Option<ArchiveLine>,
    /// Get the bucket's credentials from the cloud's instance metadata service [env: QUORATE_ARCHIVE_MACHINE_ROLE]
    #[arg(long)]
    archive_machine_role: bool,
}

impl KeyFile {
    /// Reads the file that the flag or its environment variable names. As with `serve`, an empty variable counts as
    /// unset.
    pub(crate) fn give_to(&self, bucket: &Bucket, env: &Env) -> anyhow::Result<()> {
        let variable = std::env::var_os("QUORATE_ARCHIVE_KEY_FILE").filter(|it| !it.is_empty());
        if let Some(path) = self
            .archive_key_file
            .clone()
            .or(variable.map(PathBuf::from))
        {
            bucket.set_keys(Keys::from_file(&path, env)?);
        }
        Ok(())
    }
}

impl Access {
    /// Whether the flag or its environment variable is set. As with `serve`, an empty variable counts as unset.
    fn uses_machine_role(&self) -> bool {
        let variable = std::env::var("QUORATE_ARCHIVE_MACHINE_ROLE").unwrap_or_default();
        self.archive_machine_role || go::parse_bool(&variable) == Ok(true)
    }

    pub(crate) fn open(&self, url: &BucketUrl, env: &Env) -> anyhow::Result<Bucket> {
        Bucket::open(url, self.uses_machine_role(), env)
    }
}

impl Moment {
    /// This moment as a place in an archive.
    pub(crate) fn in_archive(self, now: u64) -> anyhow::Result<Goal> {
        let time = match self {
            Self::Revision(revision) => return Ok(Goal::Revision(revision)),
            Self::Time(time) => time.unix_ms(now),
        };
        anyhow::ensure!(
            time <= now + CLOCK_SLACK_MS,
            "{} is in the future",
            time_text(time)
        );
        Ok(Goal::Time(time))
    }
}
