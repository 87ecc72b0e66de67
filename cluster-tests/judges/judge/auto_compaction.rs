//! The compactions that a cluster with `--auto-compaction-retention` is allowed to make by itself.

use crate::record::operation::Outcome;
use crate::record::recording::Recording;

/// The share of the retention that must pass before a compaction. It is below 100 because members sample their revision
/// only ten times per retention, and their clocks can run 5% too fast.
const RETAINED_PERCENT_MIN: u64 = 80;

/// Each revision, with the earliest time at which the cluster may compact to it.
pub(super) fn allowed(recording: &Recording) -> Vec<(i64, u64)> {
    let Some(retention_ms) = recording.about.auto_compaction_ms else {
        return Vec::new();
    };
    let writes = recording.operations.iter().filter(|it| it.call.writes());
    let mut writes = Vec::from_iter(writes.filter_map(|it| match &it.outcome {
        Outcome::Ok { header, .. } => Some((header.revision, it.invoked)),
        Outcome::Refused(_) | Outcome::Unknown(_) => None,
    }));
    writes.sort_unstable();
    let sampled = recording.samples.iter().map(|it| it.revision);
    let last = sampled.chain(writes.last().map(|it| it.0)).max();
    let (mut writes, mut created) = (writes.into_iter().peekable(), 0);
    let earliest = |revision| {
        // A revision can't have been created before any write with a lower revision was sent.
        while let Some((_, invoked)) = writes.next_if(|(written, _)| *written < revision) {
            created = invoked.max(created);
        }
        (revision, created + retention_ms * 10 * RETAINED_PERCENT_MIN)
    };
    (1..=last.unwrap_or(0)).map(earliest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::model_store::ModelStore;

    #[test]
    fn revision_may_be_compacted_only_once_it_is_about_as_old_as_the_retention() {
        let mut store = ModelStore::new();
        store.put("register.0", "register/0", "a");
        let second = store.put("register.0", "register/0", "b");
        store.put("register.0", "register/0", "c");
        let mut recording = store.end();
        assert_eq!(allowed(&recording), []);
        recording.about.auto_compaction_ms = Some(10_000);
        let invoked = recording.operations[second].invoked;
        assert_eq!(allowed(&recording).last(), Some(&(4, invoked + 8_000_000)));
    }
}
