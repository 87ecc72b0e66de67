//! Reads passwords from the terminal, or from a script through stdin.

use super::input;
use crate::outcome::{Failure, write_out};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::io::BufRead;

/// Prints a prompt and reads one line without echo.
pub(crate) fn ask(prompt: &str) -> Result<String, Failure> {
    write_out(prompt.as_bytes())?;
    let line = {
        let _hidden = EchoDisabled::begin();
        read_line()?
    };
    // The user's newline was not echoed either.
    write_out(b"\n")?;
    Ok(line)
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
    let line = read_line()?;
    Ok(line
        .split_whitespace()
        .next()
        .unwrap_or_default()
        .to_owned())
}

fn read_line() -> Result<String, Failure> {
    let mut line = Vec::new();
    let read = input::unbuffered().read_until(b'\n', &mut line);
    read.map_err(|error| Failure::error(format!("cannot read the answer: {error}")))?;
    line.pop_if(|last| *last == b'\n');
    if line.last() == Some(&b'\r') {
        line.pop();
    }
    String::from_utf8(line).map_err(|_| Failure::bad_arguments("the password must be valid UTF-8"))
}

/// Disables the terminal's echo until it is dropped.
struct EchoDisabled(Termios);

impl EchoDisabled {
    /// Returns `None` if stdin is not a terminal.
    fn begin() -> Option<Self> {
        let shown = tcgetattr(rustix::stdio::stdin()).ok()?;
        let mut hidden = shown.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        tcsetattr(rustix::stdio::stdin(), OptionalActions::Now, &hidden).ok()?;
        Some(Self(shown))
    }
}

impl Drop for EchoDisabled {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        tcsetattr(rustix::stdio::stdin(), OptionalActions::Now, &self.0).unwrap_or_default();
    }
}
