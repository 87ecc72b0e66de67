//! Low-level terminal I/O: reads unbuffered keys, and prints scrolling lines above one status line.
//!
//! Ctrl-C and Ctrl-Z still raise their signals. Nothing here blocks on input, and stdin's flags are left alone because
//! the shell shares them.

use rustix::io::{ioctl_fionread, read};
use rustix::process::getpgrp;
use rustix::stdio::{stdin, stdout};
use rustix::termios::{
    InputModes, LocalModes, OptionalActions, Termios, isatty, tcgetattr, tcgetpgrp, tcgetwinsize,
    tcsetattr,
};
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};

const ERASE_LINE: &str = "\r\x1b[K";
const REVERSE: &str = "\x1b[7m";
const NORMAL: &str = "\x1b[m";
const ESCAPE: u8 = 0x1b;
/// For terminals that don't report their size.
const COLUMNS_DEFAULT: usize = 80;

/// Whether the cursor is on a status line. Global, because messages to stderr must erase it too.
static HAS_STATUS: AtomicBool = AtomicBool::new(false);

/// A terminal in single-key mode. Dropping it restores the previous mode.
pub(super) struct Terminal {
    original: Termios,
}

impl Terminal {
    /// Whether stdin and stdout are a terminal that can redraw a line.
    pub(super) fn exists() -> bool {
        let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        isatty(stdin()) && isatty(stdout()) && !is_dumb
    }

    /// A background job must not touch the terminal: the kernel would stop it.
    pub(super) fn is_foreground() -> bool {
        tcgetpgrp(stdin()).is_ok_and(|group| group == getpgrp())
    }

    /// Switches to single-key mode. Returns `None` in the background.
    pub(super) fn take() -> Option<Self> {
        if !Self::is_foreground() {
            return None;
        }
        let original = tcgetattr(stdin()).ok()?;
        let mut modes = original.clone();
        modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        // Disable flow control. Ctrl-S would block our output, and that would also stall the proxies between the
        // members.
        modes.input_modes -= InputModes::IXON;
        tcsetattr(stdin(), OptionalActions::Now, &modes).ok()?;
        Some(Self { original })
    }

    /// The keys pressed since the last call, without escape sequences such as arrow keys.
    pub(super) fn keys(&self) -> Vec<u8> {
        let mut keys = [0; 1024];
        let count = match ioctl_fionread(stdin()) {
            Ok(1..) => read(stdin(), &mut keys).unwrap_or(0),
            _ => 0,
        };
        let keys = keys.into_iter().take(count);
        keys.take_while(|key| *key != ESCAPE).collect()
    }

    /// Prints `lines`, with `status` below them in place of the previous status. `status` must be ASCII.
    pub(super) fn draw(&self, lines: &[String], status: &str) {
        let columns = match tcgetwinsize(stdout()).map(|size| size.ws_col) {
            Ok(columns @ 1..) => usize::from(columns),
            _ => COLUMNS_DEFAULT,
        };
        // Some terminals wrap as soon as the last column is written.
        let width = columns - 1;
        let lines: String = lines.iter().flat_map(|line| [line, "\n"]).collect();
        print(&format!(
            "{ERASE_LINE}{lines}{REVERSE}{status:.width$}{NORMAL}"
        ));
        HAS_STATUS.store(true, Ordering::Relaxed);
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // If we aren't in the foreground, the shell has taken the terminal back and set its own mode, or the terminal
        // is gone.
        if Self::is_foreground() {
            erase_status();
            tcsetattr(stdin(), OptionalActions::Now, &self.original).unwrap_or_default();
        }
        HAS_STATUS.store(false, Ordering::Relaxed);
    }
}

/// Erases the status line so that other output can be printed. The next [`Terminal::draw`] puts it back.
fn erase_status() {
    if HAS_STATUS.swap(false, Ordering::Relaxed) {
        print(ERASE_LINE);
    }
}

/// Writes a line to stderr, because stdout belongs to the command.
pub(super) fn say(text: &str) {
    erase_status();
    let line = format!("quorate dev: {text}\n");
    std::io::stderr()
        .write_all(line.as_bytes())
        .unwrap_or_default();
}

pub(super) fn print(text: &str) {
    let mut stdout = std::io::stdout();
    // The status line has no newline, so it needs a flush. A closed pipe is not an error.
    let written = stdout.write_all(text.as_bytes());
    written.and_then(|()| stdout.flush()).unwrap_or_default();
}

/// Formats a number with thousands separators.
pub(super) fn grouped(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}
