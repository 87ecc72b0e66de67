//! Whole numbers as etcd reads them, from flags and from YAML.

/// Go's `strconv.ParseInt` with base 0: `1000`, `1_000`, `0x3e8`, `0o1750`, `01750` or `0b1111101000`. Unlike Go, it reads
/// `0900` as decimal, as YAML does.
pub(super) fn parse_integer(text: &str) -> Option<i128> {
    let text = text.trim().replace('_', "").to_ascii_lowercase();
    let digits = text.strip_prefix(['-', '+']).unwrap_or(&text);
    let (radix, digits) = match digits.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ if digits.starts_with('0') && !digits.contains(['8', '9']) => (8, digits),
        _ => (10, digits),
    };
    let digits = Some(digits).filter(|it| !it.starts_with(['-', '+']))?;
    let number = i128::from_str_radix(digits, radix).ok()?;
    Some(if text.starts_with('-') {
        -number
    } else {
        number
    })
}

/// Also accepts a float without a fraction. Helm writes large numbers that way: `8.589934592e+09`.
pub(super) fn parse_yaml_integer(text: &str) -> Option<i128> {
    parse_integer(text).or_else(|| {
        let float: f64 = text.trim().replace('_', "").parse().ok()?;
        // Rust prints a float without an exponent, and without a decimal point if it is whole, so only a whole number
        // parses as an integer.
        float.to_string().parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_number_formats_are_parsed_as_in_etcd() {
        for text in ["1000", "+1_000", "0X3e8", "0o1750", "01750", "0b1111101000"] {
            assert_eq!(parse_integer(text), Some(1000), "{text}");
        }
        assert_eq!(parse_integer("-0x10"), Some(-16));
        assert_eq!(parse_integer("0900"), Some(900));
        for text in ["1e3", "1000.0", "1.0E+03", "1_000.", ".1e4"] {
            assert_eq!(parse_integer(text), None, "{text}");
            assert_eq!(parse_yaml_integer(text), Some(1000), "{text}");
        }
        for text in [
            "", "_", "--1", "0x-1", "1.5", "1e99", "inf", "nan", "2GB", "1,000", "0é",
        ] {
            assert_eq!(parse_yaml_integer(text), None, "{text}");
        }
    }
}
