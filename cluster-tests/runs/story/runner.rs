//! Connects scripts to goldenscript, which parses their lines and compares their output.

use super::line::ScriptLine;
use super::state::ScriptState;
use goldenscript::{Command, Context, Runner};
use std::error::Error;
use std::path::PathBuf;
use tokio::runtime::Handle;

/// How many transcript lines are shown as context for an error.
const LAST_LINES: usize = 8;

/// Runs one script.
pub struct ScriptRunner {
    runtime: Handle,
    story: ScriptState,
    /// The transcript so far, in case the script aborts.
    transcript: Vec<String>,
}

impl ScriptRunner {
    /// Data and logs go to `dir`.
    pub fn new(runtime: Handle, dir: PathBuf) -> Self {
        Self {
            runtime,
            story: ScriptState::new(dir),
            transcript: Vec::new(),
        }
    }

    /// The last lines of the transcript.
    pub fn last_lines(&self) -> &[String] {
        let begin = self.transcript.len().saturating_sub(LAST_LINES);
        self.transcript.get(begin..).unwrap_or_default()
    }
}

/// Flattens an error and its causes into one message.
fn plain(error: &anyhow::Error) -> Box<dyn Error> {
    format!("{error:#}").into()
}

impl Runner for ScriptRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        let mut line = ScriptLine::of(command, context).map_err(|error| plain(&error))?;
        let performed = self.runtime.block_on(self.story.perform(&mut line));
        if let Ok(output) = &performed {
            let lines = output.lines().map(|line| format!("{command} -> {line}"));
            self.transcript.extend(lines);
        }
        performed.map_err(|error| {
            let dir = self.story.dir().display().to_string();
            plain(&error.context(format!("(data and logs: {dir})")))
        })
    }

    fn end_script(&mut self) -> Result<(), Box<dyn Error>> {
        let closed = self.runtime.block_on(self.story.close());
        closed.map_err(|error| plain(&error))
    }
}

impl Drop for ScriptRunner {
    fn drop(&mut self) {
        // If the script aborted, its links and loads must be dropped inside the runtime that started them.
        let _inside = self.runtime.enter();
        self.story.abandon();
    }
}
