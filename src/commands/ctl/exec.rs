//! Runs the child command of `watch`, `lock` or `elect`, and reports its failure in Go's wording.

use super::go;
use quorate_base::env::process::{
    adopt_orphans, children, descendants, send_signal, with_variable,
};
use rustix::process::Signal;
use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

/// Only a parent is notified of an exit, so a command's descendants must be polled.
const POLL: Duration = Duration::from_millis(20);
/// A process can outlast SIGKILL if it belongs to another user, or waits for a disk.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// The failure of a child command.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) text: String,
    /// The command's exit code, or 255 if a signal killed it, or 1 if it could not start.
    pub(super) code: u8,
}

/// Runs a non-empty command to completion, with `variables` added to its environment. As in etcdctl, it inherits stdout
/// and stderr.
pub(super) async fn run(
    command: &[OsString],
    variables: &[(&str, OsString)],
    input: Stdio,
) -> Result<(), Ended> {
    Running::start_with(command, variables, input)?.wait().await
}

/// A command that was started as for [`run`].
pub(super) struct Running {
    child: Child,
    /// The first variable that was added to the command's environment, as `NAME=value`. The processes that the command
    /// starts inherit it, so it identifies them.
    mark: Option<Vec<u8>>,
}

impl Running {
    pub(super) fn start(
        command: &[OsString],
        variables: &[(&str, OsString)],
    ) -> Result<Self, Ended> {
        Self::start_with(command, variables, Stdio::null())
    }

    fn start_with(
        command: &[OsString],
        variables: &[(&str, OsString)],
        input: Stdio,
    ) -> Result<Self, Ended> {
        let (program, arguments) = match command {
            [program, arguments @ ..] => (program.as_os_str(), arguments),
            [] => (OsStr::new(""), command),
        };
        let child = Command::new(program)
            .args(arguments)
            .envs(variables.iter().map(|(name, value)| (name, value)))
            .stdin(input)
            .spawn();
        let mark = variables.first();
        let mark = mark.map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes()].concat());
        child
            .map(|child| Self { child, mark })
            .map_err(|error| Ended {
                text: not_started(program, &error),
                code: 1,
            })
    }

    /// Cancel safe.
    pub(super) async fn wait(&mut self) -> Result<(), Ended> {
        match self.child.wait().await {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(ended(status)),
            Err(error) => Err(Ended {
                text: format!("wait: {}", go::system_error(&error)),
                code: 1,
            }),
        }
    }

    /// Sends SIGTERM to the command and to the processes that it has started, and SIGKILL to those that remain after
    /// `grace`. Each process is signaled separately, because a shell forwards neither signal. A separate process group
    /// isn't an option, because the command would lose the terminal.
    pub(super) async fn stop(mut self, grace: Duration) {
        let command = self.child.id();
        // Spare our other children. They were inherited from a shell that replaced itself with this program.
        let mut others = children().unwrap_or_default();
        others.retain(|&child| Some(child) != command);
        // Adopt orphans, so that a process whose parent exits is still found among our descendants.
        adopt_orphans().unwrap_or_default();
        let mut running = || {
            // Without `/proc`, only the command itself is known.
            let own = command.filter(|_| matches!(self.child.try_wait(), Ok(None)));
            let mut all = descendants(&others).unwrap_or_default();
            // Find the processes that were orphaned before this call, by the mark in their environment.
            let marked = self.mark.as_deref().and_then(|it| with_variable(it).ok());
            let orphans =
                Vec::from_iter(marked.into_iter().flatten().filter(|it| !all.contains(it)));
            all.extend(orphans);
            all.retain(|&it| Some(it) != command);
            Vec::from_iter(own.into_iter().chain(all))
        };
        for (signal, limit) in [(Signal::TERM, grace), (Signal::KILL, KILL_TIMEOUT)] {
            let deadline = Instant::now() + limit;
            let mut left = running();
            // Send SIGTERM only once, because its handler may start cleanup processes, which must be allowed to run.
            let mut is_due = true;
            while !left.is_empty() && Instant::now() < deadline {
                for process in left.into_iter().filter(|_| is_due) {
                    send_signal(process, signal);
                }
                is_due = signal == Signal::KILL;
                sleep(POLL).await;
                left = running();
            }
        }
    }
}

/// The command as Go's `%q` shows a list.
pub(super) fn quoted(command: &[OsString]) -> String {
    let words = command.iter().map(|word| go::quote(word.as_bytes()));
    format!("[{}]", words.collect::<Vec<_>>().join(" "))
}

fn not_started(program: &OsStr, error: &std::io::Error) -> String {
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
