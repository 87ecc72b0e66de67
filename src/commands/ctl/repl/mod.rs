//! `quorate shell`: runs the client's commands in one session, so that they share its connections and its login.
//!
//! [`mod@line`] parses a line, [`editor`] reads it from a terminal, and [`complete`] handles the Tab key.

mod complete;
mod editor;
mod line;

use crate::invocation::report;
use crate::options::Command;
use crate::outcome::{Done, Failure, complain};
use crate::session::{Session, input};
use editor::Editor;
use line::Line;
use std::io::{BufRead, IsTerminal, stdin};
use tokio::signal::unix::{SignalKind, signal};

pub(super) async fn run(
    session: &Session,
    execute: impl AsyncFn(&Session, Command) -> Result<Done, Failure>,
) -> Result<Done, Failure> {
    session.client().await?;
    input::enter_shell();
    // Returns `None` to leave the shell.
    let perform = async |line: Line| match line {
        Line::Exit => None,
        Line::Answered(done) => Some(done),
        Line::Run(options) => {
            let outcome = match session.with_output(&options.global) {
                Ok(session) => execute(&session, options.command).await,
                Err(failure) => Err(failure),
            };
            Some(outcome.unwrap_or_else(Done::failed))
        }
    };
    match stdin().is_terminal() {
        true => interact(session, perform).await,
        false => run_script(session, perform).await,
    }
}

async fn interact(
    session: &Session,
    perform: impl AsyncFn(Line) -> Option<Done>,
) -> Result<Done, Failure> {
    let mut editor = Editor::open(session)?;
    let endpoints = session.global.endpoints.join(", ");
    complain(&format!(
        "Using {endpoints}. Type `help` for the commands. Tab completes, and Ctrl-D exits."
    ));
    while let Some(typed) = editor.read(session).await? {
        // Pasted text can have several lines.
        input::push_lines(&typed);
        while let Some(text) = input::pending_line() {
            let line = line::parse(&text, &session.global);
            if let Some(kept) = line.for_history(&text) {
                editor.save(&kept);
            }
            session.dial_log.begin_command();
            let mut interrupt = signal(SignalKind::interrupt())
                .map_err(|error| Failure::error(error.to_string()))?;
            let done = tokio::select! {
                            done = perform(line) => done,
                            _ = interrupt.recv() => {
                                input::discard();
            complain("");
                                break;
                            }
                        };
            let Some(done) = done else {
                return Ok(Done::default());
            };
            if done.failure.is_some() {
                input::discard();
            }
            _ = report(session, done, "");
        }
    }
    Ok(Done::default())
}

/// Runs the lines of stdin until one fails.
async fn run_script(
    session: &Session,
    perform: impl AsyncFn(Line) -> Option<Done>,
) -> Result<Done, Failure> {
    let unreadable =
        |error| Failure::invalid_input(format!("cannot read the next command: {error}"));
    // Wait on another thread, so that the client notices meanwhile if a member closes its connection.
    let reader = session.env.threads.worker("stdin").map_err(unreadable)?;
    let next_line = || input::unbuffered().lines().next().transpose();
    while let Some(text) = reader.run(next_line).await.flatten().map_err(unreadable)? {
        session.dial_log.begin_command();
        match perform(line::parse(&text, &session.global)).await {
            None => break,
            Some(done) if done.failure.is_some() => return Ok(done),
            Some(done) => _ = report(session, done, ""),
        }
    }
    Ok(Done::default())
}
