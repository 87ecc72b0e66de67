//! Continues the history of a state with the entries that are only in the log.

use crate::log::{SegmentedLog, Span};
use crate::wire::{decode_payload, encode_membership};
use bytes::Bytes;
use openraft::EntryPayload;
use quorate_base::types::Position;
use quorate_store::history::{Account, History};
use quorate_store::state_machine::EntryBody;
use std::sync::Arc;

/// Extends the committed history `known` with the entries in the log. `committed` is an entry that is known to be
/// committed. This reads only the first few entries of each unapplied term.
pub fn account_with_log(
    known: History,
    committed: Option<Position>,
    log: &SegmentedLog,
) -> Account {
    let read = |at: Position| {
        let entry = log.read(at.index, at.index + 1, 0).ok()?.pop()?;
        // Check the term too, because a new leader may just have replaced the entry.
        (entry.position == at).then_some(entry.payload)
    };
    let term = log.state().vote.map_or(0, |it| it.term);
    account(known, committed, term, &log.spans(), read)
}

/// Like `account_with_log`, for a log given as `spans` and a function that reads a payload. `term` is the term of the
/// member's vote.
pub(crate) fn account(
    known: History,
    committed: Option<Position>,
    term: u64,
    spans: &[Span],
    read: impl Fn(Position) -> Option<Bytes>,
) -> Account {
    // After a crash, the log can end before `committed`, or have a deposed leader's entries in its place.
    let marked = committed.map(|it| (it.term, continued(known.clone(), spans, it.index, &read)));
    let committed = match marked {
        Some((term, marked)) if marked.end.is_some_and(|it| it.term == term) => marked,
        _ => known,
    };
    Account {
        term: term.max(committed.end.map_or(0, |it| it.term)),
        logged: continued(committed.clone(), spans, u64::MAX, &read),
        committed,
    }
}

/// Follows the log up to the index `limit`, or to the first entry that is needed and can't be read.
fn continued(
    mut history: History,
    spans: &[Span],
    limit: u64,
    read: &impl Fn(Position) -> Option<Bytes>,
) -> History {
    for span in spans {
        let (term, last) = (span.term, span.last.min(limit));
        let is_replaced =
            |end: Position| (span.first..=span.last).contains(&end.index) && end.term != term;
        if span.first > limit || history.end.is_some_and(is_replaced) {
            break;
        }
        loop {
            let index = history.end.map_or(0, |it| it.index + 1);
            if index > last {
                break;
            }
            if history.end.is_some_and(|it| it.term > term) {
                return history;
            }
            let mut end = Position { term, index };
            if history.lineage.runs.is_empty() || history.lineage.is_signed_in(term) {
                end.index = last;
            } else if let Some(body) = read(end).and_then(body_of) {
                let lineage = Arc::make_mut(&mut history.lineage);
                lineage.begin_run(end, history.revision, body.bytes(), body.is_signed());
            } else {
                return history;
            }
            (history.end, history.revision) = (Some(end), 0);
        }
    }
    history
}

fn body_of(payload: Bytes) -> Option<EntryBody> {
    Some(match decode_payload(payload).ok()? {
        EntryPayload::Blank => EntryBody::Blank,
        EntryPayload::Normal(batch) => EntryBody::Commands(batch.0),
        EntryPayload::Membership(membership) => EntryBody::Membership {
            bytes: encode_membership(&membership),
            removed: Vec::new(),
        },
    })
}
