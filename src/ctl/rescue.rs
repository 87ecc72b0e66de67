//! `quorate snapshot rescue`.

use super::outcome::{Done, Failure};
use clap::Args;
use quorate_base::env::Env;
use quorate_server::start::rescue::rescue;
use std::path::PathBuf;

const PARTIAL: u8 = 6;

/// Writes a backup of all that is left in damaged data directories, without changing them.
///
/// Exits with 0 if the backup has every acknowledged write, with 6 if it may lack some, and with 1 if none was written.
#[derive(Args)]
pub(super) struct RescueOptions {
    /// The backup to write.
    file: PathBuf,
    /// The data directories of members of one cluster that no longer serve.
    #[arg(required = true)]
    data_dirs: Vec<PathBuf>,
}

impl RescueOptions {
    pub(super) fn run(&self, env: &Env) -> Result<Done, Failure> {
        let rescued = rescue(&self.data_dirs, &self.file, env);
        let rescued = rescued.map_err(|error| Failure::error(format!("{error:#}")))?;
        let mut lines = rescued.damage;
        lines.push(format!(
            "rescued revision {} into {}",
            rescued.revision,
            self.file.display()
        ));
        lines.extend(
            rescued
                .missing
                .is_none()
                .then(|| "no acknowledged write is missing".to_owned()),
        );
        Ok(Done {
            failure: rescued
                .missing
                .map(|it| Failure::new(format!("the backup is partial: {it}"), PARTIAL)),
            ..Done::text(lines.join("\n") + "\n")
        })
    }
}
