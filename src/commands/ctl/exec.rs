//! Runs the child command of `watch`, `lock` or `elect`, and reports its failure in Go's wording.

use super::go;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use tokio::process::Child;

/// The failure of a child command.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) text: String,
    /// The command's exit code, or 255 if a signal killed it, or 1 if it could not start.
    pub(super) code: u8,
}

impl Ended {
    /// A failure that isn't the command's own.
    pub(super) fn error(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            code: 1,
        }
    }
}

/// Runs a non-empty command to completion, with `variables` added to its environment.
pub(super) async fn run(
    command: &[OsString],
    variables: &[(&str, OsString)],
    input: Stdio,
) -> Result<(), Ended> {
    wait(&mut start(command, variables, input)?).await
}

pub(super) fn start(
    command: &[OsString],
    variables: &[(&str, OsString)],
    input: Stdio,
) -> Result<Child, Ended> {
    let mut prepared = tokio::process::Command::from(prepare(command));
    let child = prepared
        .envs(variables.iter().cloned())
        .stdin(input)
        .spawn();
    child.map_err(|error| Ended::error(not_started(command, &error)))
}

/// As in etcdctl, the command inherits stdout and stderr, and has no stdin.
pub(super) fn prepare(command: &[OsString]) -> Command {
    let mut prepared = Command::new(command.first().cloned().unwrap_or_default());
    prepared.args(command.iter().skip(1)).stdin(Stdio::null());
    prepared
}

pub(super) async fn wait(child: &mut Child) -> Result<(), Ended> {
    let failed = |error| Ended::error(format!("wait: {}", go::system_error(&error)));
    outcome(child.wait().await.map_err(failed)?)
}

pub(super) fn outcome(status: ExitStatus) -> Result<(), Ended> {
    match status.success() {
        true => Ok(()),
        false => Err(ended(status)),
    }
}

/// The command as Go's `%q` shows a list.
pub(super) fn quoted(command: &[OsString]) -> String {
    let words = command.iter().map(|word| go::quote(word.as_bytes()));
    format!("[{}]", words.collect::<Vec<_>>().join(" "))
}

pub(super) fn not_started(command: &[OsString], error: &io::Error) -> String {
    let program = command.first().cloned().unwrap_or_default();
    let is_path = program.as_bytes().contains(&b'/');
    let is_unknown = matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::PermissionDenied
    );
    if is_unknown && !is_path {
        let name = go::quote(program.as_bytes());
        return format!("exec: {name}: executable file not found in $PATH");
    }
    let name = program.to_string_lossy();
    format!("fork/exec {name}: {}", go::system_error(error))
}

fn ended(status: ExitStatus) -> Ended {
    if let Some(code) = status.code() {
        return Ended {
            text: format!("exit status {code}"),
            code: u8::try_from(code).unwrap_or(1),
        };
    }
    let signal = status.signal().unwrap_or_default();
    let dumped = if status.core_dumped() {
        " (core dumped)"
    } else {
        ""
    };
    Ended {
        text: format!("signal: {}{dumped}", signal_name(signal)),
        code: 255,
    }
}

fn signal_name(signal: i32) -> String {
    let name = match signal {
        1 => "hangup",
        2 => "interrupt",
        3 => "quit",
        4 => "illegal instruction",
        5 => "trace/breakpoint trap",
        6 => "aborted",
        7 => "bus error",
        8 => "floating point exception",
        9 => "killed",
        10 => "user defined signal 1",
        11 => "segmentation fault",
        12 => "user defined signal 2",
        13 => "broken pipe",
        14 => "alarm clock",
        15 => "terminated",
        _ => return format!("signal {signal}"),
    };
    name.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn end_of(words: &[&str]) -> Result<(), (String, u8)> {
        let words: Vec<OsString> = words.iter().map(OsString::from).collect();
        let variables = [("QUORATE_TEST", OsString::from("7"))];
        let ended = run(&words, &variables, Stdio::null()).await;
        ended.map_err(|ended| (ended.text, ended.code))
    }

    #[tokio::test]
    async fn exit_status_is_reported_in_go_wording() {
        assert_eq!(end_of(&["true"]).await, Ok(()));
        for (words, text, code) in [
            (&["sh", "-c", "exit $QUORATE_TEST"][..], "exit status 7", 7),
            (&["sh", "-c", "kill -9 $$"], "signal: killed", 255),
            (
                &["no-such-program"],
                "exec: \"no-such-program\": executable file not found in $PATH",
                1,
            ),
            (
                &["/no/such/program"],
                "fork/exec /no/such/program: no such file or directory",
                1,
            ),
        ] {
            assert_eq!(
                end_of(words).await,
                Err((text.to_owned(), code)),
                "{words:?}"
            );
        }
    }
}
