//! Checks that code decides by an error's type, not by its text. Where only a text is available, a single file parses
//! it.

use crate::source::{code, production, root};
use std::collections::BTreeSet;

/// The files that parse an error message from a peer, from etcd or from a library.
const EDGES: &[&str] = &[
    "raft/consensus/stop_reason.rs",
    "store/storage/checkpoint.rs",
];

/// The files that read a text only to choose the advice that they print.
const ADVISERS: &[&str] = &[
    "commands/ctl/endpoint.rs",
    "commands/ctl/session/dial_log.rs",
    "directory/start/first_vote.rs",
    "companions/diagnosis/findings/configuration.rs",
    "companions/diagnosis/histories.rs",
    "server/next_step.rs",
];

/// Whether the code searches an error's text. It only recognizes the usual variable names, so it can miss cases.
fn reads_an_error_text(code: &str) -> bool {
    let code: String = code.split_whitespace().collect();
    let texts = [
        "message()",
        "error.to_string()",
        "error",
        "reason",
        "cause",
        "why",
    ];
    let searches = ["contains", "starts_with", "ends_with", "strip_prefix"];
    let is_searched = |text: &&str| {
        searches
            .iter()
            .any(|it| code.contains(&format!("{text}.{it}(")))
    };
    texts.iter().any(is_searched) || code.contains("message()==") || code.contains("message()!=")
}

#[test]
fn only_edges_and_advice_read_the_text_of_an_error() {
    let mut reading = BTreeSet::new();
    for path in production() {
        let text: String = code(&path).into_iter().map(|(_, line)| line).collect();
        if reads_an_error_text(&text) {
            reading.insert(path.strip_prefix(root()).unwrap().display().to_string());
        }
    }
    let listed = EDGES.iter().chain(ADVISERS).map(|it| (*it).to_owned());
    assert_eq!(reading, listed.collect());
}
