//! A revision, or a time at which one was the newest. Members note that for themselves, so it is known only as far back as the
//! member that answers was there.

use super::is_foreign;
use crate::client::{Client, ClientError};
use crate::config::parse_duration;
use crate::ctl::run::Failure;
use crate::proto::quorate::{Note, TimesResponse};
use crate::telemetry::time_text;
use crate::types::Revision;
use chrono::DateTime;
use std::str::FromStr;

/// Notes are so far apart at the most where nothing is missing: a part of their age, or a few seconds.
const GAP_SHARE: u64 = 256;
const GAP_MS: u64 = 10_000;

/// As somebody types it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::ctl) enum Moment {
    Revision(Revision),
    /// Before now, in milliseconds.
    Ago(u64),
    /// Since 1970, in milliseconds.
    At(u64),
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(revision) = text.parse() {
            return Ok(Self::Revision(revision));
        }
        if let Ok(ago) = parse_duration(text) {
            let ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
            return Ok(Self::Ago(ms));
        }
        let time = DateTime::parse_from_rfc3339(text).ok();
        let ms = time.and_then(|time| u64::try_from(time.timestamp_millis()).ok());
        let wrong = "expected a revision, or a time such as 10m, 2h30m or 2006-01-02T15:04:05Z";
        ms.map(Self::At).ok_or_else(|| wrong.to_owned())
    }
}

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
            Moment::Ago(ago) => self.now.saturating_sub(ago),
            Moment::At(time) => time,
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

    fn times(notes: &[(Revision, u64)], now: u64) -> Times {
        let note = |&(revision, unix_ms): &(Revision, u64)| Note { revision, unix_ms };
        Times {
            notes: notes.iter().map(note).collect(),
            now,
        }
    }

    #[test]
    fn a_moment_is_a_revision_or_a_time() {
        let read = |text: &str| text.parse::<Moment>();
        assert_eq!(read("4711"), Ok(Moment::Revision(4711)));
        assert_eq!(read("10m"), Ok(Moment::Ago(600_000)));
        assert_eq!(read("1970-01-01T01:00:01+01:00"), Ok(Moment::At(1000)));
        for text in [
            "",
            "yesterday",
            "-5m",
            "2026-13-01T00:00:00Z",
            "1960-01-01T00:00:00Z",
        ] {
            assert!(read(text).is_err(), "{text}");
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
        assert_eq!(at(Moment::At(10_999)), Ok(5));
        assert_eq!(at(Moment::Ago(50_000)), Ok(9));
        assert_eq!(at(Moment::Ago(0)), Ok(20));
        assert!(
            at(Moment::At(9_999))
                .unwrap_err()
                .contains("its records start at 1970-01-01T00:00:10")
        );
        assert!(
            at(Moment::At(70_000))
                .unwrap_err()
                .contains("has no record for")
        );
        assert!(
            at(Moment::At(91_000))
                .unwrap_err()
                .contains("in the future")
        );
        assert_eq!(
            [4, 5, 6, 9, 15, 21].map(|revision| times.when(revision)),
            [None, None, Some(11_000), Some(11_000), None, Some(90_500),]
        );
    }
}
