//! A revision or a time, as people type it.

use crate::ctl::go;
use crate::types::Revision;
use chrono::{DateTime, Days, Local, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, TimeZone};
use std::str::FromStr;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::ctl) enum Moment {
    Revision(Revision),
    Time(Time),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::ctl) enum Time {
    /// Milliseconds before now.
    Ago(u64),
    /// Milliseconds since 1970.
    At(u64),
    /// The last time that a local clock showed this.
    OfDay(NaiveTime),
    Yesterday(NaiveTime),
    Local(NaiveDateTime),
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Ok(revision) = text.parse() {
            return Ok(Self::Revision(revision));
        }
        let wrong = "expected a revision, or a time such as 10m, 7d, 14:05, yesterday, \
                     \"2006-01-02 15:04\" or 2006-01-02T15:04:05Z";
        let time = Time::parse(&text.to_lowercase());
        time.map(Self::Time).ok_or_else(|| wrong.to_owned())
    }
}

impl Time {
    fn parse(text: &str) -> Option<Self> {
        let of_day = |text: &str| {
            let parse = |format| NaiveTime::parse_from_str(text.trim(), format).ok();
            parse("%H:%M:%S%.f").or_else(|| parse("%H:%M"))
        };
        Some(match text {
            "yesterday" => Self::Ago(DAY_MS),
            _ if let Some(time) = text.strip_prefix("yesterday") => Self::Yesterday(of_day(time)?),
            _ if let Some(days) = text.strip_suffix('d') => {
                Self::Ago(days.parse::<u64>().ok()?.saturating_mul(DAY_MS))
            }
            _ if let Ok(ago) = go::parse_duration(text) => {
                Self::Ago(ago.as_millis().try_into().unwrap_or(u64::MAX))
            }
            _ if let Ok(time) = DateTime::parse_from_rfc3339(text) => {
                Self::At(time.timestamp_millis().try_into().ok()?)
            }
            _ if let Some(time) = of_day(text) => Self::OfDay(time),
            _ => {
                let (date, time) = text.split_once([' ', 't']).unwrap_or((text, "00:00"));
                Self::Local(date.parse::<NaiveDate>().ok()?.and_time(of_day(time)?))
            }
        })
    }

    /// Milliseconds since 1970, with local times in this machine's time zone.
    pub(in crate::ctl) fn unix_ms(self, now: u64) -> u64 {
        self.in_zone(now, &Local).unwrap_or(0)
    }

    fn in_zone(self, now: u64, zone: &impl TimeZone) -> Option<u64> {
        let today = zone.timestamp_millis_opt(now.try_into().ok()?).single()?;
        let today = today.naive_local();
        let yesterday = today.date().checked_sub_days(Days::new(1))?;
        let local = match self {
            Self::Ago(ago) => return now.checked_sub(ago),
            Self::At(time) => return Some(time),
            Self::OfDay(time) if time <= today.time() => today.date().and_time(time),
            Self::OfDay(time) | Self::Yesterday(time) => yesterday.and_time(time),
            Self::Local(local) => local,
        };
        // When clocks change, an hour is repeated or skipped. Too early is the safer mistake for an undo.
        let earliest = |local| zone.from_local_datetime(&local).earliest();
        let time = earliest(local).or_else(|| earliest(local - TimeDelta::hours(1)))?;
        time.timestamp_millis().try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::FixedOffset;

    #[test]
    fn times_are_read_in_the_local_zone() {
        let ms = |time| {
            DateTime::parse_from_rfc3339(time)
                .unwrap()
                .timestamp_millis()
        };
        let now = ms("2026-12-26T12:00:00+01:00").cast_unsigned();
        let zone = FixedOffset::east_opt(3600).unwrap();
        for (typed, meant) in [
            ("10m", "2026-12-26T11:50:00+01:00"),
            ("7d", "2026-12-19T12:00:00+01:00"),
            ("Yesterday", "2026-12-25T12:00:00+01:00"),
            ("yesterday 9:30", "2026-12-25T09:30:00+01:00"),
            ("11:05:30", "2026-12-26T11:05:30+01:00"),
            ("14:05", "2026-12-25T14:05:00+01:00"),
            ("2026-12-01", "2026-12-01T00:00:00+01:00"),
            ("2026-12-01 14:05", "2026-12-01T14:05:00+01:00"),
            ("2026-12-01T14:05:00Z", "2026-12-01T15:05:00+01:00"),
        ] {
            let Ok(Moment::Time(time)) = typed.parse() else {
                panic!("{typed} is a time");
            };
            let meant = ms(meant).cast_unsigned();
            assert_eq!(time.in_zone(now, &zone), Some(meant), "{typed}");
        }
        assert_eq!("4711".parse(), Ok(Moment::Revision(4711)));
        for wrong in [
            "",
            "-5m",
            "1960-01-01T00:00:00Z",
            "25:00",
            "d",
            "yesterday noon",
            "2026-13-01",
        ] {
            assert!(wrong.parse::<Moment>().is_err(), "{wrong}");
        }
    }
}
