use super::*;
use crate::judge::finding::Verdict;
use crate::judge::model_store::{ModelStore, events_of, finding};
use crate::record::call::{Range, Txn};
use crate::record::recording::Recording;
use crate::record::watch::{ReceivedResponse, WatchRequest};

/// A store with three watchers: 0 watches all keys, 1 a prefix with previous pairs, and 2 only that prefix's puts.
fn busy() -> ModelStore {
    let mut store = ModelStore::new();
    let prefix = WatchRequest {
        range: Range::prefix("watch/"),
        start_revision: 1,
        prev_kv: true,
        fragment: true,
        ..WatchRequest::default()
    };
    store.watch(prefix.clone());
    store.watch(WatchRequest {
        no_delete: true,
        ..prefix
    });
    for turn in 0..40 {
        let key = format!("watch/{}", turn % 5);
        match turn % 4 {
            0 | 1 => store.put("watch.0", &key, &format!("v{turn}")),
            2 => store.delete("watch.1", &key),
            _ => {
                let puts = ["watch/a", "watch/b", "register/x"];
                let value = format!("v{turn}");
                let then = puts.map(|key| Txn::put(key, &value).then).concat();
                let txn = Txn {
                    then,
                    ..Txn::default()
                };
                store.call("watch.0", Call::Txn(txn))
            }
        };
    }
    store
}

fn failed(recording: &Recording) -> Vec<String> {
    let findings = judge(&Case::new(recording)).into_iter();
    let failed = findings.filter(|finding| finding.verdict == Verdict::Failed);
    failed.map(|finding| finding.judge).collect()
}

/// The checks that fail after `spoil` corrupts the recording.
fn spoiled(spoil: impl FnOnce(&mut Recording)) -> Vec<String> {
    let mut recording = busy().end();
    spoil(&mut recording);
    failed(&recording)
}

fn told(recording: &mut Recording) -> &mut Vec<ReceivedResponse> {
    &mut recording.watches[1].told
}

#[test]
fn accepts_correct_streams() {
    let recording = busy().end();
    for finding in judge(&Case::new(&recording)) {
        assert_ne!(finding.verdict, Verdict::Failed, "{finding:#?}");
    }
    let found = finding(judge, "watch-reliable", &recording);
    assert!(found.evaluated > 80, "{found:?}");
}

#[test]
fn flags_a_missing_event() {
    assert_eq!(
        spoiled(|one| {
            told(one).remove(5);
        }),
        ["watch-reliable"]
    );
    // One of a transaction's two events is missing.
    assert_eq!(
        spoiled(|one| {
            events_of(one, 1, 3).pop();
        }),
        ["watch-reliable"]
    );
    assert_eq!(
        spoiled(|one| {
            told(one).remove(1);
        }),
        ["watch-resumable"]
    );
}

#[test]
fn flags_a_duplicate_or_reordered_event() {
    let twice = spoiled(|one| {
        let again = told(one)[4].clone();
        told(one).insert(6, again);
    });
    assert_eq!(twice, ["watch-ordered", "watch-unique"]);
    let swapped = spoiled(|one| told(one).swap(5, 6));
    assert!(swapped.contains(&"watch-ordered".to_owned()), "{swapped:?}");
}

#[test]
fn flags_a_transaction_split_across_responses_that_are_not_fragments() {
    let split = |fragment: bool| {
        spoiled(|one| {
            let mut second = told(one)[3].clone();
            events_of(one, 1, 3).pop();
            if let ResponseBody::Events { events, .. } = &mut second.what {
                events.remove(0);
            }
            told(one).insert(4, second);
            if let ResponseBody::Events {
                fragment: first, ..
            } = &mut told(one)[3].what
            {
                *first = fragment;
            }
        })
    };
    assert_eq!(split(false), ["watch-atomic"]);
    assert_eq!(split(true), [] as [String; 0]);
}

#[test]
fn flags_an_unrequested_event() {
    let other = spoiled(|one| {
        let event = events_of(one, 0, 3)[2].clone();
        events_of(one, 1, 3).push(event);
    });
    assert_eq!(other, ["watch-filter"]);
    let deletion = spoiled(|one| one.watches[1].request.no_delete = true);
    assert_eq!(deletion, ["watch-filter"]);
}

#[test]
fn flags_a_progress_notification_that_overtakes_an_event() {
    let ahead = spoiled(|one| {
        let revision = told(one)[6].revision;
        let progress = ReceivedResponse {
            at: 0,
            revision,
            what: ResponseBody::Progress,
        };
        told(one).insert(6, progress);
    });
    assert_eq!(ahead, ["watch-bookmarkable"]);
    let never = spoiled(|one| {
        let revision = told(one).pop().unwrap().revision;
        told(one).push(ReceivedResponse {
            at: 0,
            revision,
            what: ResponseBody::Progress,
        });
    });
    assert_eq!(never, ["watch-progress"]);
    let right = spoiled(|one| {
        let revision = told(one)[6].revision;
        told(one).insert(
            7,
            ReceivedResponse {
                at: 0,
                revision,
                what: ResponseBody::Progress,
            },
        );
    });
    assert_eq!(right, [] as [String; 0]);
}

#[test]
fn flags_an_event_with_a_wrong_prev_kv_or_create_revision() {
    assert_eq!(
        spoiled(|one| events_of(one, 1, 5)[0].previous = None),
        ["watch-prev-kv"]
    );
    let created = spoiled(|one| events_of(one, 1, 3)[0].kv.create_revision = 1);
    assert_eq!(created, ["watch-reliable", "watch-is-create"]);
}

#[test]
fn flags_an_event_with_a_wrong_value() {
    let wrong = spoiled(|one| events_of(one, 1, 3)[0].kv.value = "x".into());
    assert_eq!(wrong, ["watch-reliable"]);
}

#[test]
fn flags_an_event_older_than_the_start_revision() {
    let old = spoiled(|one| one.watches[1].request.start_revision = 5);
    assert_eq!(old, ["watch-future"]);
}

#[test]
fn flags_a_watch_canceled_as_compacted_without_a_matching_compaction() {
    let cut = |asked: bool, begins: i64| {
        let mut store = busy();
        if asked {
            store.call("compaction.0", Call::Compact { revision: 20 });
        }
        let late = store.watch(WatchRequest {
            range: Range::prefix("watch/"),
            start_revision: begins,
            ..WatchRequest::default()
        });
        let mut recording = store.end();
        recording.watches[late].told.push(ReceivedResponse {
            at: u64::MAX,
            revision: 30,
            what: ResponseBody::Canceled {
                compact_revision: 20,
                reason: String::new(),
            },
        });
        failed(&recording)
    };
    assert_eq!(cut(true, 10), [] as [String; 0]);
    assert_eq!(cut(true, 20), ["watch-compacted"]);
    assert_eq!(cut(false, 10), ["watch-compacted"]);
}

#[test]
fn flags_a_lost_deletion_at_the_compaction_revision() {
    let mut store = busy();
    let events = store.recording.watches[0].events();
    let deletion = events.filter(|(_, event)| event.kind == crate::record::watch::Kind::Delete);
    let revision = deletion
        .map(|(_, event)| event.kv.mod_revision)
        .nth(2)
        .unwrap();
    store.call("compaction.0", Call::Compact { revision });
    let mut recording = store.end();
    // The events arrive after the compaction.
    for told in &mut recording.watches[1].told {
        told.at = u64::MAX;
    }
    let found = finding(judge, "watch-edge", &recording);
    assert_eq!(found.verdict, Verdict::Passed, "{found:?}");
    let told = &mut recording.watches[1].told;
    told.retain(|told| told.revision != revision);
    assert_eq!(failed(&recording), ["watch-edge"]);
}

#[test]
fn only_the_progress_check_flags_a_deletion_that_progress_skipped() {
    let mut store = busy();
    let events = store.recording.watches[0].events();
    let deletion = events.filter(|(_, event)| event.kind == crate::record::watch::Kind::Delete);
    let revision = deletion
        .map(|(_, event)| event.kv.mod_revision)
        .nth(2)
        .unwrap();
    store.call("compaction.0", Call::Compact { revision });
    let mut recording = store.end();
    // A progress notification arrives before any of the events (etcd #15220).
    let told = &mut recording.watches[1].told;
    let latest = told.iter().map(|told| told.revision).max().unwrap();
    told.retain(|told| matches!(told.what, ResponseBody::Created));
    told.push(ReceivedResponse {
        at: u64::MAX,
        revision: latest,
        what: ResponseBody::Progress,
    });
    assert_eq!(failed(&recording), ["watch-progress"]);
}

#[test]
fn flags_unrequested_fragments() {
    let parts = spoiled(|one| {
        one.watches[1].request.fragment = false;
        if let ResponseBody::Events { fragment, .. } = &mut told(one)[3].what {
            *fragment = true;
        }
    });
    assert_eq!(parts, ["watch-fragments"]);
}

#[test]
fn flags_a_header_revision_that_reaches_the_next_event() {
    let with_header = |ahead: i64, fragment: bool| {
        spoiled(|one| {
            told(one)[5].revision = told(one)[6].revision + ahead;
            if let ResponseBody::Events { fragment: it, .. } = &mut told(one)[5].what {
                *it = fragment;
            }
        })
    };
    assert_eq!(with_header(0, false), ["watch-header"]);
    assert_eq!(with_header(900, false), ["watch-header"]);
    // Three cases are allowed: a header revision just below the next event, a header on a fragment, and the header that
    // etcd sends to a watcher that is far behind.
    for (ahead, fragment) in [(-1, false), (0, true), (1000, false)] {
        assert_eq!(with_header(ahead, fragment), [] as [String; 0]);
    }
}
