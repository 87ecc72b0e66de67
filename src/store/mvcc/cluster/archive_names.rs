//! Timelines and points as text. The archive's object names and a restored cluster's records use the same forms.

use super::archived::{ArchiveLine, Point};
use chrono::{DateTime, NaiveDateTime};
use quorate_base::telemetry::time_text;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt;
use std::str::FromStr;

const TIME: &str = "%Y%m%dT%H%M%S%.3fZ";

pub fn time(unix_ms: u64) -> impl fmt::Display {
    let time = DateTime::from_timestamp_millis(unix_ms.cast_signed());
    time.unwrap_or_default().format(TIME)
}

pub fn parse_time(text: &str) -> Option<u64> {
    let time = NaiveDateTime::parse_from_str(text, TIME).ok()?;
    time.and_utc().timestamp_millis().try_into().ok()
}

impl fmt::Display for ArchiveLine {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{:016x}", time(self.started_ms), self.random)
    }
}

impl FromStr for ArchiveLine {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let line = text.split_once('-').and_then(|(time, random)| {
            Some(Self {
                started_ms: parse_time(time)?,
                random: u64::from_str_radix(random, 16).ok()?,
            })
        });
        line.ok_or("expected the name of a timeline, as `quorate archive list` prints it")
    }
}

/// A human-readable form. `--at` accepts both the time and the revision.
impl fmt::Display for Point {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} (revision {})",
            time_text(self.unix_ms),
            self.revision
        )
    }
}

impl Serialize for ArchiveLine {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ArchiveLine {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let name = String::deserialize(input)?;
        name.parse().map_err(de::Error::custom)
    }
}
