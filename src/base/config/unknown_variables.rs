//! Warnings about variables that look like Quorate's settings but aren't. For example, a mistyped `QUORATE_ARCHIVE`
//! would silently leave the cluster without a backup.

use super::flag_table::FLAGS;

const PREFIX: &str = "QUORATE_";

/// Variables that aren't settings but need no warning. The container's entry point, the scripts or the tests read them,
/// and the members that those start inherit them.
const READ_ELSEWHERE: &[&str] = &[
    "BENCH_DIR",
    "BENCH_TABLE_ONLY",
    "BIN",
    "CACHE",
    "CANARIES_BIN",
    "CANARY",
    "CLUSTER_IP",
    "ETCDCTL_VERSION",
    "IMAGE",
    "JEPSEN_HISTORIES",
    "LIMITS",
    "PAGE",
    "SHOTS",
    "SIM_BIN",
    "SIM_KEEP",
    "SIM_TRACE",
    "STATEFULSET",
    "TEST",
    "VERSION",
];

/// A name that is more than this many edits away from a setting doesn't count as a misspelling of it.
const TYPOS_MAX: usize = 2;

/// The warning for a variable, if it needs one. It never includes the value, which may be a secret.
pub(super) fn warning(variable: &str, value: &str) -> Option<String> {
    let settings: Vec<String> = FLAGS.iter().map(|flag| flag.variable()).collect();
    if settings.iter().any(|setting| setting == variable) {
        return None;
    }
    let name = variable.trim().to_uppercase();
    let meant = match name.strip_prefix(PREFIX) {
        Some(rest) if READ_ELSEWHERE.contains(&rest) || is_service_link(&name, value) => {
            return None;
        }
        Some(rest) => nearest(&settings, rest),
        // Warn here only if the same name with Quorate's prefix is a setting. Other unknown `ETCD_` variables are
        // listed together in one warning.
        None => {
            let own = format!("{PREFIX}{}", name.strip_prefix("ETCD_")?);
            Some(settings.iter().find(|setting| **setting == own)?)
        }
    };
    let hint = meant.map_or_else(String::new, |meant| format!("; did you mean {meant}?"));
    Some(format!(
        "ignoring unrecognized environment variable {variable}{hint}"
    ))
}

/// Whether this is one of the variables that Kubernetes sets in every pod of a namespace, for each service whose name
/// begins with `quorate`.
fn is_service_link(name: &str, value: &str) -> bool {
    let mut after_port = name.split("_PORT_").skip(1);
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && value.contains("://"))
        || after_port.any(|rest| rest.starts_with(|it: char| it.is_ascii_digit()))
}

/// The setting that `name` is a misspelling of, or else the longest setting that `name` begins with. The `ETCD_` and
/// `QUORATE_` prefixes are ignored.
fn nearest<'s>(settings: &'s [String], name: &str) -> Option<&'s String> {
    let bare = |setting: &'s String| setting.split_once('_').map_or("", |parts| parts.1);
    let typos = |setting: &&'s String| edit_distance(bare(setting), name);
    let misspelled = settings.iter().min_by_key(typos);
    let misspelled = misspelled.filter(|it| typos(it) <= TYPOS_MAX.min(name.len() / 3));
    misspelled.or_else(|| {
        let begins = |it: &&'s String| name.starts_with(&format!("{}_", bare(it)));
        settings.iter().filter(begins).max_by_key(|it| it.len())
    })
}

/// The Levenshtein distance.
fn edit_distance(one: &str, other: &str) -> usize {
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (number, a) in one.bytes().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], number + 1);
        for (at, b) in other.bytes().enumerate() {
            let best = (diagonal + usize::from(a != b)).min(row[at].min(row[at + 1]) + 1);
            diagonal = std::mem::replace(&mut row[at + 1], best);
        }
    }
    row[other.len()]
}
