//! Translates between times and revisions. Each member keeps its own record, which has no times from before that member
//! was created.

use super::{UNRECORDED, is_unimplemented};
use crate::options::Moment;
use crate::outcome::Failure;
use quorate_base::telemetry::time_text;
use quorate_base::types::Revision;
use quorate_client::{Client, ClientError};
use quorate_proto::quorate::{Note, TimesResponse};

/// The record has a gap where two consecutive samples are more than `GAP_MS` apart. For old samples, the threshold
/// grows to their age divided by `GAP_SHARE`, which is about 14 seconds after an hour.
const GAP_SHARE: u64 = 256;
const GAP_MS: u64 = 3_000;

/// A member's record of which revision was current at which time.
#[derive(Default)]
pub struct Times {
    notes: Vec<Note>,
    now: u64,
}

impl Times {
    /// Fetches the member's record of revision times, but only if one of the moments is a time rather than a revision.
    pub(super) async fn of<'m>(
        client: &Client,
        moments: impl IntoIterator<Item = &'m Moment>,
    ) -> Result<Self, Failure> {
        let is_time = |moment: &Moment| !matches!(moment, Moment::Revision(_));
        if !moments.into_iter().any(is_time) {
            return Ok(Self::default());
        }
        Ok(Self::known(client.times().await.map_err(not_known)?))
    }

    pub fn known(answer: TimesResponse) -> Self {
        Self {
            notes: answer.notes,
            now: answer.unix_ms,
        }
    }

    /// The revision that was current at a moment.
    pub(super) fn at(&self, moment: &Moment) -> Result<Revision, Failure> {
        let time = match *moment {
            Moment::Revision(revision) => return Ok(revision),
            Moment::Time(time) => time.unix_ms(self.now),
        };
        if time > self.now {
            let text = format!("{} is in the future", time_text(time));
            return Err(Failure::bad_arguments(text));
        }
        let after = self.notes.partition_point(|note| note.unix_ms <= time);
        let (before, next) = (after.checked_sub(1), self.notes.get(after));
        let Some(before) = before.map(|at| &self.notes[at]) else {
            let known = next.map_or_else(
                || "it has no records yet".to_owned(),
                |note| format!("its records start at {}", time_text(note.unix_ms)),
            );
            return Err(Failure::error(format!(
                "{UNRECORDED} {}: {known}. Specify a revision, or \
                 try another member with --endpoints",
                time_text(time)
            )));
        };
        self.check_covers(time)?;
        Ok(before.revision)
    }

    /// Like [`Self::at`], for the start of a listing. A time before the first record means "from the beginning". Also
    /// returns a note for the user if that can include changes from before the time.
    pub(super) fn since(&self, moment: &Moment) -> Result<(Revision, String), Failure> {
        match (moment, self.notes.first()) {
            (Moment::Time(time), Some(first)) if time.unix_ms(self.now) < first.unix_ms => {
                let caveat = format!(
                    "This member's record of times starts at {}, so changes up to revision {} may be older than --from.\n",
                    time_text(first.unix_ms),
                    first.revision
                );
                // Revision 1 is the empty store.
                Ok((
                    0,
                    if first.revision > 1 {
                        caveat
                    } else {
                        String::new()
                    },
                ))
            }
            _ => Ok((self.at(moment)?, String::new())),
        }
    }

    /// Fails for a time at which the member was down or behind, unless nothing was written meanwhile.
    pub fn check_covers(&self, time: u64) -> Result<(), Failure> {
        let after = self.notes.partition_point(|note| note.unix_ms <= time);
        let Some(before) = self.notes[..after].last() else {
            return Ok(());
        };
        let now = Note {
            unix_ms: self.now,
            ..*before
        };
        let rest = match self.notes.get(after) {
            Some(next) if next.revision > before.revision && self.is_gap(before, next) => format!(
                "then revision {} at {}. Specify one of these revisions",
                next.revision,
                time_text(next.unix_ms)
            ),
            None if self.is_gap(before, &now) => {
                "and has been out of touch with the cluster since. Specify a revision".to_owned()
            }
            _ => return Ok(()),
        };
        Err(Failure::error(format!(
            "this member has no record for {}: it saw revision {} at {}, {rest}, or try another member with --endpoints",
            time_text(time),
            before.revision,
            time_text(before.unix_ms),
        )))
    }

    fn is_gap(&self, before: &Note, next: &Note) -> bool {
        let age = self.now.saturating_sub(before.unix_ms);
        next.unix_ms.saturating_sub(before.unix_ms) > GAP_MS.max(age / GAP_SHARE)
    }

    /// When a revision was written, or `None` if the member recorded no times around then.
    pub(super) fn when(&self, revision: Revision) -> Option<u64> {
        let first = self.notes.partition_point(|note| note.revision < revision);
        let before = &self.notes[first.checked_sub(1)?];
        // The revisions of the last second are not recorded yet.
        let now = Note {
            revision,
            unix_ms: self.now,
        };
        let noted = self.notes.get(first).unwrap_or(&now);
        (!self.is_gap(before, noted)).then_some(noted.unix_ms)
    }

    /// A remark on when a revision was current. Empty unless the user gave a time.
    pub(super) fn remark(&self, revision: Revision) -> String {
        let last = self
            .notes
            .iter()
            .rev()
            .find(|note| note.revision == revision);
        last.map_or_else(String::new, |note| {
            format!(" (as of {})", time_text(note.unix_ms))
        })
    }
}

fn not_known(error: ClientError) -> Failure {
    match is_unimplemented(&error) {
        true => Failure::error(
            "this member runs etcd, which doesn't record the times of revisions. Specify a revision instead",
        ),
        false => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::moment::Time;

    fn times(notes: &[(Revision, u64)], now: u64) -> Times {
        let note = |&(revision, unix_ms): &(Revision, u64)| Note { revision, unix_ms };
        Times {
            notes: notes.iter().map(note).collect(),
            now,
        }
    }

    #[test]
    fn time_at_which_the_member_was_behind_is_rejected() {
        let notes = [(5, 10_000), (9, 14_000), (9, 50_000), (10, 51_000)];
        let times = times(&notes, 55_000);
        let at = |time| {
            times
                .at(&Moment::Time(Time::At(time)))
                .map_err(|it| it.text)
        };
        assert!(at(13_000).unwrap_err().contains("then revision 9"));
        assert_eq!(at(30_000), Ok(9));
        assert_eq!(at(50_500), Ok(9));
        assert!(at(54_000).unwrap_err().contains("out of touch"));
    }

    #[test]
    fn listing_from_before_the_first_record_starts_at_the_beginning() {
        let since = |first, ago| {
            let times = times(&[(first, 10_000), (9, 11_000)], 11_000);
            times.since(&Moment::Time(Time::Ago(ago))).unwrap()
        };
        assert_eq!(since(1, 3_600_000), (0, String::new()));
        assert_eq!(since(5, 500), (5, String::new()));
        let (from, caveat) = since(5, 3_600_000);
        assert_eq!(from, 0);
        assert!(caveat.contains("up to revision 5 may be older"), "{caveat}");
    }

    #[test]
    fn time_resolves_to_the_latest_revision_before_it() {
        let times = times(
            &[(5, 10_000), (9, 11_000), (9, 60_000), (20, 90_000)],
            90_500,
        );
        let at = |moment| times.at(&moment).map_err(|failure| failure.text);
        assert_eq!(at(Moment::Revision(3)), Ok(3));
        assert_eq!(at(Moment::Time(Time::At(10_999))), Ok(5));
        assert_eq!(at(Moment::Time(Time::Ago(50_000))), Ok(9));
        assert_eq!(at(Moment::Time(Time::Ago(0))), Ok(20));
        assert!(
            at(Moment::Time(Time::At(9_999)))
                .unwrap_err()
                .contains("its records start at 1970-01-01T00:00:10")
        );
        assert!(
            at(Moment::Time(Time::At(70_000)))
                .unwrap_err()
                .contains("has no record for")
        );
        assert!(
            at(Moment::Time(Time::At(91_000)))
                .unwrap_err()
                .contains("in the future")
        );
        assert_eq!(
            [4, 5, 6, 9, 15, 21].map(|revision| times.when(revision)),
            [None, None, Some(11_000), Some(11_000), None, Some(90_500),]
        );
    }
}
