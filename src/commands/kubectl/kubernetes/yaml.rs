//! Writes YAML the way kubectl does, except that long lines are not folded.
//!
//! kubectl reads YAML 1.1, in which `yes`, `0777` and `12:30` are not strings unless they are quoted.

use serde_json::{Map, Value};
use std::cmp::Ordering;

/// Longer map keys are written with the explicit `? ` syntax, because YAML parsers look at most 1,024 characters ahead
/// for the colon after a key.
const KEY_BYTES_MAX: usize = 1000;

pub fn write(value: &Value) -> String {
    let mut out = String::new();
    write_value(&mut out, value, 0);
    out
}

/// Writes a value, starting on the current line. `indent` applies to any further lines.
fn write_value(out: &mut String, value: &Value, indent: usize) {
    match value {
        Value::Object(fields) if !fields.is_empty() => write_fields(out, fields, indent),
        Value::Array(items) if !items.is_empty() => {
            for (number, item) in items.iter().enumerate() {
                pad(out, if number == 0 { 0 } else { indent });
                out.push_str("- ");
                write_value(out, item, indent + 2);
            }
        }
        Value::String(text) if fits_block(text) => {
            out.push_str(if text.ends_with('\n') { "|\n" } else { "|-\n" });
            for line in text.lines() {
                pad(out, if line.is_empty() { 0 } else { indent.max(2) });
                out.extend([line, "\n"]);
            }
        }
        Value::String(text) => out.extend([&scalar(text), "\n"]),
        other => out.extend([&other.to_string(), "\n"]),
    }
}

fn write_fields(out: &mut String, fields: &Map<String, Value>, indent: usize) {
    let mut fields: Vec<_> = fields.iter().collect();
    fields.sort_by(|left, right| natural_order(left.0, right.0));
    for (number, (name, value)) in fields.into_iter().enumerate() {
        pad(out, if number == 0 { 0 } else { indent });
        let key = scalar(name);
        if key.len() > KEY_BYTES_MAX {
            out.extend(["? ", &key, "\n"]);
            pad(out, indent);
        } else {
            out.push_str(&key);
        }
        let below = match value {
            Value::Object(fields) if !fields.is_empty() => Some(indent + 2),
            Value::Array(items) if !items.is_empty() && key.len() > KEY_BYTES_MAX => {
                Some(indent + 2)
            }
            Value::Array(items) if !items.is_empty() => Some(indent),
            _ => None,
        };
        out.push_str(if below.is_some() { ":\n" } else { ": " });
        pad(out, below.unwrap_or(0));
        write_value(out, value, below.unwrap_or(indent + 2));
    }
}

fn pad(out: &mut String, spaces: usize) {
    out.extend(std::iter::repeat_n(' ', spaces));
}

/// Punctuation sorts before numbers, which sort by value, and letters come last.
fn natural_order(left: &str, right: &str) -> Ordering {
    fn pieces(text: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
        let is_number = |one: &u8, next: &u8| one.is_ascii_digit() && next.is_ascii_digit();
        text.as_bytes().chunk_by(is_number).map(|piece| {
            let class = match piece[0] {
                b'0'..=b'9' => 1,
                byte if byte.is_ascii_alphabetic() || !byte.is_ascii() => 2,
                _ => 0,
            };
            (class, piece.len(), piece)
        })
    }
    pieces(left).cmp(pieces(right))
}

/// Whether a character is safe to print unescaped, both in YAML and on a terminal.
pub fn is_printable(character: char) -> bool {
    !quorate_base::escape::is_unprintable(character)
        && !matches!(character, '\u{fffe}' | '\u{ffff}')
}

fn fits_block(text: &str) -> bool {
    text.contains('\n')
        && text
            .chars()
            .all(|it| is_printable(it) || it == '\n' || it == '\t')
        && !text.starts_with([' ', '\t', '\n'])
        && !text.ends_with("\n\n")
        && !text.lines().any(|line| line.ends_with([' ', '\t']))
}

/// A string on one line.
fn scalar(text: &str) -> String {
    if !text.chars().all(is_printable) || looks_like_another_type(text) {
        return quoted(text);
    }
    let is_indicator = |indicator| text == indicator || text.starts_with(&format!("{indicator} "));
    let needs_quotes = text.starts_with(|first| " #,[]{}&*!|>'\"%@`".contains(first))
        || text.ends_with([' ', ':'])
        || ["-", "?"].into_iter().any(is_indicator)
        || ["---", "..."].iter().any(|marker| text.starts_with(marker))
        || text.contains(": ")
        || text.contains(" #");
    match needs_quotes {
        true => format!("'{}'", text.replace('\'', "''")),
        false => text.to_owned(),
    }
}

pub fn quoted(text: &str) -> String {
    let mut out = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => out.extend(character.escape_default()),
            _ if is_printable(character) => out.push(character),
            _ => out.push_str(&format!("\\u{:04X}", u32::from(character))),
        }
    }
    out + "\""
}

fn looks_like_another_type(text: &str) -> bool {
    const WORDS: [&str; 15] = [
        "", "~", "null", "y", "n", "yes", "no", "on", "off", "true", "false", ".inf", ".nan", "<<",
        "=",
    ];
    let lowercase = text.to_ascii_lowercase();
    let unsigned = lowercase.strip_prefix(['+', '-']).unwrap_or(&lowercase);
    let digits = unsigned.replace('_', "");
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let is_date = |(year, rest): (&str, &str)| {
        year.len() == 4 && is_digits(year) && rest.starts_with(|it: char| it.is_ascii_digit())
    };
    let is_sexagesimal =
        digits.contains(':') && digits.split(':').all(|it| it.parse::<f64>().is_ok());
    WORDS.contains(&unsigned)
        || digits.parse::<f64>().is_ok()
        || ["0x", "0o", "0b"]
            .iter()
            .any(|base| digits.starts_with(base))
        || is_sexagesimal
        || text.split_once('-').is_some_and(is_date)
}
