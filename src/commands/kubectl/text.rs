//! Text for a terminal. Anyone who can write to the cluster chooses what objects contain, so nothing is printed unescaped.

use crate::kubernetes::{Location, resource, yaml};
pub(super) use quorate_base::shell::word as shell_word;
use quorate_ctl::outcome::complain;
use serde_json::Value;

/// Values with more characters than this are truncated in tables.
pub(super) const VALUE_CHARS_MAX: usize = 48;
/// A name that differs in more characters than this is not suggested.
const TYPOS_MAX: usize = 3;

/// Prints a note to stderr, so that stdout can be piped to kubectl.
pub(super) fn note(line: &str) {
    complain(&printable(line));
}

pub(super) fn printable(text: &str) -> String {
    let mut out = String::new();
    for character in text.chars() {
        match yaml::is_printable(character) || character == '\t' {
            true => out.push(character),
            false => out.extend(character.escape_default()),
        }
    }
    out
}

/// A value on one line. Strings that could be mistaken for something else are quoted.
pub(super) fn whole(value: &Value) -> String {
    let is_word = |text: &str| !text.is_empty() && !text.contains([' ', '"', '(']);
    match value {
        Value::Null => "(none)".to_owned(),
        Value::String(text) if is_word(text) && printable(text) == *text => text.clone(),
        other => printable(&other.to_string()),
    }
}

/// Formats two values to fit on one line. Long values are shortened to the part where they begin to differ.
pub(super) fn briefly(old: &Value, new: &Value) -> [String; 2] {
    let [old, new] = [old, new].map(whole);
    let same = old
        .chars()
        .zip(new.chars())
        .take_while(|it| it.0 == it.1)
        .count();
    let is_long = |text: &String| text.chars().count() > VALUE_CHARS_MAX;
    let skipped = match is_long(&old) || is_long(&new) {
        true => same.saturating_sub(VALUE_CHARS_MAX / 2),
        false => 0,
    };
    [old, new].map(|text| {
        let mut rest = text.chars().skip(skipped);
        let kept: String = rest.by_ref().take(VALUE_CHARS_MAX).collect();
        let dots = |is_cut| if is_cut { "..." } else { "" };
        format!("{}{kept}{}", dots(skipped > 0), dots(rest.next().is_some()))
    })
}

/// An object as arguments of a command: `deploy/web -n shop`.
pub(super) fn arguments(location: &Location) -> String {
    let object = shell_word(&resource::short(location));
    match location.namespace.as_str() {
        "" => object,
        namespace => format!("{object} -n {}", shell_word(namespace)),
    }
}

/// The name that was probably meant by `typed`. Returns `None` if `typed` is one of the names, or none is close.
pub(super) fn nearest<'n>(typed: &str, names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let length = typed.chars().count();
    let distances = names.map(|name| (strsim::osa_distance(typed, name), name));
    // Swapped letters are the most common typo, so a name of the same length wins a tie.
    let (distance, name) = distances.min_by_key(|it| (it.0, it.1.chars().count() != length))?;
    (1..=((length + 1) / 3).min(TYPOS_MAX))
        .contains(&distance)
        .then_some(name)
}

/// A line for each row, in aligned columns. A column without a header is left out.
pub(super) fn table<const N: usize>(header: [&str; N], rows: &[[String; N]]) -> Vec<String> {
    let header = header.map(str::to_owned);
    let all = || std::iter::once(&header).chain(rows);
    let width = |column: usize| all().map(|row| row[column].chars().count()).max();
    let columns = (0..N).filter(|column| !header[*column].is_empty());
    let columns: Vec<_> = columns.map(|it| (it, width(it).unwrap_or(0))).collect();
    let line = |row: &[String; N]| {
        let cells = columns.iter().map(|&(at, width)| {
            // `format!` cannot pad beyond 65,535 characters.
            let padding = width - row[at].chars().count() + 2;
            row[at].clone() + &" ".repeat(padding)
        });
        cells.collect::<String>().trim_end().to_owned() + "\n"
    };
    all().map(line).collect()
}
