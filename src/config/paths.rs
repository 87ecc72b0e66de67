//! Paths that the member creates if they are missing. A stray character in one would silently give it an empty store, or
//! send its log where nobody looks.

use super::error::ConfigError;
use super::given::Given;
use crate::env::settings_file::exists;
use std::path::{Path, PathBuf};

const QUOTES: [char; 2] = ['"', '\''];

/// What an environment file or a script has left in a value by mistake. `docker --env-file` keeps quotes and comments, and
/// shells keep the carriage returns of Windows.
pub(super) fn stray_text(value: &str) -> Option<&'static str> {
    let has_comment = value.contains(" #") || value.contains("\t#");
    // A final slash shows that the name is meant this way.
    let is_closed = value.ends_with('/');
    if value.trim_start().starts_with(QUOTES) {
        Some("quotes")
    } else if has_comment && !is_closed {
        Some("comment")
    } else if value.contains('\r') && !is_closed {
        Some("carriage return")
    } else if value.trim() != value {
        Some("leading or trailing whitespace")
    } else {
        None
    }
}

pub(super) fn data_dir(given: &mut Given, name: &str) -> Result<PathBuf, ConfigError> {
    let Some(dir) = given.get("data-dir").filter(|dir| !dir.is_empty()) else {
        return Ok(PathBuf::from(format!("{name}.etcd")));
    };
    let dir = PathBuf::from(dir);
    // A directory that a start script has only created doesn't count.
    check(given, "data-dir", &dir, &dir.join("member"))?;
    Ok(dir)
}

/// Refuses a `path` with stray text, unless `evidence` exists to show that the member has been using it.
pub(super) fn check(
    given: &mut Given,
    flag: &str,
    path: &Path,
    evidence: &Path,
) -> Result<(), ConfigError> {
    let text = path.to_string_lossy();
    let Some(stray) = stray_text(&text) else {
        return Ok(());
    };
    let said = given.said(flag);
    if !exists(evidence) {
        return Err(ConfigError::new(format!(
            "the {stray} in {said} would become part of the path {text:?}: correct the setting"
        )));
    }
    given.note(format!(
        "using {text:?} because it already holds data, but the {stray} in {said} may be a mistake: \
         to fix it, stop the member, move the data and change the setting"
    ));
    Ok(())
}
