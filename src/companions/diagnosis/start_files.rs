//! Checks the keys and log directories that a member needs in order to start. A running member doesn't notice their
//! loss.

use quorate_archive::Keys;
use quorate_base::config::{Archive, AuthToken, Config, LogOutput};
use quorate_base::env::{Env, settings_file};
use quorate_node::check_tokens;
use std::path::PathBuf;

pub(super) struct StartFiles {
    config: Config,
    env: Env,
    archive_key: Option<PathBuf>,
    log_dirs: Vec<PathBuf>,
}

impl StartFiles {
    pub(super) fn new(config: &Config, env: &Env) -> Self {
        // A rotated log creates its own directory.
        let logs = config
            .log_outputs
            .iter()
            .filter(|_| config.log_rotation.is_none());
        let log_dirs = logs.chain(&config.audit_log).filter_map(|it| match it {
            LogOutput::File(path) => path.parent().map(PathBuf::from),
            LogOutput::Stderr | LogOutput::Stdout => None,
        });
        let archives = matches!(config.archive, Archive::To(_));
        Self {
            config: config.clone(),
            env: env.clone(),
            // A pipe can't be read a second time.
            archive_key: config
                .archive_key_file
                .clone()
                .filter(|it| archives && it.is_file()),
            log_dirs: log_dirs.filter(|it| settings_file::exists(it)).collect(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !matches!(self.config.auth_token, AuthToken::Signed(_))
            && self.archive_key.is_none()
            && self.log_dirs.is_empty()
    }

    /// What a start would fail with now. Blocks.
    pub(super) fn errors(&self) -> Vec<String> {
        let of_tokens = check_tokens(&self.config, &self.env).err();
        let of_archive = self
            .archive_key
            .as_ref()
            .and_then(|path| Keys::from_file(path, &self.env).err());
        let of_keys = of_tokens.into_iter().chain(of_archive);
        let missing = self.log_dirs.iter().filter(|it| !settings_file::exists(it));
        let of_logs = missing.map(|it| format!("cannot find the log directory {}", it.display()));
        of_keys.map(|it| format!("{it:#}")).chain(of_logs).collect()
    }
}
