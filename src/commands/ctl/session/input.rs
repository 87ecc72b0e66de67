//! Standard input, which `quorate shell` shares with the commands that it runs.

use parking_lot::Mutex;
use rustix::stdio::stdin;
use rustix::termios::{
    OptionalActions, QueueSelector, SpecialCodeIndex, Termios, tcflush, tcgetattr, tcsetattr,
};
use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};
use std::sync::atomic::{AtomicBool, Ordering};

static IS_SHELL: AtomicBool = AtomicBool::new(false);
/// What the line editor has taken from the terminal, and no command has read yet.
static PENDING: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

pub(crate) fn enter_shell() {
    IS_SHELL.store(true, Ordering::Relaxed);
}

pub(crate) fn is_shell() -> bool {
    IS_SHELL.load(Ordering::Relaxed)
}

/// Puts `text` in front of stdin, so that a pasted command can read the lines after it, as it does in a pipe.
pub(crate) fn push_lines(text: &str) {
    PENDING
        .lock()
        .extend(text.lines().flat_map(|line| line.bytes().chain(*b"\n")));
}

/// The next line from [`push_lines`] that is still unread.
pub(crate) fn pending_line() -> Option<String> {
    let mut pending = PENDING.lock();
    (&mut *pending).lines().next()?.ok()
}

/// Drops all unread input. It could be the rest of a failed transaction, which must not run as separate commands.
pub(crate) fn discard() {
    PENDING.lock().clear();
    tcflush(stdin(), QueueSelector::IFlush).unwrap_or_default();
}

/// Reads byte by byte, so that later input stays in stdin.
///
/// `quorate shell` catches SIGINT, so that signal can't end a blocking read. In that shell, Ctrl-C is therefore read as
/// a character, which makes the read fail.
pub(crate) fn unbuffered() -> impl BufRead {
    let saved = tcgetattr(stdin()).ok().filter(|_| is_shell());
    if let Some(mut modes) = saved.clone() {
        let interrupt = std::mem::take(&mut modes.special_codes[SpecialCodeIndex::VINTR]);
        modes.special_codes[SpecialCodeIndex::VEOL] = interrupt;
        tcsetattr(stdin(), OptionalActions::Now, &modes).unwrap_or_default();
    }
    BufReader::with_capacity(1, Input { saved })
}

struct Input {
    saved: Option<Termios>,
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let pasted = PENDING.lock().read(buffer)?;
        if pasted > 0 {
            return Ok(pasted);
        }
        let length = rustix::io::read(stdin(), &mut *buffer)?;
        let interrupt = self
            .saved
            .as_ref()
            .map(|it| it.special_codes[SpecialCodeIndex::VINTR]);
        match interrupt.is_some_and(|it| buffer[..length].contains(&it)) {
            true => Err(io::Error::other("interrupted")),
            false => Ok(length),
        }
    }
}

impl Drop for Input {
    fn drop(&mut self) {
        if let Some(saved) = &self.saved {
            // If the terminal is gone, there is nothing to restore.
            tcsetattr(stdin(), OptionalActions::Now, saved).unwrap_or_default();
        }
    }
}
