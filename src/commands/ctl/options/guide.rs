//! Helps people find a command: examples at the top of its help, and suggestions for a wrong name.

use clap::Command;
use std::ffi::OsString;

/// Example command lines, one per line. A command group shows the first few examples of its subcommands.
const EXAMPLES: &str = include_str!("examples.txt");
const EXAMPLES_MAX: usize = 3;

/// The commands that are missing from the client's clap definition, because they have their own parsers.
pub(crate) const SEPARATE: [&str; 4] = ["archive", "past", "dev", "init"];

/// Words from other tools, and the commands that they can mean. The first one that exists at that level is suggested.
const SYNONYMS: [(&str, &[&str]); 17] = [
    (
        "set write create add new mk",
        &["put", "add", "grant", "save"],
    ),
    (
        "delete del rm remove unset rmdir",
        &["del", "delete", "remove", "revoke"],
    ),
    ("read cat show", &["get", "list", "status"]),
    ("list ls keys dir scan tree", &["ls", "list"]),
    ("undo rollback", &["revert"]),
    ("log changes", &["history"]),
    ("ping cluster-health", &["endpoint health"]),
    ("info leader", &["status"]),
    ("members nodes peers", &["member list"]),
    ("backup dump", &["snapshot save", "save"]),
    ("ttl", &["lease timetolive", "timetolive"]),
    ("renew", &["lease keep-alive", "keep-alive"]),
    ("clear", &["disarm"]),
    ("subscribe tail monitor", &["watch"]),
    ("repl cli console", &["shell"]),
    ("start run server", &["serve"]),
    ("diagnose debug", &["doctor"]),
];

/// The examples of a command such as `quorate lease grant`.
pub(super) fn examples(path: &str) -> Vec<&'static str> {
    let fits = |line: &&str| {
        line.strip_prefix(path)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    EXAMPLES.lines().filter(fits).take(EXAMPLES_MAX).collect()
}

/// Starts the help of `command` and of all its subcommands with their examples.
pub fn with_examples(command: Command, path: &str) -> Command {
    let command = command.mut_subcommands(|below| {
        let path = format!("{path} {}", below.get_name());
        with_examples(below, &path)
    });
    match examples(path).as_slice() {
        [] => command,
        [only] => command.before_help(format!("Example:\n  {only}")),
        several => command.before_help(format!("Examples:\n  {}", several.join("\n  "))),
    }
}

/// How far a possibly incomplete command line gets in a grammar.
pub(crate) struct Position<'c> {
    /// The innermost command that the line names.
    pub(crate) command: &'c Command,
    /// The full names of the subcommands that lead to it.
    pub(crate) path: Vec<&'c str>,
    /// The indexes of the words that are not commands, flags or their values.
    pub(crate) arguments: Vec<usize>,
    /// Whether the line ends with a flag that needs a value.
    pub(crate) expects_value: bool,
}

/// `words` exclude the program name.
pub(crate) fn position<'c>(root: &'c Command, words: &[OsString]) -> Position<'c> {
    let mut at = Position {
        command: root,
        path: Vec::new(),
        arguments: Vec::new(),
        expects_value: false,
    };
    for (index, word) in words.iter().enumerate() {
        let word = word.to_string_lossy();
        if std::mem::take(&mut at.expects_value) {
            continue;
        }
        if word.starts_with('-') {
            at.expects_value = needs_value(at.command, &word)
                .or_else(|| needs_value(root, &word))
                // Assume that an unknown flag has a value, so that `--data-dir data` doesn't name a command.
                .unwrap_or_else(|| word.starts_with("--") && word != "--" && !word.contains('='));
        } else if at.arguments.is_empty()
            && let [below] = starting_with(at.command, &word)[..]
        {
            at.command = below;
            at.path.push(below.get_name());
        } else {
            at.arguments.push(index);
        }
    }
    at
}

fn needs_value(command: &Command, word: &str) -> Option<bool> {
    command.get_arguments().find_map(|flag| {
        let is_long = flag
            .get_long()
            .is_some_and(|long| word == format!("--{long}"));
        let is_short = flag
            .get_short()
            .is_some_and(|short| word == format!("-{short}"));
        (is_long || is_short)
            .then(|| flag.get_action().takes_values() && !flag.is_require_equals_set())
    })
}

fn starting_with<'c>(command: &'c Command, typed: &str) -> Vec<&'c Command> {
    let fits = |it: &&Command| !typed.is_empty() && it.get_name().starts_with(typed);
    command.get_subcommands().filter(fits).collect()
}

/// The commands that the user may have meant by the unknown command `typed`, each with its group.
pub(super) fn suggestions(root: &Command, at: &Position<'_>, typed: &str) -> Vec<String> {
    let mut known = Vec::new();
    for command in at.command.get_subcommands() {
        let name = command.get_name();
        known.push(name.to_owned());
        let below = command.get_subcommands().filter(|_| name != "help");
        known.extend(below.map(|it| format!("{name} {}", it.get_name())));
    }
    if at.command.get_name() == "quorate" {
        known.extend(SEPARATE.map(str::to_owned));
    }
    let known = Vec::from_iter(known.iter().map(String::as_str));
    // A command with its own parser has a root name such as `quorate archive`, which includes the group.
    let group = Vec::from_iter(root.get_name().split(' ').skip(1));
    let with_group = |name| [&group[..], &at.path, &[name]].concat().join(" ");
    closest(&known, &typed.to_lowercase())
        .into_iter()
        .map(with_group)
        .collect()
}

fn closest<'k>(known: &[&'k str], typed: &str) -> Vec<&'k str> {
    let synonyms = SYNONYMS
        .iter()
        .filter(|(words, _)| words.split(' ').any(|it| it == typed));
    if let Some(meant) = synonyms.flat_map(|it| it.1).find(|it| known.contains(*it)) {
        return vec![*meant];
    }
    // Every command that starts with `typed` counts as an exact match. Any other command matches if at most half of its
    // letters differ.
    let rank = |path: &str| {
        let (is_nested, name) = path
            .split_once(' ')
            .map_or((false, path), |it| (true, it.1));
        let is_abbreviation = !is_nested && !typed.is_empty() && name.starts_with(typed);
        let distance = if is_abbreviation {
            0
        } else {
            strsim::osa_distance(typed, name)
        };
        (distance * 2 <= name.len()).then_some((distance, is_nested))
    };
    let best = known.iter().copied().filter_map(rank).min();
    known
        .iter()
        .copied()
        .filter(|it| best.is_some() && rank(it) == best)
        .collect()
}
