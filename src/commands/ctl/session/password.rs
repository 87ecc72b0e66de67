//! Reads passwords from the terminal, or from a script through stdin.

use super::input;
use crate::outcome::{Failure, write_out};
use crate::terminal;
use quorate_base::env::process;
use rustix::stdio::stdin;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::io::{BufRead, BufReader, IsTerminal};
use std::os::fd::{AsFd, BorrowedFd};

/// Prints a prompt and reads one line without echo. If stdin has nothing left, as in `put KEY < FILE`, the line comes from
/// the user's terminal.
pub(crate) fn ask(prompt: &str) -> Result<String, Failure> {
    let line = {
        let _hidden = EchoDisabled::begin(stdin());
        write_out(prompt.as_bytes())?;
        read_raw_line(input::unbuffered())?
    };
    let can_ask_terminal = line.is_empty() && !stdin().is_terminal() && terminal::is_stderr();
    let line = match can_ask_terminal.then(process::terminal) {
        Some(Ok(terminal)) => {
            let _hidden = EchoDisabled::begin(terminal.as_fd());
            read_raw_line(BufReader::new(&terminal))?
        }
        _ => line,
    };
    // The user's newline was not echoed either.
    write_out(b"\n")?;
    text_of(line)
}

/// Prompts for a new password and its confirmation.
pub(crate) fn ask_twice(name: &str) -> Result<String, Failure> {
    let password = ask(&format!("Password of {name}: "))?;
    if password.is_empty() {
        return Err(Failure::bad_arguments("empty password"));
    }
    match ask(&format!("Type password of {name} again for confirmation: "))? == password {
        true => Ok(password),
        false => Err(Failure::bad_arguments("given passwords are different")),
    }
}

/// The first word of the next line.
pub(crate) fn read_word() -> Result<String, Failure> {
    let line = text_of(read_raw_line(input::unbuffered())?)?;
    Ok(line
        .split_whitespace()
        .next()
        .unwrap_or_default()
        .to_owned())
}

/// The next line with its ending. It is empty at the end of the input.
fn read_raw_line(mut input: impl BufRead) -> Result<Vec<u8>, Failure> {
    let mut line = Vec::new();
    let read = input.read_until(b'\n', &mut line);
    read.map_err(|error| Failure::error(format!("cannot read the answer: {error}")))?;
    Ok(line)
}

fn text_of(mut line: Vec<u8>) -> Result<String, Failure> {
    line.pop_if(|last| *last == b'\n');
    if line.last() == Some(&b'\r') {
        line.pop();
    }
    String::from_utf8(line).map_err(|_| Failure::bad_arguments("the password must be valid UTF-8"))
}

/// Disables the terminal's echo until it is dropped.
struct EchoDisabled<'t>(BorrowedFd<'t>, Termios);

impl<'t> EchoDisabled<'t> {
    /// Returns `None` if the file is not a terminal.
    fn begin(file: BorrowedFd<'t>) -> Option<Self> {
        let shown = tcgetattr(file).ok()?;
        let mut hidden = shown.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        tcsetattr(file, OptionalActions::Now, &hidden).ok()?;
        Some(Self(file, shown))
    }
}

impl Drop for EchoDisabled<'_> {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        tcsetattr(self.0, OptionalActions::Now, &self.1).unwrap_or_default();
    }
}
