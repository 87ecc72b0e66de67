//! Durations as Go reads and writes them.
//!
//! `humantime` has another syntax, so etcd's flags would change their meaning.

use std::time::Duration;

/// Parses a non-negative duration like Go's `time.ParseDuration`: `1m30s`, `500ms`, `1.5s`. Unlike Go, this also
/// accepts spaces, spelled-out units and units longer than an hour: `7d`, `1 hour 30 min`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let invalid = || format!("time: invalid duration {text:?}");
    let trimmed = text.trim();
    let mut rest = trimmed.strip_prefix('+').unwrap_or(trimmed);
    match rest {
        "" => return Err(invalid()),
        "0" => return Ok(Duration::ZERO),
        _ => {}
    }
    let mut seconds = 0.0;
    while !rest.is_empty() {
        let digits = rest
            .find(|c: char| !c.is_ascii_digit() && c != '.')
            .unwrap_or(rest.len());
        let (number, behind) = rest.split_at(digits);
        let number: f64 = number.parse().map_err(|_| invalid())?;
        let letters = behind
            .find(|c: char| c.is_ascii_digit() || c == '.')
            .unwrap_or(behind.len());
        let (unit, behind) = behind.split_at(letters);
        let unit = unit.trim();
        let length = seconds_in(unit).ok_or_else(|| match unit {
            "" => format!("time: missing unit in duration {text:?}"),
            _ => format!("time: unknown unit {unit:?} in duration {text:?}"),
        })?;
        seconds += number * length;
        rest = behind;
    }
    Duration::try_from_secs_f64(seconds).map_err(|_| invalid())
}

fn seconds_in(unit: &str) -> Option<f64> {
    const DAY: f64 = 86_400.0;
    Some(match unit.to_ascii_lowercase().as_str() {
        // Reject `M` instead of reading it as minutes, because it means months in systemd and Grafana.
        _ if unit == "M" => return None,
        "ns" => 1e-9,
        "us" | "µs" | "μs" => 1e-6,
        "ms" | "msec" | "millisecond" | "milliseconds" => 1e-3,
        "s" | "sec" | "secs" | "second" | "seconds" => 1.0,
        "m" | "min" | "mins" | "minute" | "minutes" => 60.0,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3600.0,
        "d" | "day" | "days" => DAY,
        "w" | "week" | "weeks" => 7.0 * DAY,
        "y" | "year" | "years" => 365.0 * DAY,
        _ => return None,
    })
}

/// Go's `Duration.String`: `1.909156ms`, `1.0009262s`, `1m30s`, `2h0m0.5s`.
pub fn duration_text(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let fraction = |unit: u128, digits: usize| {
        let (whole, part) = (nanos % 60_000_000_000 / unit, nanos % unit);
        let part = format!("{part:0digits$}");
        let part = part.trim_end_matches('0');
        if part.is_empty() {
            whole.to_string()
        } else {
            format!("{whole}.{part}")
        }
    };
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", fraction(1_000, 3)),
        1_000_000..1_000_000_000 => format!("{}ms", fraction(1_000_000, 6)),
        1_000_000_000..60_000_000_000 => format!("{}s", fraction(1_000_000_000, 9)),
        _ => {
            let (minutes, seconds) = (duration.as_secs() / 60, fraction(1_000_000_000, 9));
            match minutes / 60 {
                0 => format!("{minutes}m{seconds}s"),
                hours => format!("{hours}h{}m{seconds}s", minutes % 60),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_as_in_go() {
        assert_eq!(parse_duration("1m30s").unwrap(), Duration::from_secs(90));
        assert_eq!(parse_duration("1.5s").unwrap(), Duration::from_millis(1500));
        assert_eq!(
            parse_duration("1").unwrap_err(),
            "time: missing unit in duration \"1\""
        );
        assert!(parse_duration("").is_err());
        assert!(parse_duration("1x").is_err());
    }

    #[test]
    fn durations_can_have_words_and_spaces_unless_they_are_ambiguous() {
        for text in ["1.5d", "36H", " 36 hours ", "1d 12h", "1\u{a0}Day 720min"] {
            assert_eq!(
                parse_duration(text),
                Ok(Duration::from_secs(129_600)),
                "{text}"
            );
        }
        for text in [
            "1M", "1 month", "1,5h", "1 000s", "1h 30", "1:30", "h", "-1d",
        ] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_are_formatted_as_in_go() {
        let text = |nanos| duration_text(Duration::from_nanos(nanos));
        assert_eq!(text(1_909_156), "1.909156ms");
        assert_eq!(text(1_000_926_200), "1.0009262s");
        assert_eq!(text(850), "850ns");
        assert_eq!(text(1_500), "1.5µs");
        assert_eq!(text(90_000_000_000), "1m30s");
        assert_eq!(text(7_200_500_000_000), "2h0m0.5s");
    }
}
