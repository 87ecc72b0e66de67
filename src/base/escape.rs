//! The rule for showing text that a user chose, such as a key or a name, in logs, metrics, errors and terminals.
//!
//! Printable UTF-8 stays as it is, so that a search for a name finds it. Everything else is escaped.

use std::fmt::Write as _;

/// Whether a character can control a terminal, break a line, reorder the text around it, or hide in a word.
pub fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}'
                | '\u{200b}'
                | '\u{200e}'
                | '\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'
                | '\u{2066}'..='\u{2069}'
                | '\u{feff}'
        )
}

/// Text of any length. Line breaks and tabs are kept, and JSON stays valid.
pub fn lines(bytes: &[u8]) -> String {
    escaped(bytes, |character, _| match character {
        '\n' => Some("\n"),
        '\t' => Some("\t"),
        _ => None,
    })
}

/// Like [`lines`], but also escapes line breaks.
pub fn one_line(bytes: &[u8]) -> String {
    lines(bytes).replace('\n', "\\n")
}

/// A name that identifies something, such as the value of a metric's label. Different names stay different.
pub fn name(bytes: &[u8]) -> String {
    escaped(bytes, |character, rest| {
        let has_digits = |letter, count| {
            let digits = rest.strip_prefix(letter).and_then(|it| it.get(..count));
            digits.is_some_and(|it| it.bytes().all(|byte| byte.is_ascii_hexdigit()))
        };
        // Other backslashes stay, as in `DOMAIN\user`.
        let looks_escaped = character == '\\' && (has_digits('x', 2) || has_digits('u', 4));
        looks_escaped.then_some("\\x5c")
    })
}

/// A key or a name inside a sentence, in double quotes.
pub fn quoted(bytes: &[u8]) -> String {
    let text = escaped(bytes, |character, _| match character {
        '"' => Some("\\\""),
        '\\' => Some("\\\\"),
        '\n' => Some("\\n"),
        '\r' => Some("\\r"),
        '\t' => Some("\\t"),
        _ => None,
    });
    format!("\"{text}\"")
}

/// Escapes invalid UTF-8 and unprintable characters. `special` can spell a character differently, and also gets the
/// text that follows it.
fn escaped(bytes: &[u8], special: impl Fn(char, &str) -> Option<&'static str>) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid().chars();
        while let Some(character) = rest.next() {
            let code = u32::from(character);
            // Writing to a `String` cannot fail.
            match special(character, rest.as_str()) {
                Some(spelling) => text.push_str(spelling),
                None if !is_unprintable(character) => text.push(character),
                None if character < ' ' => write!(text, "\\x{code:02x}").unwrap_or_default(),
                None => write!(text, "\\u{code:04x}").unwrap_or_default(),
            }
        }
        for byte in chunk.invalid() {
            write!(text, "\\x{byte:02x}").unwrap_or_default();
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn printable_text_is_unchanged() {
        for text in ["équipe/", "हिन्दी", "团队 o'brien", "DOMAIN\\user", "👩‍💻"]
        {
            assert_eq!(lines(text.as_bytes()), text);
            assert_eq!(name(text.as_bytes()), text);
        }
        assert_eq!(quoted("équipe/".as_bytes()), "\"équipe/\"");
    }

    #[test]
    fn unprintable_characters_and_invalid_bytes_are_escaped() {
        let bytes = ["é\t\x1b[2J\r\u{9b}\u{202e}\n\"".as_bytes(), b"\xff"].concat();
        assert_eq!(lines(&bytes), "é\t\\x1b[2J\\x0d\\u009b\\u202e\n\"\\xff");
        assert_eq!(name(&bytes), r#"é\x09\x1b[2J\x0d\u009b\u202e\x0a"\xff"#);
        assert_eq!(quoted(&bytes), r#""é\t\x1b[2J\r\u009b\u202e\n\"\xff""#);
    }

    /// Prometheus keeps only one of two series with the same labels.
    #[test]
    fn different_names_stay_different() {
        let parts: [&[u8]; 9] = [
            b"",
            b"\\",
            b"xff",
            b"x5c",
            b"x0a",
            b"u202e",
            b"\xff",
            b"\n",
            "\u{202e}".as_bytes(),
        ];
        let pairs = parts.iter().flat_map(|a| parts.map(|b| [*a, b].concat()));
        let all = BTreeSet::from_iter(pairs.flat_map(|a| parts.map(|b| [&a[..], b].concat())));
        let shown = BTreeSet::from_iter(all.iter().map(|it| name(it)));
        assert_eq!(shown.len(), all.len());
    }
}
