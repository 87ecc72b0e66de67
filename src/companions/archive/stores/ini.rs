//! Parses the format of `~/.aws/config` and `~/.aws/credentials`.

use quorate_base::config::inside_quotes;
use std::collections::BTreeMap;

/// A section's settings by their lowercase names. A nested setting is named like `s3.addressing_style`. The value is
/// `None` if the line has no `=`.
pub(super) type Section = BTreeMap<String, Option<String>>;

fn unquoted(text: &str) -> &str {
    inside_quotes(text).unwrap_or(text).trim()
}

/// Returns the sections by name. `[profile  "a b"]` is named `profile a b`.
pub(super) fn parse(text: &str) -> BTreeMap<String, Section> {
    let mut sections = BTreeMap::<String, Section>::new();
    // The current section, and the last setting without a value, with its indentation.
    let (mut section, mut parent) = (String::new(), None::<(String, usize)>);
    for line in text.split(['\n', '\r']) {
        // Concatenated files can have a byte order mark at the start of any line.
        let line = line.trim_start_matches('\u{feff}');
        let indentation = line.chars().take_while(|it| it.is_whitespace()).count();
        let line = line.trim();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(header) = line.strip_prefix('[') {
            let header = header.split(']').next().unwrap_or_default().trim();
            section = match header.split_once(char::is_whitespace) {
                Some((kind, name)) => format!("{kind} {}", unquoted(name.trim())),
                None => header.to_owned(),
            };
            sections.entry(section.clone()).or_default();
            parent = None;
            continue;
        }
        let end = line.find(|it: char| it.is_whitespace() || "=:".contains(it));
        let (name, rest) = line.split_at(end.unwrap_or(line.len()));
        let value = rest
            .trim_start()
            .strip_prefix(['=', ':'])
            .map(without_comment);
        let mut name = name.to_lowercase();
        parent = parent.filter(|it| indentation > it.1);
        match &parent {
            Some((parent, _)) => name = format!("{parent}.{name}"),
            None if value == Some("") => parent = Some((name.clone(), indentation)),
            None => {}
        }
        if value != Some("") {
            let settings = sections.entry(section.clone()).or_default();
            settings.insert(name, value.map(str::to_owned));
        }
    }
    sections
}

/// Removes quotes and a trailing comment. A comment follows a space, because a secret can contain `#` and `;`.
fn without_comment(value: &str) -> &str {
    let value = value.trim();
    for quote in ['"', '\''] {
        if let Some((inside, rest)) = value
            .strip_prefix(quote)
            .and_then(|it| it.split_once(quote))
            && (rest.is_empty() || rest.trim_start().starts_with(['#', ';']))
        {
            return inside;
        }
    }
    let is_comment = |&at: &usize| match at {
        0 => value[1..].chars().next().is_none_or(char::is_whitespace),
        _ => value[..at].ends_with(char::is_whitespace),
    };
    let comment = value
        .match_indices(['#', ';'])
        .map(|it| it.0)
        .find(is_comment);
    value[..comment.unwrap_or(value.len())].trim_end()
}
