//! Reads schedules from files, which people edit by hand.

use super::Schedule;
use anyhow::{Context as _, Result, ensure};
use encoding_rs::UTF_8;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::path::Path;

/// The longest time that a file can specify: thirty days. The limit keeps sums of times from overflowing.
const TIME_MAX_MS: u64 = 30 * 24 * 3_600_000;
/// The fields that have a default. Without a check, a misspelled field would silently get its default.
const OPTIONAL: [&str; 8] = [
    "replicas",
    "steps",
    "traps",
    "last-act",
    "ends-ms",
    "settings",
    "awaits-recovery",
    "trusts-doctor",
];

impl Schedule {
    /// Reads a recording's `schedule.json`.
    pub fn read(file: &Path, nodes: Option<usize>) -> Result<Self> {
        let schedule = read::<Self>(file)?.in_order();
        let (planned, nodes) = (schedule.nodes, nodes.unwrap_or(schedule.nodes));
        ensure!(
            planned == nodes,
            "{} is for {planned} members, but the cluster has {nodes}",
            file.display()
        );
        Ok(schedule)
    }

    /// Sorts the steps, and keeps the clients working until the last fault is over.
    #[must_use]
    pub fn in_order(mut self) -> Self {
        self.steps.sort_by_key(|step| step.at_ms);
        self.ends_ms = self.ends_ms.max(self.healed_ms());
        self
    }
}

/// Reads a file that has a schedule's fields, and perhaps others.
pub fn read<T: DeserializeOwned>(file: &Path) -> Result<T> {
    let bytes = std::fs::read(file).with_context(|| format!("read {}", file.display()))?;
    parse(&bytes).with_context(|| format!("{} is no schedule", file.display()))
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    ensure!(!is_malformed, "save it as UTF-8");
    check(&serde_json::from_str(&text)?)?;
    // Parsing the text again gives errors a line number.
    Ok(serde_json::from_str(&text)?)
}

/// Rejects misspelled optional fields, and times that are too long. Other unknown fields are allowed as notes, because
/// JSON has no comments.
fn check(value: &Value) -> Result<()> {
    let letters = |name: &str| name.replace(['-', '_', ' '], "").to_lowercase();
    for (name, field) in value.as_object().into_iter().flatten() {
        if let Some(meant) = OPTIONAL.iter().find(|it| letters(it) == letters(name)) {
            ensure!(name == meant, "write {meant:?} instead of {name:?}");
        }
        ensure!(
            !name.ends_with("ms") || field.as_u64().is_none_or(|ms| ms <= TIME_MAX_MS),
            "{name:?} is {field}, which is more than 30 days"
        );
        check(field)?;
    }
    value.as_array().into_iter().flatten().try_for_each(check)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"{"nodes": 3, "ends-ms": 10, "note": "größer", "steps": [
        {"at-ms": 900, "for-ms": 100, "nemesis": "swizzle", "fault": {"kind": "swizzle"}, "awaits-recovery": true},
        {"at-ms": 200, "for-ms": 300, "nemesis": "swizzle", "fault": {"kind": "swizzle"}}]}"#;

    fn error(bytes: &[u8]) -> String {
        format!("{:#}", parse::<Schedule>(bytes).unwrap_err())
    }

    #[test]
    fn file_that_windows_has_saved_gives_the_same_schedule() {
        let marked = format!("\u{feff}{}", TEXT.replace('\n', "\r\n"));
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        let plain: Schedule = parse(TEXT.as_bytes()).unwrap();
        for bytes in [
            marked.clone().into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(parse::<Schedule>(&bytes).unwrap(), plain);
        }
        assert_eq!(error(b"\xff\xfe{"), "save it as UTF-8");
        assert_eq!(error(b"{\"note\": \"\xf6\"}"), "save it as UTF-8");
    }

    #[test]
    fn edited_steps_run_in_order_of_time_and_under_load() {
        let schedule = parse::<Schedule>(TEXT.as_bytes()).unwrap().in_order();
        let times = Vec::from_iter(schedule.steps.iter().map(|it| it.at_ms));
        assert_eq!((times, schedule.ends_ms), (vec![200, 900], 1000));
    }

    #[test]
    fn misspelled_field_and_endless_time_are_named() {
        let edited = |from, to| error(TEXT.replace(from, to).as_bytes());
        assert_eq!(
            edited("awaits-recovery", "awaits_recovery"),
            r#"write "awaits-recovery" instead of "awaits_recovery""#
        );
        assert!(edited("ends-ms", "endsMs").contains("ends-ms"));
        assert!(edited("300", "18446744073709551615").contains("for-ms"));
    }
}
