//! A revision or a time, as people type it.

use crate::go;
use chrono::{
    DateTime, Days, FixedOffset, Local, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, TimeZone,
};
use quorate_base::types::Revision;
use std::str::FromStr;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    Revision(Revision),
    Time(Time),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// Milliseconds before now.
    Ago(u64),
    /// Milliseconds since 1970.
    At(u64),
    /// A wall-clock time in the given time zone, or in the local one if none is given.
    Shown(Reading, Option<FixedOffset>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// The most recent occurrence of this time of day.
    OfDay(NaiveTime),
    Yesterday(NaiveTime),
    Dated(NaiveDateTime),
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

/// Splits a time zone off the end of lowercase text. Returns `None` if the zone is invalid.
fn split_zone(text: &str) -> Option<(&str, Option<FixedOffset>)> {
    let utc = FixedOffset::east_opt(0);
    let named = ["utc", "gmt", "z"]
        .iter()
        .find_map(|name| text.strip_suffix(name));
    let rest = named.unwrap_or(text).trim_end();
    // A sign starts an offset only after a time of day, as in `14:05-0700` or `9am+02`. Any other `-` is part of a
    // date.
    let sign = rest
        .rfind(['+', '-'])
        .filter(|at| rest[..*at].contains([':', 't', 'm']));
    let Some(at) = sign else {
        return Some((rest, named.and(utc)));
    };
    let offset = &rest[at..];
    let zone: FixedOffset = match offset.len() {
        3 => format!("{offset}00").parse().ok()?,
        5 => offset.parse().ok()?,
        6 if offset.contains(':') => offset.parse().ok()?,
        _ => return None,
    };
    // Go prints both, as in `+0000 UTC`.
    (named.is_none() || Some(zone) == utc).then_some((rest[..at].trim_end(), Some(zone)))
}

fn duration_ms(text: &str) -> Option<u64> {
    let duration = go::parse_duration(text).ok()?;
    Some(duration.as_millis().try_into().unwrap_or(u64::MAX))
}

/// Parses `14:05`, `14:05:30`, `9am` or `2:05 pm`.
fn of_day(text: &str) -> Option<NaiveTime> {
    let text = text.trim();
    let parse = |text: &str, format: &str| NaiveTime::parse_from_str(text, format).ok();
    let Some(time) = text.strip_suffix("am").or(text.strip_suffix("pm")) else {
        return parse(text, "%H:%M:%S%.f").or_else(|| parse(text, "%H:%M"));
    };
    let padding = [":00:00", ":00", ""].get(time.matches(':').count())?;
    let whole = format!("{}{padding} {}", time.trim_end(), &text[time.len()..]);
    parse(&whole, "%I:%M:%S %p")
}

impl Reading {
    fn parse(text: &str) -> Option<Self> {
        Some(match text {
            _ if let Some(time) = text.strip_prefix("yesterday") => Self::Yesterday(of_day(time)?),
            _ if let Some(time) = of_day(text) => Self::OfDay(time),
            // The format used in timeline names. The length check rejects input with a missing digit.
            _ if text
                .split('.')
                .next()
                .is_some_and(|whole| whole.len() == 15)
                && let Ok(time) = NaiveDateTime::parse_from_str(text, "%Y%m%dt%H%M%S%.f") =>
            {
                Self::Dated(time)
            }
            _ => {
                let (date, time) = text.split_once([' ', 't']).unwrap_or((text, "00:00"));
                Self::Dated(date.parse::<NaiveDate>().ok()?.and_time(of_day(time)?))
            }
        })
    }

    fn in_zone(self, now: u64, zone: &impl TimeZone) -> Option<u64> {
        let today = zone.timestamp_millis_opt(now.try_into().ok()?).single()?;
        let today = today.naive_local();
        let yesterday = today.date().checked_sub_days(Days::new(1))?;
        let local = match self {
            Self::OfDay(time) if time <= today.time() => today.date().and_time(time),
            Self::OfDay(time) | Self::Yesterday(time) => yesterday.and_time(time),
            Self::Dated(local) => local,
        };
        // A daylight saving change repeats or skips an hour. Choose the earlier time, because an undo that goes back
        // too far is safer than one that stops short.
        let earliest = |local| zone.from_local_datetime(&local).earliest();
        let hour_before = || earliest(local.checked_sub_signed(TimeDelta::hours(1))?);
        let time = earliest(local).or_else(hour_before)?;
        time.timestamp_millis().try_into().ok()
    }
}

impl Time {
    fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "yesterday" => Self::Ago(DAY_MS),
            "now" => Self::Ago(0),
            _ if let Some(ago) = duration_ms(text.strip_suffix("ago").unwrap_or(text).trim()) => {
                Self::Ago(ago)
            }
            _ if let Ok(time) = DateTime::parse_from_rfc3339(text) => {
                Self::At(time.timestamp_millis().try_into().ok()?)
            }
            _ => {
                let (reading, zone) = split_zone(text)?;
                Self::Shown(Reading::parse(reading)?, zone)
            }
        })
    }

    /// Milliseconds since 1970, with local times in this machine's time zone.
    pub fn unix_ms(self, now: u64) -> u64 {
        self.in_zone(now, &Local).unwrap_or(0)
    }

    /// If this is a time of day without a date, such as `14:05`, returns its first occurrence after `now`.
    pub fn next_after(self, now: u64) -> Option<u64> {
        let is_of_day = matches!(self, Self::Shown(Reading::OfDay(_), _));
        is_of_day.then(|| self.unix_ms(now).saturating_add(DAY_MS))
    }

    fn in_zone(self, now: u64, local: &impl TimeZone) -> Option<u64> {
        match self {
            Self::Ago(ago) => now.checked_sub(ago),
            Self::At(time) => Some(time),
            Self::Shown(reading, Some(zone)) => reading.in_zone(now, &zone),
            Self::Shown(reading, None) => reading.in_zone(now, local),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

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
            ("now", "2026-12-26T12:00:00+01:00"),
            ("1m ago", "2026-12-26T11:59:00+01:00"),
            ("1.5h ago", "2026-12-26T10:30:00+01:00"),
            ("1w", "2026-12-19T12:00:00+01:00"),
            ("1w2d12h", "2026-12-17T00:00:00+01:00"),
            ("2 hours 5 min ago", "2026-12-26T09:55:00+01:00"),
            ("9am", "2026-12-26T09:00:00+01:00"),
            ("12am", "2026-12-26T00:00:00+01:00"),
            ("12pm", "2026-12-26T12:00:00+01:00"),
            ("2:05 PM", "2026-12-25T14:05:00+01:00"),
            ("yesterday 9am", "2026-12-25T09:00:00+01:00"),
            ("2026-12-01 9:05:30pm", "2026-12-01T21:05:30+01:00"),
            ("9am UTC", "2026-12-26T09:00:00Z"),
            ("9am+02", "2026-12-26T07:00:00Z"),
            ("08:59 UTC", "2026-12-26T08:59:00Z"),
            ("Yesterday", "2026-12-25T12:00:00+01:00"),
            ("yesterday 9:30", "2026-12-25T09:30:00+01:00"),
            ("11:05:30", "2026-12-26T11:05:30+01:00"),
            ("14:05", "2026-12-25T14:05:00+01:00"),
            ("2026-12-01", "2026-12-01T00:00:00+01:00"),
            ("2026-12-01 14:05", "2026-12-01T14:05:00+01:00"),
            ("2026-12-01T14:05:00Z", "2026-12-01T15:05:00+01:00"),
            ("2026-12-01T14:05:00+0100", "2026-12-01T13:05:00Z"),
            ("2026-12-01 14:05:00.5+00", "2026-12-01T14:05:00.5Z"),
            ("2026-12-01 14:05 -03:30", "2026-12-01T17:35:00Z"),
            ("2026-12-01 14:05:00 UTC", "2026-12-01T14:05:00Z"),
            ("2026-12-01 14:05:00 +0000 UTC", "2026-12-01T14:05:00Z"),
            ("2026-12-01 UTC", "2026-12-01T00:00:00Z"),
            ("10:05:30Z", "2026-12-26T10:05:30Z"),
            ("11:05:30Z", "2026-12-25T11:05:30Z"),
            ("yesterday 9:30 UTC", "2026-12-25T09:30:00Z"),
            ("20261226T060856.672Z", "2026-12-26T06:08:56.672Z"),
            ("20261226T060856-0100", "2026-12-26T07:08:56Z"),
        ] {
            let Ok(Moment::Time(time)) = typed.parse() else {
                panic!("{typed} should parse as a time");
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
            "ago",
            "5 ago",
            "1w2",
            "1 month ago",
            "14:05 ago",
            "0am",
            "13pm",
            "am",
            "yesterday noon",
            "2026-13-01",
            "14:05+1",
            "14:05+0160",
            "14:05+25",
            "14:05 +0100 UTC",
            "14:05 CET",
        ] {
            assert!(wrong.parse::<Moment>().is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(
            text in "(yesterday |[-+]?[0-9]{1,6}-12-31[ T]|20261231T)?(23:59)?[-+:.0-9é ]{0,9}(w|d ago|am| pm)?(Z| UTC)?",
        ) {
            if let Ok(Moment::Time(time)) = text.parse() {
                time.unix_ms(1_800_000_000_000);
            }
        }
    }
}
