//! Completes commands, flags, keys and the names of members.

use super::line::{OUTPUT_FLAGS, commands};
use crate::options::{Options, guide};
use crate::session::Session;
use crate::{go, ls, roster, terminal};
use bytes::Bytes;
use clap::CommandFactory;
use rustyline::completion::Pair;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

const KEYS_MAX: usize = 1000;

/// Where the last word starts, and what can replace it.
pub(super) type Completions = (usize, Vec<Pair>);

#[derive(Debug, PartialEq)]
enum Expected {
    OneOf(Vec<String>),
    Key,
    Member,
}

/// `line` ends at the cursor. Errors are not reported, because they would garble the line.
pub(super) async fn complete(session: &Session, line: &str) -> Option<Completions> {
    let (start, before, typed) = split(line)?;
    let client = session.client().await.ok()?;
    let mut found: Vec<Bytes> = match expected(&before, &typed)? {
        Expected::OneOf(words) => words.into_iter().map(Bytes::from).collect(),
        Expected::Key => {
            let children = ls::children(client, &typed, KEYS_MAX).await.ok()?;
            children.into_iter().map(|it| it.key).collect()
        }
        Expected::Member => {
            let members = client.member_list(roster::LOCAL).await.ok()?.members;
            members.into_iter().map(|it| it.name.into()).collect()
        }
    };
    found.retain(|it| !it.is_empty() && it.starts_with(&typed));
    let mut pairs = replacements(&typed, &found);
    if found.len() >= KEYS_MAX {
        // The list is truncated, so add a dummy candidate. Otherwise the editor would insert the candidates' common
        // prefix, which the unlisted keys may not share.
        pairs.push(Pair {
            display: "...".to_owned(),
            replacement: line[start..].to_owned(),
        });
    }
    Some((start, pairs))
}

/// Returns the offset of the last word, the words before it, and the last word itself, which can lack its closing
/// quote.
fn split(line: &str) -> Option<(usize, Vec<OsString>, Bytes)> {
    let mut starts = line.rmatch_indices(' ').map(|(at, _)| at + 1).chain([0]);
    let (start, before) = starts.find_map(|at| Some((at, go::words(&line[..at])?)))?;
    let closed = |quote| go::words(&format!("{}{quote}", &line[start..]));
    let mut last = ["", "\"", "'"]
        .into_iter()
        .find_map(closed)
        .filter(|words| words.len() < 2)?;
    Some((
        start,
        before,
        last.pop().unwrap_or_default().into_vec().into(),
    ))
}

fn expected(before: &[OsString], typed: &[u8]) -> Option<Expected> {
    let root = Options::command();
    let skipped = before
        .iter()
        .take_while(|it| *it == "quorate" || *it == "help")
        .count();
    let at = guide::position(&root, &before[skipped..]);
    if at.expects_value {
        return None;
    }
    if typed.starts_with(b"-") {
        let flags = at
            .command
            .get_arguments()
            .filter(|it| !it.is_hide_set() && !at.path.is_empty());
        let flags = flags.filter_map(clap::Arg::get_long).chain(OUTPUT_FLAGS);
        return Some(Expected::OneOf(flags.map(|it| format!("--{it}")).collect()));
    }
    match (at.path.as_slice(), at.arguments.len()) {
        (_, 0) if at.command.has_subcommands() => {
            let own = ["help", "exit"].into_iter().filter(|_| before.is_empty());
            let names = commands(at.command).map(clap::Command::get_name).chain(own);
            Some(Expected::OneOf(names.map(str::to_owned).collect()))
        }
        // Range ends are not completed. One Tab too many would turn `del KEY` into the deletion of a range.
        (
            ["get" | "put" | "del" | "ls" | "watch" | "history" | "diff" | "revert" | "export"],
            0,
        ) => Some(Expected::Key),
        (["member", "remove" | "update" | "promote" | "demote"] | ["move-leader"], 0)
        | (["member", "swap"], 0 | 1) => Some(Expected::Member),
        _ => None,
    }
}

/// Quotes all candidates or none, so that they keep their common prefix. A folder gets no closing quote or space, so
/// that the user can keep typing.
fn replacements(typed: &[u8], found: &[Bytes]) -> Vec<Pair> {
    let needs_quotes = found.iter().any(|it| terminal::word(it).starts_with('"'));
    let pair = |word: &Bytes| {
        let display = terminal::word(word);
        let mut replacement = if needs_quotes {
            go::quote(word)
        } else {
            display.clone()
        };
        if !ls::is_folder(typed, word) {
            replacement.push(' ');
        } else if needs_quotes {
            replacement.pop();
        }
        Pair {
            display,
            replacement,
        }
    };
    found.iter().map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(line: &str) -> Option<Expected> {
        let (_, before, typed) = split(line)?;
        expected(&before, &typed)
    }

    #[test]
    fn the_position_decides_what_is_completed() {
        for (line, word) in [("", "get"), ("help mem ", "list"), ("put k --t", "--ttl")] {
            assert!(
                matches!(after(line), Some(Expected::OneOf(all)) if all.iter().any(|it| it == word)),
                "{line}"
            );
        }
        for line in ["get ", "g --prefix a", "get --limit 1 é", "ls \"a b"] {
            assert_eq!(after(line), Some(Expected::Key), "{line}");
        }
        assert_eq!(after("member remove "), Some(Expected::Member));
        for line in ["put k ", "del k ", "get --limit ", "nothing "] {
            assert_eq!(after(line), None, "{line}");
        }
    }

    #[test]
    fn odd_keys_are_quoted() {
        assert_eq!(split("ls 'a b"), Some((3, vec!["ls".into()], "a b".into())));
        let pairs = replacements(b"a", &["a b/", "a\x1b", "ab"].map(Bytes::from));
        let texts = Vec::from_iter(pairs.into_iter().map(|it| it.replacement));
        assert_eq!(texts, [r#""a b/"#, r#""a\x1b" "#, r#""ab" "#]);
    }
}
