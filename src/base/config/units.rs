//! Parses sizes and durations, such as `8GB` or `5s`, for flags that take only a number in etcd.

use super::go_duration::parse_duration;
use std::time::Duration;

const SIZE: &str = "expected a number of bytes, or a size such as 8GB or 512MiB";

/// The unit of a flag's value when the value is just a number.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unit {
    Bytes,
    Megabytes,
    Milliseconds,
    Seconds,
    Years,
}

impl Unit {
    /// Converts a size or a duration to this unit. Sizes are rounded up. Returns `None` if `text` is invalid, or if a
    /// duration doesn't convert to a whole number.
    pub(super) fn count(self, text: &str) -> Option<u64> {
        let step = match self {
            Self::Bytes => return size(text),
            Self::Megabytes => return Some(size(text)?.div_ceil(1 << 20)),
            Self::Milliseconds => Duration::from_millis(1),
            Self::Seconds => Duration::from_secs(1),
            Self::Years => Duration::from_secs(365 * 86_400),
        };
        let (nanos, step) = (parse_duration(text).ok()?.as_nanos(), step.as_nanos());
        u64::try_from(nanos / step)
            .ok()
            .filter(|_| nanos.is_multiple_of(step))
    }

    pub(super) fn expected(self) -> &'static str {
        match self {
            Self::Bytes => SIZE,
            Self::Megabytes => "expected a number of megabytes, or a size such as 1GiB",
            Self::Milliseconds => "expected whole milliseconds, such as 100, 100ms or 1.5s",
            Self::Seconds => "expected whole seconds, such as 300, 300s or 5m",
            Self::Years => "expected whole years, such as 2 or 2y",
        }
    }
}

/// Parses a size into bytes. As in Kubernetes, units such as `G` and `GB` are powers of 1000, and units such as `Gi`
/// and `GiB` are powers of 1024.
pub fn parse_size(text: &str) -> Result<usize, &'static str> {
    size(text).and_then(|it| it.try_into().ok()).ok_or(SIZE)
}

fn size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let prefix = ["bytes", "b", ""]
        .iter()
        .find_map(|it| unit.strip_suffix(it))?;
    let factor: u128 = match prefix {
        // A number of bytes must be an integer. `64.000` is rejected, because the user may mean 64000 and not 64.
        "" => return number.trim_end().parse().ok(),
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "t" => 1_000_000_000_000,
        "ki" => 1 << 10,
        "mi" => 1 << 20,
        "gi" => 1 << 30,
        "ti" => 1 << 40,
        _ => return None,
    };
    let number = number.trim_end();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("0{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    // Round up, so that a tiny size doesn't become 0. Most flags give 0 a special meaning.
    let bytes = digits.checked_mul(factor)?.div_ceil(divisor);
    bytes
        .try_into()
        .ok()
        .filter(|_| !matches!(number, "" | "."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_exact_or_rejected() {
        for (text, bytes) in [
            ("12", 12),
            ("12 bytes", 12),
            ("8GB", 8_000_000_000),
            ("8g", 8_000_000_000),
            ("512Mi", 512 << 20),
            (" 1.5 MiB ", 3 << 19),
            ("0.0001k", 1),
        ] {
            assert_eq!(size(text), Some(bytes), "{text}");
        }
        for text in [
            "",
            "GB",
            ".GB",
            "-1GB",
            "1,5GB",
            "64.000",
            "1.2.3k",
            "1 000k",
            "1Gbit",
            "1é",
            "99999999TiB",
        ] {
            assert_eq!(size(text), None, "{text}");
        }
    }
}
