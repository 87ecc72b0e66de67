//! Checks the paths that the member creates if they are missing. A stray character in one would silently give the
//! member an empty store, or send its log to an unexpected place.

use super::error::ConfigError;
use super::given::Given;
use crate::env::settings_file::exists;
use crate::layout::Layout;
use std::path::{Path, PathBuf};

const QUOTES: [char; 2] = ['"', '\''];

/// Describes the text that an environment file or script has left in a value by mistake, if any. `docker --env-file`
/// keeps quotes and comments, and shells keep Windows carriage returns.
pub(super) fn stray_text(value: &str) -> Option<&'static str> {
    let has_comment = value.contains(" #") || value.contains("\t#");
    // A trailing slash shows that the name is intentional.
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
    // Look for `member` inside the directory, because a start script may have created the directory without any member
    // using it.
    check(given, "data-dir", &dir, &dir.join(Layout::Member))?;
    Ok(dir)
}

/// Rejects a `path` that has stray text, such as quotes or a comment. If `evidence` exists, the member already uses `path`, so
/// this only warns.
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
    let spelling = given.spelling(flag);
    if !exists(evidence) {
        return Err(ConfigError::new(format!(
            "the {stray} in {spelling} would become part of the path {text:?}: correct the setting"
        )));
    }
    given.note(format!(
        "using {text:?} because it already holds data, but the {stray} in {spelling} may be a mistake: \
         to fix it, stop the member, move the data and change the setting"
    ));
    Ok(())
}
