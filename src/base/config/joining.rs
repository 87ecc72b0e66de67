//! The flags with which an empty machine joins a running cluster, and with which the cluster admits it.

use super::Secret;
use super::error::ConfigError;
use super::given::Given;
use super::urls::{self, CheckedUrl};
use crate::env::settings_file;
use std::time::Duration;

const REMOVE_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Which newcomers a member admits while it is the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowJoin {
    No,
    /// Those that have a peer certificate, or know root's password.
    Proven,
    /// Only for clusters that nothing else can reach, such as that of `quorate dev`.
    Anyone,
}

pub(super) fn is_joining(given: &Given) -> bool {
    !given.text_or("join", "").is_empty()
}

pub(super) fn urls(given: &Given, is_restart: bool) -> Result<Vec<String>, ConfigError> {
    if !is_joining(given) {
        return Ok(Vec::new());
    }
    let join = given.spelling("join");
    if !is_restart && given.text_or("initial-advertise-peer-urls", "").is_empty() {
        return Err(ConfigError::new(format!(
            "{join} needs --initial-advertise-peer-urls: set it to the URL at which the other members can reach this one"
        )));
    }
    let urls = urls::list("join", given.text_or("join", ""))?;
    Ok(urls.iter().map(CheckedUrl::text).collect())
}

pub(super) fn allowed(given: &Given) -> AllowJoin {
    if given.is_on("allow-unproven-join", false) {
        AllowJoin::Anyone
    } else if given.is_on("allow-join", false) {
        AllowJoin::Proven
    } else {
        AllowJoin::No
    }
}

pub(super) fn remove_after(given: &Given) -> Result<Duration, ConfigError> {
    Ok(given.duration("remove-after")?.unwrap_or(REMOVE_AFTER))
}

pub(super) fn root_password(given: &Given) -> Result<Option<Secret>, ConfigError> {
    let Some(path) = given.path("root-password-file") else {
        return Ok(None);
    };
    let wrong = |why: String| {
        let path = path.display();
        ConfigError::new(format!("cannot use {path} for --root-password-file: {why}"))
    };
    let bytes = settings_file::read(&path).map_err(|error| wrong(error.to_string()))?;
    let text = str::from_utf8(&bytes).map_err(|_| wrong("it is not UTF-8".to_owned()))?;
    match text.lines().next().unwrap_or_default() {
        "" => Err(wrong("its first line is empty".to_owned())),
        password => Ok(Some(Secret(password.to_owned()))),
    }
}
