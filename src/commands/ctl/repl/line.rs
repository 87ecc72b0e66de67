//! Parses one line of the shell.

use crate::options::{self, Command, Global, Options, SnapshotCommand, guide};
use crate::outcome::{Done, Failure};
use crate::{go, terminal, usage};
use clap::CommandFactory;
use clap::parser::ValueSource;
use std::ffi::OsString;

/// The global flags that can differ from line to line. The others set up the connection.
pub(super) const OUTPUT_FLAGS: [&str; 3] = ["write-out", "hex", "hex-keys"];
/// These commands need a process of their own, mostly because they handle its signals.
const OUTSIDE: [&str; 9] = [
    "lock",
    "elect",
    "adopt",
    "make-mirror",
    "check",
    "shell",
    "completion",
    "serve",
    "data",
];

pub(super) enum Line {
    Run(Box<Options>),
    /// Help, an error, or nothing for an empty line.
    Answered(Done),
    Exit,
}

impl Line {
    /// What the history file keeps of the line. It never keeps a value, or an invalid line, which could be a mistyped
    /// `user add` or a pasted password.
    pub(super) fn for_history(&self, text: &str) -> Option<String> {
        let Self::Run(options) = self else {
            return None;
        };
        let lowercase = text.to_lowercase();
        let is_secret = ["passw", "secret", "token"]
            .iter()
            .any(|it| lowercase.contains(it));
        match &options.command {
            _ if is_secret || text.starts_with(' ') => None,
            Command::User { .. } | Command::Auth { .. } => None,
            Command::Put(put) => {
                let key = put.arguments.first()?.as_encoded_bytes();
                Some(format!("put {} ", terminal::word(key)))
            }
            _ => Some(text.to_owned()),
        }
    }
}

/// The subcommands of `group` that the shell offers.
pub(super) fn commands(group: &clap::Command) -> impl Iterator<Item = &clap::Command> {
    let all = group.get_subcommands();
    all.filter(|it| !it.is_hide_set() && !OUTSIDE.contains(&it.get_name()))
}

/// `global` are the flags that the shell was started with.
pub(super) fn parse(text: &str, global: &Global) -> Line {
    try_parse(text, global).unwrap_or_else(|failure| Line::Answered(Done::failed(failure)))
}

fn try_parse(text: &str, global: &Global) -> Result<Line, Failure> {
    if text.trim_start().starts_with('#') {
        return Ok(Line::Answered(Done::default()));
    }
    let mut words = go::unambiguous_words(text.trim()).ok_or_else(|| {
        Failure::invalid_input(
            "unclosed quote, invalid escape, partly quoted word, or unquoted carriage return or Unicode space",
        )
    })?;
    // People paste whole commands from examples and hints. So remove the leading `quorate`, and also the connection
    // flags if they are this shell's own, which is what hints print.
    if words.first().is_some_and(|it| it == "quorate") {
        words.remove(0);
        let target = global.target(&global.endpoints);
        let own = target.words();
        let is_own =
            |part: &[OsString]| part.iter().zip(own).all(|(word, own)| word == own.as_str());
        if let Some(at) = words.windows(own.len()).position(is_own) {
            words.drain(at..at + own.len());
        }
    }
    let words = words.as_slice();
    match words {
        [] => return Ok(Line::Answered(Done::default())),
        [only] if only == "exit" || only == "quit" => return Ok(Line::Exit),
        [only] if only == "help" || only == "?" => return Ok(Line::Answered(Done::text(help()))),
        [first, ..] if guide::SEPARATE.iter().any(|it| first == it) => return Err(outside()),
        _ => {}
    }
    let defaults = [
        "quorate".to_owned(),
        format!("--write-out={}", global.write_out),
        format!("--hex={}", global.hex),
    ];
    let all = [&defaults.map(OsString::from), words].concat();
    let (mut options, matches) = match options::parse_with_matches::<Options>(&all) {
        Ok(parsed) => parsed,
        Err(error) => return Ok(Line::Answered(usage::outcome(&error))),
    };
    for flag in Options::command().get_arguments() {
        let is_given =
            matches.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine);
        if let Some(name) = flag
            .get_long()
            .filter(|it| is_given && !OUTPUT_FLAGS.contains(it))
        {
            return Err(Failure::bad_arguments(format!(
                "--{name} can only be set when you start the shell"
            )));
        }
    }
    match &options.command {
        _ if matches
            .subcommand_name()
            .is_some_and(|it| OUTSIDE.contains(&it)) =>
        {
            return Err(outside());
        }
        Command::Watch(watch) if watch.interactive => return Err(outside()),
        Command::Snapshot { command } if !matches!(command, SnapshotCommand::Save { .. }) => {
            return Err(outside());
        }
        _ => {}
    }
    options.command.check_surplus(true)?;
    if options.hex_keys {
        options
            .command
            .decode_hex_keys()
            .map_err(Failure::bad_arguments)?;
    }
    Ok(Line::Run(Box::new(options)))
}

fn outside() -> Failure {
    Failure::bad_arguments("this command only works outside the shell")
}

fn help() -> String {
    let mut text = String::new();
    for command in commands(&Options::command()) {
        let about = command.get_about().cloned().unwrap_or_default();
        text += &format!("  {:<13}{about}\n", command.get_name());
    }
    text + "  exit         Leaves the shell\n\n`help COMMAND` shows examples and options. Ctrl-C stops a running command.\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Line {
        let started: Options = options::parse(["quorate", "shell", "-w", "json"]).unwrap();
        parse(text, &started.global)
    }

    #[test]
    fn lines_that_could_contain_a_password_are_not_saved() {
        for text in [
            "user add a:pw",
            "u a a:pw",
            "-w json user add a:pw",
            "usr add a:pw",
            "get k --user a:pw",
            "get k --usr=a:pw",
            "put db/Password pw",
            " put k pw",
            "# pw",
            "pw",
        ] {
            assert_eq!(parsed(text).for_history(text), None);
        }
    }

    #[test]
    fn values_are_not_saved() {
        for (text, saved) in [
            ("get user", "get user"),
            ("put db postgres://u:pw@h --ttl 1h", "put db "),
            ("quorate -w json pu -- 'a b' -pw", "put \"a b\" "),
        ] {
            assert_eq!(parsed(text).for_history(text).unwrap(), saved);
        }
    }

    #[test]
    fn a_suggested_command_runs_only_in_the_shell_of_its_cluster() {
        assert!(matches!(
            parsed("quorate doctor --endpoints 127.0.0.1:2379"),
            Line::Run(_)
        ));
        assert!(matches!(
            parsed("quorate doctor --endpoints other:1"),
            Line::Answered(_)
        ));
    }

    #[test]
    fn a_line_can_change_the_format() {
        for (text, format) in [("get k", "json"), ("quorate get k -w fields", "fields")] {
            assert!(matches!(parsed(text), Line::Run(it) if it.global.write_out == format));
        }
    }

    #[test]
    fn no_flag_or_argument_is_ignored() {
        for (text, expected) in [
            ("del k --endpoints other:1", "--endpoints can only"),
            ("member list -d example.com", "--discovery-srv can only"),
            ("put a b c", "unexpected argument \"c\""),
            ("put a 'b", "unclosed quote"),
            ("lo jobs", "outside the shell"),
            ("watch -i", "outside the shell"),
            ("archive list", "outside the shell"),
        ] {
            let Line::Answered(done) = parsed(text) else {
                panic!("{text} was accepted");
            };
            assert!(done.failure.unwrap().text.contains(expected), "{text}");
        }
    }
}
