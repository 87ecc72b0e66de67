//! Tells other clients' revisions from gaps, on a cluster where the run has only a [namespace](crate::namespace).
//!
//! If a watcher of the whole namespace passed a revision without an event, that revision changed none of the run's keys.
//! If the watcher lost the event instead, the run still fails, because later responses then contradict the log.

use crate::record::recording::Recording;
use crate::record::watch::{ResponseBody, WatchStream};

/// Removes the revisions that changed only other clients' keys from `gaps`.
pub(super) fn remove(gaps: &mut Vec<(i64, i64)>, recording: &Recording) {
    let Some(namespace) = &recording.about.namespace else {
        return;
    };
    let watched = recording.watches.iter().filter_map(watched);
    for (from, to) in watched.chain([(0, namespace.first_revision - 1)]) {
        let around =
            |&(first, last): &(i64, i64)| [(first, last.min(from - 1)), (first.max(to + 1), last)];
        *gaps = gaps
            .iter()
            .flat_map(around)
            .filter(|(first, last)| first <= last)
            .collect();
    }
}

/// The first and last revision for which the stream has every event in the namespace.
fn watched(stream: &WatchStream) -> Option<(i64, i64)> {
    let request = &stream.request;
    let reached = stream.told.iter().filter_map(|told| match &told.what {
        ResponseBody::Events { events, fragment } => {
            Some(events.last()?.kv.mod_revision - i64::from(*fragment))
        }
        ResponseBody::Progress => Some(told.revision),
        ResponseBody::Created | ResponseBody::Canceled { .. } => None,
    });
    let (from, to) = (request.start_revision, reached.max()?);
    let is_complete = request.range.is_all() && !request.no_put && !request.no_delete;
    (is_complete && (1..=to).contains(&from)).then_some((from, to))
}

#[cfg(test)]
mod tests {
    use crate::judge::finding::Verdict;
    use crate::judge::log::Log;
    use crate::judge::model_store::{ModelStore, found_in, header_of, verdict};
    use crate::judge::{oracle, watch};
    use crate::namespace::Namespace;
    use crate::record::recording::Recording;
    use crate::record::watch::ResponseBody;

    /// A recording in which the run writes revisions 101, 111 and 121, and reads at revision 105. Also returns the
    /// read's operation number.
    fn shared() -> (Recording, usize) {
        let mut store = ModelStore::new();
        store.recording.watches[0].request.start_revision = 100;
        store.revision = 100;
        store.put("register.0", "register/0", "a");
        let read = store.get("register.0", "register/0");
        for value in ["b", "c"] {
            store.revision += 9;
            store.put("register.0", "register/0", value);
        }
        let mut recording = store.end();
        header_of(&mut recording, read).revision = 105;
        recording.about.namespace = Some(Namespace {
            prefix: "lab/".into(),
            first_revision: 100,
        });
        (recording, read)
    }

    #[test]
    fn wrong_read_is_caught_between_writes_of_other_clients() {
        let (mut recording, read) = shared();
        assert_eq!(Log::gather(&recording).gaps, []);
        assert_eq!(
            verdict(oracle::judge, oracle::REVISIONS, &recording),
            Verdict::Passed
        );
        found_in(&mut recording, read).kvs[0].value = "b".into();
        assert_eq!(
            verdict(oracle::judge, oracle::REVISIONS, &recording),
            Verdict::Failed
        );
    }

    #[test]
    fn foreign_compaction_excuses_only_a_watch_that_is_behind_it() {
        let canceled = |compact_revision, is_shared: bool| {
            let (mut recording, _) = shared();
            recording.about.namespace.take_if(|_| !is_shared);
            let told = &mut recording.watches[0].told;
            told.last_mut().unwrap().what = ResponseBody::Canceled {
                compact_revision,
                reason: String::new(),
            };
            verdict(watch::judge, "watch-compacted", &recording)
        };
        assert_eq!(canceled(120, true), Verdict::Passed);
        assert_eq!(canceled(105, true), Verdict::Failed);
        assert_eq!(canceled(120, false), Verdict::Failed);
    }

    #[test]
    fn revisions_that_no_watcher_passed_stay_unknown() {
        let (mut recording, _) = shared();
        recording.watches[0].told.pop();
        assert_eq!(Log::gather(&recording).gaps, [(112, 120)]);
        recording.about.namespace = None;
        assert_eq!(
            Log::gather(&recording).gaps,
            [(2, 100), (102, 110), (112, 120)]
        );
    }
}
