//! Checks that an undo that reports success has restored the keys. Only simulations record undos.

use super::finding::{Finding, Violation};
use crate::record::recording::Recording;
use crate::record::request::Kind;

const JUDGE: &str = "undo";
const PROMISE: &str = "After an undo, the keys have the values of the target revision.";

pub fn judge(recording: &Recording) -> Finding {
    let undos = recording.requests.iter().filter(|it| it.kind == Kind::Undo);
    let count = undos.clone().count() as u64;
    if count == 0 {
        return Finding::not_applicable(JUDGE, PROMISE, "nothing was undone");
    }
    let violations = undos.filter_map(|undo| {
        Some(Violation {
            title: Kind::Undo.failure().to_owned(),
            explanation: undo.error.clone()?,
            contradicts: "the undo reported success".to_owned(),
            at: Some(undo.completed),
            ..Violation::default()
        })
    });
    let summary = format!("{count} undos");
    Finding::of(JUDGE, PROMISE, count, summary, violations.collect())
}
