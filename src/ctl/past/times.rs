//! Translates between times and revisions. Each member keeps its own record, which goes back only as far as the member does.

use super::is_foreign;
use crate::client::{Client, ClientError};
use crate::ctl::options::Moment;
use crate::ctl::outcome::Failure;
use crate::proto::quorate::{Note, TimesResponse};
use crate::telemetry::time_text;
use crate::types::Revision;

/// Notes are so far apart at the most where nothing is missing: a part of their age, or a few seconds.
const GAP_SHARE: u64 = 256;
const GAP_MS: u64 = 10_000;

/// When revisions were the newest, as a member noted it.
#[derive(Default)]
pub(super) struct Times {
    notes: Vec<Note>,
    now: u64,
}

impl Times {
    /// Asked for only if one of the moments is a time.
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

    pub(super) fn known(answer: TimesResponse) -> Self {
        Self {
            notes: answer.notes,
            now: answer.unix_ms,
        }
    }

    /// The revision that was the newest then.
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
                "this member doesn't know which revision was current at {}: {known}. Specify a revision, or \
                 try another member with --endpoints",
                time_text(time)
            )));
        };
        match next {
            Some(next) if next.revision > before.revision && self.is_gap(before, next) => {
                Err(Failure::error(format!(
                    "this member has no record for {}: it saw revision {} at {}, then revision {} at {}. Specify one of \
                     these revisions, or try another member with --endpoints",
                    time_text(time),
                    before.revision,
                    time_text(before.unix_ms),
                    next.revision,
                    time_text(next.unix_ms)
                )))
            }
            _ => Ok(before.revision),
        }
    }

    fn is_gap(&self, before: &Note, next: &Note) -> bool {
        let age = self.now.saturating_sub(before.unix_ms);
        next.unix_ms.saturating_sub(before.unix_ms) > GAP_MS.max(age / GAP_SHARE)
    }

    /// When a revision came, if that is known well enough.
    pub(super) fn when(&self, revision: Revision) -> Option<u64> {
        let first = self.notes.partition_point(|note| note.revision < revision);
        let before = &self.notes[first.checked_sub(1)?];
        // What came in the last second is not noted yet.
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
    match is_foreign(&error) {
        true => Failure::error(
            "this member runs etcd or an older version of Quorate, and doesn't record the times of revisions. Specify a revision instead",
        ),
        false => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::options::moment::Time;

    fn times(notes: &[(Revision, u64)], now: u64) -> Times {
        let note = |&(revision, unix_ms): &(Revision, u64)| Note { revision, unix_ms };
        Times {
            notes: notes.iter().map(note).collect(),
            now,
        }
    }

    #[test]
    fn a_time_leads_to_the_revision_before_it() {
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
