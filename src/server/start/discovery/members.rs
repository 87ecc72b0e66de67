//! The member list that discovery returns.

/// Members and their peer URLs, as `--initial-cluster` lists them.
pub(super) type Members = Vec<(String, Vec<String>)>;
