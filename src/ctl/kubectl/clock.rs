//! When revisions were written.
//!
//! etcd records no times. But the control plane renews its leases every two seconds, and each renewal stores the time.

use crate::proto::quorate::Note;
use crate::types::Revision;
use chrono::{DateTime, Local};

/// Without a note for this long, a time is only a lower bound. An API server alone renews its lease every ten seconds.
const GAP_MS: u64 = 15_000;

/// Each note says that no later revision existed at its time. Both numbers ascend.
#[derive(Default)]
pub(super) struct Clock {
    notes: Vec<Note>,
}

/// When something happened, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum When {
    Unknown,
    After(u64),
    About(u64),
}

impl When {
    /// A lease's time can be a little earlier than the one that a manager recorded for the revision before.
    pub(super) fn following(self, previous: Self) -> Self {
        match (self, previous) {
            (Self::About(own), Self::About(other)) if own.abs_diff(other) <= GAP_MS => {
                self.max(previous)
            }
            _ => self,
        }
    }

    pub(super) fn unix_ms(self) -> Option<u64> {
        match self {
            Self::Unknown => None,
            Self::After(time) | Self::About(time) => Some(time),
        }
    }
}

impl Clock {
    /// Notes must come in the order of their revisions. The machines that renew the leases can disagree about the time.
    pub(super) fn add(&mut self, revision: Revision, unix_ms: u64) {
        let unix_ms = unix_ms.max(self.end().unwrap_or(0));
        self.notes.push(Note { revision, unix_ms });
    }

    /// Relative times count back from here.
    pub(super) fn end(&self) -> Option<u64> {
        self.notes.last().map(|note| note.unix_ms)
    }

    /// The newest revision that is certain to be no later than a time.
    pub(super) fn revision_at(&self, unix_ms: u64) -> Option<Revision> {
        let after = self.notes.partition_point(|note| note.unix_ms <= unix_ms);
        Some(self.notes[after.checked_sub(1)?].revision)
    }

    /// When a revision was the newest.
    pub(super) fn time_of(&self, revision: Revision) -> When {
        let next = self.notes.partition_point(|note| note.revision < revision);
        match (self.notes[..next].last(), self.notes.get(next)) {
            (_, Some(next)) if next.revision == revision => When::About(next.unix_ms),
            _ => self.written(revision),
        }
    }

    /// When a revision was written.
    pub(super) fn written(&self, revision: Revision) -> When {
        let next = self.notes.partition_point(|note| note.revision < revision);
        match (self.notes[..next].last(), self.notes.get(next)) {
            (None, _) => When::Unknown,
            (Some(last), Some(next)) if next.unix_ms - last.unix_ms <= GAP_MS => {
                When::About(last.unix_ms)
            }
            (Some(last), _) => When::After(last.unix_ms),
        }
    }

    /// A local time that `--at` accepts. It has a date unless it is on the history's last day.
    pub(super) fn text(&self, when: When) -> String {
        let show = |time| match self.end().map(local) {
            Some(end) if end.date_naive() == local(time).date_naive() => local(time).format("%T"),
            _ => local(time).format("%F %T"),
        };
        match when {
            When::Unknown => "unknown".to_owned(),
            When::After(time) => format!("after {}", show(time)),
            When::About(time) => show(time).to_string(),
        }
    }
}

pub(super) fn local(unix_ms: u64) -> DateTime<Local> {
    let time = DateTime::from_timestamp_millis(unix_ms.cast_signed());
    time.unwrap_or_default().into()
}
