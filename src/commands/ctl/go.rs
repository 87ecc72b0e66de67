//! Go's formats for quoting, durations, sizes and numbers, which etcdctl's output uses.

pub use quorate_base::config::{duration_text as duration, parse_duration};

use std::ffi::OsString;
use std::iter::Peekable;
use std::os::unix::ffi::OsStringExt;
use std::str::Chars;
use std::time::Duration;

/// Go's `%q`: puts the bytes in double quotes, and escapes invalid UTF-8 and unprintable characters.
pub(super) fn quote(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            push_quoted(&mut text, character);
        }
        for byte in chunk.invalid() {
            text.push_str(&format!("\\x{byte:02x}"));
        }
    }
    text.push('"');
    text
}

fn push_quoted(text: &mut String, character: char) {
    match character {
        '"' | '\\' => text.extend(['\\', character]),
        '\u{7}' => text.push_str("\\a"),
        '\u{8}' => text.push_str("\\b"),
        '\u{c}' => text.push_str("\\f"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        '\u{b}' => text.push_str("\\v"),
        ' '..='~' => text.push(character),
        '\0'..='\u{7f}' => text.push_str(&format!("\\x{:02x}", u32::from(character))),
        _ if !is_print(character) => {
            let code = u32::from(character);
            let escaped = if code < 0x10000 {
                format!("\\u{code:04x}")
            } else {
                format!("\\U{code:08x}")
            };
            text.push_str(&escaped);
        }
        _ => text.push(character),
    }
}

/// Go's printable characters: letters, marks, numbers, punctuation, symbols and the ASCII space.
fn is_print(character: char) -> bool {
    !character.is_whitespace() && character.escape_debug().next() != Some('\\')
        || is_mark(character)
}

/// Whether this is a Unicode combining mark. Rust's `escape_debug` escapes these, but Go prints them as they are.
fn is_mark(character: char) -> bool {
    matches!(character, '\u{300}'..='\u{36f}' | '\u{1ab0}'..='\u{1aff}' | '\u{fe00}'..='\u{fe0f}')
}

/// Parses one Go string literal from the start of the input: `"…"` with escapes, or `` `…` `` without. Returns `None`
/// if the input doesn't start with one.
pub(super) fn unquote(characters: &mut Peekable<Chars<'_>>) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut utf8 = [0; 4];
    match characters.next()? {
        '`' => loop {
            match characters.next()? {
                '`' => return Some(bytes),
                other => bytes.extend_from_slice(other.encode_utf8(&mut utf8).as_bytes()),
            }
        },
        '"' => loop {
            match characters.next()? {
                '"' => return Some(bytes),
                '\n' => return None,
                '\\' => push_escape(&mut bytes, characters)?,
                other => bytes.extend_from_slice(other.encode_utf8(&mut utf8).as_bytes()),
            }
        },
        _ => None,
    }
}

fn push_escape(bytes: &mut Vec<u8>, characters: &mut Peekable<Chars<'_>>) -> Option<()> {
    let mut utf8 = [0; 4];
    let escape = characters.next()?;
    let mut digits = |first: Option<char>, count: usize, radix: u32| {
        let mut value = first.map_or(Some(0), |digit| digit.to_digit(radix))?;
        for _ in 0..count {
            value = value.checked_mul(radix)? + characters.next()?.to_digit(radix)?;
        }
        Some(value)
    };
    match escape {
        'a' => bytes.push(7),
        'b' => bytes.push(8),
        'f' => bytes.push(12),
        'n' => bytes.push(b'\n'),
        'r' => bytes.push(b'\r'),
        't' => bytes.push(b'\t'),
        'v' => bytes.push(11),
        '\\' => bytes.push(b'\\'),
        '"' => bytes.push(b'"'),
        'x' => bytes.push(u8::try_from(digits(None, 2, 16)?).ok()?),
        '0'..='7' => bytes.push(u8::try_from(digits(Some(escape), 2, 8)?).ok()?),
        'u' | 'U' => {
            let code = digits(None, if escape == 'u' { 4 } else { 8 }, 16)?;
            let character = char::from_u32(code)?;
            bytes.extend_from_slice(character.encode_utf8(&mut utf8).as_bytes());
        }
        _ => return None,
    }
    Some(())
}

/// go-humanize's `Bytes`: powers of 1000, with one decimal for values below ten.
pub(super) fn size(bytes: i64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    let bytes = u64::try_from(bytes).unwrap_or(0);
    let mut unit = 0;
    let mut scale: u64 = 1;
    while unit + 1 < UNITS.len() && bytes / scale >= 1000 {
        scale *= 1000;
        unit += 1;
    }
    // Rounded half up to a tenth.
    let tenths = (u128::from(bytes) * 10 + u128::from(scale) / 2) / u128::from(scale);
    if unit == 0 {
        format!("{bytes} B")
    } else if tenths < 100 {
        format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
    } else {
        // Go then rounds to a whole number, half to even.
        let (whole, tenth) = (tenths / 10, tenths % 10);
        let up = tenth > 5 || (tenth == 5 && whole % 2 == 1);
        format!("{} {}", whole + u128::from(up), UNITS[unit])
    }
}

/// `strconv.ParseBool`, with Go's error message.
pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    quorate_base::config::parse_bool(text).ok_or_else(|| {
        let text = quote(text.as_bytes());
        format!("strconv.ParseBool: parsing {text}: invalid syntax")
    })
}

/// [`parse_int`] of a decimal number.
pub(super) fn parse_decimal(text: &str) -> Result<i64, String> {
    parse_int(text, 10)
}

/// Parses a TTL, given as a number of seconds or as a duration. A duration is rounded up, because lease TTLs are whole
/// seconds. Invalid input gets the same error message as in etcdctl.
pub(super) fn parse_seconds(text: &str) -> Result<i64, String> {
    parse_decimal(text).or_else(|error| {
        let duration = parse_duration(text).ok();
        let seconds = duration.map(|it| it.as_nanos().div_ceil(1_000_000_000));
        seconds.and_then(|it| it.try_into().ok()).ok_or(error)
    })
}

/// A duration, where a number without a unit means seconds, as it does for `--ttl`.
pub(super) fn parse_seconds_or_duration(text: &str) -> Result<Duration, String> {
    parse_duration(text).or_else(|error| text.parse().map(Duration::from_secs).map_err(|_| error))
}

/// `strconv.ParseInt`, with Go's error messages.
pub(super) fn parse_int(text: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(text, radix).map_err(|error| {
        let why = match error.kind() {
            std::num::IntErrorKind::PosOverflow | std::num::IntErrorKind::NegOverflow => {
                "value out of range"
            }
            _ => "invalid syntax",
        };
        format!(
            "strconv.ParseInt: parsing {}: {why}",
            quote(text.as_bytes())
        )
    })
}

/// `strconv.ParseUint` of a hexadecimal number, with Go's error messages.
pub(super) fn parse_hexadecimal(text: &str) -> Result<u64, String> {
    // Rust would accept a plus sign, but Go doesn't.
    let digits = if text.starts_with('+') { "" } else { text };
    u64::from_str_radix(digits, 16).map_err(|error| {
        let why = match error.kind() {
            std::num::IntErrorKind::PosOverflow => "value out of range",
            _ => "invalid syntax",
        };
        format!(
            "strconv.ParseUint: parsing {}: {why}",
            quote(text.as_bytes())
        )
    })
}

/// An operating system error in Go's wording: `no such file or directory`.
pub fn system_error(error: &std::io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut characters = text.chars();
    characters.next().map_or_else(String::new, |first| {
        first.to_lowercase().chain(characters).collect()
    })
}

/// Splits a line into words. Quoted words can contain spaces: `"…"` has Go's escapes, and `'…'` is literal. Returns
/// `None` for an unterminated quote.
pub(super) fn words(line: &str) -> Option<Vec<OsString>> {
    split(line, false)
}

/// Like [`words`], but also rejects a line that bash would split into fewer words, such as `del a\ b`. The extra word
/// would turn the deletion of one key into that of a range.
pub(super) fn unambiguous_words(line: &str) -> Option<Vec<OsString>> {
    split(line, true)
}

fn split(line: &str, is_strict: bool) -> Option<Vec<OsString>> {
    let mut words = Vec::new();
    let mut characters = line.chars().peekable();
    while let Some(&first) = characters.peek() {
        if first.is_whitespace() {
            characters.next_if(|it| !is_strict || matches!(it, ' ' | '\t'))?;
            continue;
        } else if first == '"' {
            words.push(OsString::from_vec(unquote(&mut characters)?));
        } else if first == '\'' {
            characters.next();
            let mut word = String::new();
            loop {
                match characters.next()? {
                    '\'' => break,
                    character => word.push(character),
                }
            }
            words.push(word.into());
        } else {
            let mut word = String::new();
            while let Some(character) = characters.next_if(|character| !character.is_whitespace()) {
                word.push(character);
            }
            let is_open = |quote| word.matches(quote).count() % 2 == 1;
            if is_strict && (is_open('"') || is_open('\'') || word.ends_with('\\')) {
                return None;
            }
            words.push(word.into());
        }
        if is_strict && characters.peek().is_some_and(|it| !it.is_whitespace()) {
            return None;
        }
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partly_quoted_word_is_ambiguous() {
        for line in [
            r#"del "app/"x"#,
            "del 'a''b'",
            "del a\rls",
            "del a\u{a0}b",
            r#"del app/"a b""#,
            "del app/'a b'",
            r"del a\ b",
        ] {
            assert_eq!(
                (words(line).unwrap().len(), unambiguous_words(line)),
                (3, None),
                "{line}"
            );
        }
        assert_eq!(
            unambiguous_words(r#"put "it's a" {"b":1}"#).unwrap(),
            ["put", "it's a", r#"{"b":1}"#]
        );
    }

    #[test]
    fn quoting_matches_go() {
        assert_eq!(
            quote(b"line\nbin\x01\xff\"q\\"),
            r#""line\nbin\x01\xff\"q\\""#
        );
        assert_eq!(
            quote("é日\u{a0}\u{200b}\u{1f600}".as_bytes()),
            "\"é日\\u00a0\\u200b😀\""
        );
        assert_eq!(quote(b"\x7f\0"), r#""\x7f\x00""#);
        for bytes in [&b"a\"b\\\n\t\x00\xfe"[..], "é日😀".as_bytes(), b""] {
            let quoted = quote(bytes);
            assert_eq!(
                unquote(&mut quoted.chars().peekable()).as_deref(),
                Some(bytes)
            );
        }
        assert_eq!(unquote(&mut "\"open".chars().peekable()), None);
        assert_eq!(
            unquote(&mut r#""\101\u00e9""#.chars().peekable()),
            Some("Aé".into())
        );
    }

    #[test]
    fn sizes_match_go_humanize() {
        assert_eq!(size(20480), "20 kB");
        assert_eq!(size(25_000), "25 kB");
        assert_eq!(size(999), "999 B");
        assert_eq!(size(1_234_567), "1.2 MB");
        assert_eq!(size(0), "0 B");
        assert_eq!(size(82_854_982), "83 MB");
    }

    #[test]
    fn number_errors_match_go() {
        assert_eq!(parse_int("-7", 10), Ok(-7));
        assert_eq!(
            parse_int("zz", 16).unwrap_err(),
            "strconv.ParseInt: parsing \"zz\": invalid syntax"
        );
        assert_eq!(parse_hexadecimal("ff"), Ok(255));
        assert_eq!(
            parse_hexadecimal("-1").unwrap_err(),
            "strconv.ParseUint: parsing \"-1\": invalid syntax"
        );
        assert!(parse_hexadecimal("+1").is_err());
        assert_eq!(
            parse_int("99999999999999999999", 10).unwrap_err(),
            "strconv.ParseInt: parsing \"99999999999999999999\": value out of range"
        );
    }
}
