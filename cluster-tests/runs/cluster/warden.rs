//! The process that runs the user's commands, and undoes their effects when the laboratory goes away.
//!
//! The laboratory can end without a chance to clean up: by SIGKILL, a panic or a closed terminal. Cleanup in a signal
//! handler would not run then, and a real cluster would stay partitioned. So a child process injects the faults. It
//! ignores signals, and undoes everything when its standard input closes.
//!
//! Each request is a line of JSON with the faults that should be active. The reply is a line with the errors.

use super::store::shell_line;
use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::join_all;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::{Read as _, Seek as _, Write as _};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// The signals that ask a run to stop.
pub const STOP_SIGNALS: [SignalKind; 3] = [
    SignalKind::interrupt(),
    SignalKind::terminate(),
    SignalKind::hangup(),
];

/// A cut link or a killed member, as two programs with their arguments.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Injection {
    pub apply: Vec<String>,
    pub undo: Vec<String>,
}

/// The laboratory's end of the pipes.
#[derive(Debug)]
pub struct Warden {
    child: Child,
    replies: BufReader<ChildStdout>,
    /// The faults that may be active, so that this process can undo them if the child is killed.
    active: BTreeSet<Injection>,
}

impl Warden {
    pub fn start() -> Result<Self> {
        let mut command = Command::new(std::env::current_exe().context("find this program")?);
        // Give the child its own process group, so that it survives a SIGKILL sent to the laboratory's group.
        command.arg("warden").process_group(0);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.context("start the process that runs the commands")?;
        let replies = BufReader::new(child.stdout.take().context("no pipe")?);
        Ok(Self {
            child,
            replies,
            active: BTreeSet::new(),
        })
    }

    /// Makes exactly these faults active.
    pub async fn set(&mut self, wanted: &BTreeSet<Injection>) -> Result<()> {
        self.active.extend(wanted.iter().cloned());
        let errors = match self.ask(wanted).await {
            Ok(errors) => errors,
            Err(error) => {
                let lost = format!("lost the process that runs the commands: {error:#}");
                [vec![lost], change(&mut self.active, &BTreeSet::new()).await].concat()
            }
        };
        ensure!(errors.is_empty(), "{}", errors.join("; "));
        self.active.clone_from(wanted);
        Ok(())
    }

    async fn ask(&mut self, wanted: &BTreeSet<Injection>) -> Result<Vec<String>> {
        let request = serde_json::to_string(wanted)? + "\n";
        let requests = self.child.stdin.as_mut().context("it was stopped")?;
        requests.write_all(request.as_bytes()).await?;
        let mut reply = String::new();
        ensure!(self.replies.read_line(&mut reply).await? > 0, "it exited");
        Ok(serde_json::from_str(&reply)?)
    }

    /// Waits until the child has undone everything and exited.
    pub async fn stop(&mut self) -> Result<()> {
        // Waiting closes the child's standard input.
        let status = self.child.wait().await?;
        ensure!(
            status.success(),
            "the cluster may still have faults; standard error lists the commands to run"
        );
        Ok(())
    }
}

/// The child's main function.
pub fn serve(runtime: &Runtime) -> Result<()> {
    let _inside = runtime.enter();
    // Survive these signals with handlers that do nothing. `SIG_IGN` would work too, but the user's commands would
    // inherit it and ignore the signals as well.
    for kind in STOP_SIGNALS {
        drop(signal(kind)?);
    }
    let (mut active, mut is_abandoned) = (BTreeSet::new(), false);
    for request in std::io::stdin().lines() {
        let Some(wanted) = request.ok().and_then(|it| serde_json::from_str(&it).ok()) else {
            break;
        };
        let errors = runtime.block_on(change(&mut active, &wanted));
        if writeln!(std::io::stdout(), "{}", serde_json::json!(errors)).is_err() {
            is_abandoned = true;
            break;
        }
    }
    let is_last_word = is_abandoned || !active.is_empty();
    let errors = runtime.block_on(change(&mut active, &BTreeSet::new()));
    let left: Vec<String> = active.iter().map(|it| shell_line(&it.undo)).collect();
    ensure!(
        left.is_empty(),
        "{}\nThe cluster may still have faults. To undo them, run:\n  {}",
        errors.join("; "),
        left.join("\n  ")
    );
    if is_last_word {
        warn("every fault has been undone");
    }
    Ok(())
}

/// Unlike `eprintln!`, this doesn't panic if the terminal has been closed.
pub fn warn(text: &str) {
    writeln!(std::io::stderr(), "\n{text}").unwrap_or_default();
}

/// Undoes what is no longer wanted, and then applies what is new. Returns the errors.
async fn change(active: &mut BTreeSet<Injection>, wanted: &BTreeSet<Injection>) -> Vec<String> {
    let mut errors = Vec::new();
    let old: Vec<Injection> = active.difference(wanted).cloned().collect();
    let outcomes = join_all(old.iter().map(|it| execute(&it.undo))).await;
    for (injection, outcome) in old.iter().zip(outcomes) {
        match outcome {
            Ok(()) => drop(active.remove(injection)),
            Err(error) => errors.push(format!("{error:#}")),
        }
    }
    if errors.is_empty() {
        let new: Vec<Injection> = wanted.difference(active).cloned().collect();
        // A command that fails may have done part of its work, so it counts as active too.
        active.extend(new.iter().cloned());
        let outcomes = join_all(new.iter().map(|it| execute(&it.apply))).await;
        errors.extend(
            outcomes
                .into_iter()
                .filter_map(Result::err)
                .map(|it| format!("{it:#}")),
        );
    }
    errors
}

/// Runs a program with its arguments, without a shell.
pub async fn execute(words: &[String]) -> Result<()> {
    let line = shell_line(words);
    let (program, arguments) = words.split_first().context("the command is empty")?;
    // Send the output to a file, not a pipe. A member that the command starts inherits that output, and would be left
    // writing to a pipe that has no reader.
    let mut output = tempfile::tempfile().context("create a temporary file")?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .process_group(0)
        .stdin(Stdio::null());
    command
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?);
    let mut child = command
        .spawn()
        .with_context(|| format!("cannot run `{line}`"))?;
    let Ok(status) = tokio::time::timeout(COMMAND_TIMEOUT, child.wait()).await else {
        // Kill the command's process group. Otherwise a slow cut could take effect after the link was healed.
        if let Some(id) = child.id().and_then(|id| i32::try_from(id).ok()) {
            killpg(Pid::from_raw(id), Signal::SIGKILL).unwrap_or_default();
        }
        child.wait().await?;
        bail!("`{line}` did not finish within {COMMAND_TIMEOUT:?}");
    };
    let status = status?;
    if status.success() {
        return Ok(());
    }
    let mut said = Vec::new();
    output.rewind()?;
    output.take(500).read_to_end(&mut said)?;
    let said = String::from_utf8_lossy(&said)
        .trim()
        .replace(char::is_control, " ");
    bail!(
        "`{line}` failed ({status}){}{said}",
        if said.is_empty() { "" } else { ": " }
    )
}
