//! The line editor and its history. It runs on its own thread, so that the connections stay alive while the user types.

use super::complete::{Completions, complete};
use crate::outcome::{Failure, complain};
use crate::session::Session;
use parking_lot::Mutex;
use quorate_base::env::Worker;
use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::history::{FileHistory, History};
use rustyline::{Behavior, CompletionType, Config, Context};
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

const PROMPT: &str = "quorate> ";
const LINES_KEPT: usize = 1000;

/// The line up to the cursor, and where to send its completions.
type Question = (String, oneshot::Sender<Completions>);

pub(super) struct Editor {
    lines: Arc<Mutex<rustyline::Editor<Tab, FileHistory>>>,
    worker: Worker,
    questions: mpsc::Receiver<Question>,
    /// The editor remembers every line until the shell exits. This history has only those that are safe to keep.
    saved: FileHistory,
    file: Option<PathBuf>,
}

impl Editor {
    pub(super) fn open(session: &Session) -> Result<Self, Failure> {
        let config = Config::builder()
            .max_history_size(LINES_KEPT)
            .map_err(unusable)?
            .auto_add_history(true)
            .completion_type(CompletionType::List)
            .behavior(Behavior::PreferTerm)
            .build();
        let saved = FileHistory::with_config(&config);
        let mut lines = rustyline::Editor::with_config(config).map_err(unusable)?;
        let (sender, questions) = mpsc::channel(1);
        lines.set_helper(Some(Tab(sender)));
        let file = history_file();
        if let Some(file) = &file {
            // The file doesn't exist at first. Saving reports any other problem.
            lines.load_history(file).unwrap_or_default();
        }
        Ok(Self {
            lines: Arc::new(Mutex::new(lines)),
            worker: session.env.threads.worker("editor").map_err(unusable)?,
            questions,
            saved,
            file,
        })
    }

    /// Returns `None` at the end of the input.
    pub(super) async fn read(&mut self, session: &Session) -> Result<Option<String>, Failure> {
        session.dial_log.be_quiet();
        let lines = Arc::clone(&self.lines);
        let mut reading = std::pin::pin!(self.worker.run(move || lines.lock().readline(PROMPT)));
        let read = loop {
            tokio::select! {
                read = &mut reading => break read.map_err(unusable)?,
                Some((line, answer)) = self.questions.recv() => {
                    // Completion blocks the keyboard, so use the dial timeout, which by default is shorter than the
                    // command timeout.
                    let found = timeout(session.global.dial_timeout, Box::pin(complete(session, &line))).await;
                    answer.send(found.ok().flatten().unwrap_or_default()).unwrap_or_default();
                }
            }
        };
        match read {
            Ok(line) => Ok(Some(line)),
            Err(ReadlineError::Interrupted) => Ok(Some(String::new())),
            Err(ReadlineError::Eof) => Ok(None),
            Err(error) => Err(unusable(error)),
        }
    }

    /// Appends a line to the history file. rustyline locks the file, and sets its mode to 0600.
    pub(super) fn save(&mut self, line: &str) {
        if let Some(file) = &self.file
            && let Err(error) = self.saved.add(line).and_then(|_| self.saved.append(file))
        {
            complain(&format!(
                "Warning: cannot save the history in {}: {error}",
                file.display()
            ));
            self.file = None;
        }
    }
}

fn history_file() -> Option<PathBuf> {
    let file = match std::env::var_os("QUORATE_HISTORY") {
        Some(file) if file.is_empty() => return None,
        Some(file) => PathBuf::from(file),
        None => PathBuf::from(std::env::var_os("HOME").filter(|it| !it.is_empty())?)
            .join(".quorate_history"),
    };
    // Don't use special files. People turn the history off by pointing it at /dev/null, and rustyline would change that
    // file's mode.
    (file.is_file() || !file.exists()).then_some(file)
}

fn unusable(error: impl Display) -> Failure {
    Failure::error(format!("cannot read from the terminal: {error}"))
}

/// Asks the session's thread for completions.
struct Tab(mpsc::Sender<Question>);

impl Completer for Tab {
    type Candidate = Pair;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<Completions> {
        let (sender, answer) = oneshot::channel();
        self.0
            .blocking_send((line[..cursor].to_owned(), sender))
            .unwrap_or_default();
        Ok(answer.blocking_recv().unwrap_or_default())
    }
}

impl rustyline::hint::Hinter for Tab {
    type Hint = String;
}
impl rustyline::highlight::Highlighter for Tab {}
impl rustyline::validate::Validator for Tab {}
impl rustyline::Helper for Tab {}
