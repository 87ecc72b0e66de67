//! The output of the `endpoint` commands in etcdctl 3.7. It is opt-in, because scripts rely on the columns of 3.4.

use super::answer::{Answer, EndpointHash, EndpointStatus};
use super::fields;
use super::render::Format;
use super::table::{self, Borders};
use crate::go;
use crate::outcome::Failure;
use quorate_base::config::inside_quotes;

const VARIABLE: &str = "QUORATE_ETCDCTL_VERSION";
const BORDERS: Borders = Borders {
    horizontal: "─",
    vertical: '│',
    joints: [["┌", "┬", "┐"], ["├", "┼", "┤"], ["└", "┴", "┘"]],
};
const HASH_TITLES: [&str; 3] = ["ENDPOINT", "HASH", "HASH REVISION"];
const STATUS_TITLES: [&str; 16] = [
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];

/// Fails for an unknown version, because a script would silently read the wrong columns.
pub(crate) fn is_requested() -> Result<bool, Failure> {
    let value = std::env::var_os(VARIABLE).unwrap_or_default();
    let value = value.to_string_lossy();
    let version = inside_quotes(&value).unwrap_or(&value).trim();
    match Vec::from_iter(version.split('.').take(2)).as_slice() {
        [""] | ["3", "4"] => Ok(false),
        ["3", "7"] => Ok(true),
        _ => Err(Failure::bad_arguments(format!(
            "invalid {VARIABLE} {version:?}: expected 3.4 or 3.7"
        ))),
    }
}

/// Returns `None` if the default output applies.
pub(crate) fn render(format: Format, hex: bool, answer: &Answer) -> Option<String> {
    match (format, answer) {
        (Format::Fields, _) => fields::render(hex, true, answer),
        (Format::Table, Answer::EndpointHealth(all)) => Some(table::health(&BORDERS, all)),
        (_, Answer::EndpointStatus(all)) => {
            columns(format, STATUS_TITLES, all.iter().map(status_row))
        }
        (_, Answer::EndpointHash(all)) => columns(format, HASH_TITLES, all.iter().map(hash_row)),
        _ => None,
    }
}

fn columns<const COLUMNS: usize>(
    format: Format,
    titles: [&str; COLUMNS],
    rows: impl Iterator<Item = [String; COLUMNS]>,
) -> Option<String> {
    match format {
        Format::Simple => Some(rows.map(|row| row.join(", ") + "\n").collect()),
        Format::Table => Some(table::draw_with(&BORDERS, titles, rows.collect())),
        _ => None,
    }
}

fn status_row(of: &EndpointStatus) -> [String; 16] {
    let [
        endpoint,
        id,
        version,
        size,
        leader,
        learner,
        term,
        index,
        applied,
        errors,
    ] = table::status_row(of);
    let status = &of.status;
    let used = status.db_size_in_use.saturating_mul(100);
    let unused = 100 - used.checked_div(status.db_size).unwrap_or(100);
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    [
        endpoint,
        id,
        version,
        status.storage_version.clone(),
        size,
        go::size(status.db_size_in_use),
        format!("{unused}%"),
        go::size(status.db_size_quota),
        leader,
        learner,
        term,
        index,
        applied,
        errors,
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

fn hash_row(of: &EndpointHash) -> [String; 3] {
    let [endpoint, hash] = table::hash_row(of);
    [endpoint, hash, of.hash.hash_revision.to_string()]
}
