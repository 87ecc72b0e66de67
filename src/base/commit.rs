//! The commit that the program was built from. The top crate sets it, so that a new commit recompiles no other crate.

use std::sync::OnceLock;

static COMMIT: OnceLock<Option<&'static str>> = OnceLock::new();

pub fn set(commit: Option<&'static str>) {
    COMMIT.get_or_init(|| commit.filter(|commit| !commit.is_empty()));
}

pub fn known() -> Option<&'static str> {
    COMMIT.get().copied().flatten()
}

/// The commit, or etcd's text for an unknown one.
pub fn get() -> &'static str {
    known().unwrap_or("Not provided")
}
