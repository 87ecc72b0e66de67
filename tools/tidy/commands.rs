//! Checks that any printed command that contains a value is built by `src/base/shell.rs`, which quotes the value and
//! adds the endpoints.

use crate::source::{code, production};

/// Exceptions: message prefixes that only look like commands, and commands that contact no cluster and contain no text
/// from users.
const HARMLESS: [&str; 4] = [
    "dev: ",
    "init: ",
    "serve {flag}",
    "snapshot restore URL --line",
];

/// Whether a line of code contains a `quorate` command with a format placeholder in it.
fn formats_a_command(line: &str) -> bool {
    let starts = [
        "format!(\"quorate ",
        "`quorate ",
        "$ quorate ",
        ": quorate ",
    ];
    let rests = starts.iter().flat_map(|start| line.split(start).skip(1));
    let mut commands = rests.filter_map(|rest| rest.split(['`', '"']).next());
    let has_value = |it: &str| it.contains(" {") || it.contains("={");
    commands.any(|it| has_value(it) && !HARMLESS.iter().any(|start| it.starts_with(start)))
}

#[test]
fn printed_commands_are_built_by_one_function() {
    assert!(formats_a_command("run `quorate member remove {id}`"));
    for path in production() {
        for (number, line) in code(&path) {
            let place = path.display();
            assert!(
                !formats_a_command(&line),
                "{place}:{number}: use shell::command"
            );
        }
    }
}
