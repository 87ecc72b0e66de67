//! Estimates when each revision was written.
//!
//! etcd records no times. But the Kubernetes control plane renews its Lease objects every two seconds, and each renewal
//! stores the current time.

use chrono::{DateTime, Local};
use quorate_base::types::Revision;
use quorate_ctl::options::moment::Time;
use quorate_proto::quorate::Note;

/// If two time samples are further apart than this, the time of a revision between them is known only as a lower bound.
///
/// Samples are normally closer, because even an API server that runs alone renews its lease every ten seconds.
const GAP_MS: u64 = 15_000;
/// A time of day can mean the previous evening if that is at most this long before the start of the history, such as
/// `23:30` for a history that starts at 00:10.
const EVENING_MS: u64 = 3 * 60 * 60 * 1000;

/// Time samples, in ascending order of both revision and time. Each says that no later revision existed at its time.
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
    /// Keeps consecutive times from going backward. A time taken from a lease can be slightly earlier than the time
    /// that `managedFields` has for the previous revision.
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
    /// Adds a time sample. Samples must be added in revision order. Their times can be out of order, because the
    /// machines that renew the leases have different clocks.
    pub(super) fn add(&mut self, revision: Revision, unix_ms: u64) {
        let unix_ms = unix_ms.max(self.end().unwrap_or(0));
        self.notes.push(Note { revision, unix_ms });
    }

    /// The time at which the history ends. Relative times such as `10m` count back from it.
    pub(super) fn end(&self) -> Option<u64> {
        self.notes.last().map(|note| note.unix_ms)
    }

    /// Whether the user means a time of day that lies after the end of the history. A time of day normally means its
    /// most recent occurrence. But for a snapshot that covers 08:50 to 08:59, `09:30` doesn't mean the previous day.
    pub(super) fn means_next(&self, time: Time) -> bool {
        let (Some(first), Some(end)) = (self.notes.first(), self.end()) else {
            return false;
        };
        let too_early = first.unix_ms.saturating_sub(time.unix_ms(end));
        time.next_after(end).is_some_and(|next| {
            let is_same_day = local(next).date_naive() == local(end).date_naive();
            next.saturating_sub(end) < too_early || is_same_day && too_early > EVENING_MS
        })
    }

    /// The newest revision that is known to have been written by `unix_ms`.
    pub(super) fn revision_at(&self, unix_ms: u64) -> Option<Revision> {
        let after = self.notes.partition_point(|note| note.unix_ms <= unix_ms);
        Some(self.notes[after.checked_sub(1)?].revision)
    }

    /// The time at which `revision` was the current revision.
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

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_ctl::options::Moment;

    #[test]
    fn a_time_of_day_outside_a_snapshot_belongs_to_the_nearer_day() {
        let means_next = |start: &str, end: &str, typed: &str| {
            let mut clock = Clock::default();
            for (revision, time) in [(1, start), (2, end)] {
                let time = DateTime::parse_from_rfc3339(&format!("2025-12-{time}:00Z")).unwrap();
                clock.add(revision, time.timestamp_millis().cast_unsigned());
            }
            matches!(typed.parse(), Ok(Moment::Time(time)) if clock.means_next(time))
        };
        assert!(means_next("19T08:50", "19T08:59", "09:30 UTC"));
        assert!(means_next("19T23:40", "19T23:50", "00:10 UTC"));
        assert!(!means_next("19T08:50", "19T08:59", "08:30 UTC"));
        assert!(!means_next("19T00:10", "19T00:20", "23:00 UTC"));
        assert!(!means_next("18T08:50", "19T08:59", "09:30 UTC"));
        assert!(!means_next("19T08:50", "19T08:59", "yesterday 09:30 UTC"));
    }
}
