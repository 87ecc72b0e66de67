//! How a command ends: what it prints, and its exit code.

use super::{go, terminal};
use quorate_client::ClientError;
use std::io::{ErrorKind, Write};
use std::process::ExitCode;

/// Why a command failed, with etcdctl's exit codes.
#[derive(Debug)]
pub struct Failure {
    pub text: String,
    pub code: u8,
    /// The endpoint that returned the error, if any.
    pub(super) endpoint: Option<String>,
}

impl Failure {
    pub(super) fn new(text: impl Into<String>, code: u8) -> Self {
        Self {
            text: text.into(),
            code,
            endpoint: None,
        }
    }

    /// The general case: a member returned an error, or none responded.
    pub fn error(text: impl Into<String>) -> Self {
        Self::new(text, 1)
    }

    /// A failure with exit code 2, which etcdctl uses for the commands that it runs without a deadline.
    pub(super) fn bad_connection(text: impl Into<String>) -> Self {
        Self::new(text, 2)
    }

    pub(super) fn interrupted(text: impl Into<String>) -> Self {
        Self::new(text, 5)
    }

    /// The command did only a part of its job.
    pub(super) fn partial(text: impl Into<String>) -> Self {
        Self::new(text, 6)
    }

    /// A failure without a message, for a command that has already reported the problem or cannot report it.
    pub(super) fn silent() -> Self {
        Self::error("")
    }

    pub(super) fn invalid_input(text: impl Into<String>) -> Self {
        Self::new(text, 3)
    }

    pub(super) fn bad_feature(text: impl Into<String>) -> Self {
        Self::new(text, 4)
    }

    pub fn bad_arguments(text: impl Into<String>) -> Self {
        Self::new(text, 128)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self {
            endpoint: error.endpoint().map(str::to_owned),
            ..Self::error(error.to_string())
        }
    }
}

/// A command's output. A command can have output and still fail.
#[derive(Default)]
pub struct Done {
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: String,
    pub(super) failure: Option<Failure>,
}

impl Done {
    pub(super) fn text(text: impl Into<Vec<u8>>) -> Self {
        Self {
            stdout: text.into(),
            ..Self::default()
        }
    }

    pub fn failed(failure: Failure) -> Self {
        Self {
            failure: Some(failure),
            ..Self::default()
        }
    }

    /// Prints the output, then the failure.
    pub fn finish(self) -> ExitCode {
        // A reader that has closed the pipe, such as `head`, doesn't make the command fail.
        // Other write errors are reported, but as in etcdctl they don't change the exit code.
        if let Err(unwritten) = write_out(&self.stdout)
            && !unwritten.text.is_empty()
        {
            complain(&format!("Error: {}", unwritten.text));
        }
        write_err(&self.stderr);
        let Some(failure) = self.failure else {
            return ExitCode::SUCCESS;
        };
        if !failure.text.is_empty() {
            complain(&format!("Error: {}", failure.text));
        }
        ExitCode::from(failure.code)
    }
}

/// Writes to stdout and flushes. Fails if the reader has closed the pipe, which ends commands that would print forever.
/// On a terminal, control characters are escaped.
pub fn write_out(bytes: &[u8]) -> Result<(), Failure> {
    match terminal::is_stdout() {
        true => write_unescaped(terminal::escaped(bytes).as_bytes()),
        false => write_unescaped(bytes),
    }
}

/// [`write_out`] for text that is meant to control the terminal.
pub(super) fn write_unescaped(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = std::io::stdout();
    stdout
        .write_all(bytes)
        .and_then(|()| stdout.flush())
        .map_err(|error| match error.kind() {
            ErrorKind::BrokenPipe => Failure::silent(),
            _ => Failure::error(format!(
                "cannot write the output: {}",
                go::system_error(&error)
            )),
        })
}

/// Writes to stderr. If that fails, there is nowhere to report it.
pub(super) fn write_err(text: &str) {
    let escaped = terminal::is_stderr().then(|| terminal::escaped(text.as_bytes()));
    let text = escaped.as_deref().unwrap_or(text);
    let written = std::io::stderr().write_all(text.as_bytes());
    written.unwrap_or_default();
}

/// Writes a line to stderr.
pub fn complain(text: &str) {
    write_err(&format!("{text}\n"));
}
