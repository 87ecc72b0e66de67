//! Runs one of the two clients and records its output.

use anyhow::{Context, Result, ensure};
use lab_runs::cluster::local::Cluster;
use lab_runs::member_client::MemberClient;
use lab_runs::metrics::metric;
use lab_runs::wait::{Attempt, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin, Command};
use tokio::task::JoinHandle;

/// A command that takes longer than this is considered stuck.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of one command line.
#[derive(Clone, PartialEq, Eq)]
pub struct Recording {
    pub line: String,
    pub stdout: String,
    pub stderr: String,
    /// -1 if a signal killed the process.
    pub code: i32,
}

/// Formats the recording like a terminal session, so that two can be diffed line by line.
impl fmt::Debug for Recording {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "$ etcdctl {}", self.line)?;
        for (stream, text) in [("out", &self.stdout), ("err", &self.stderr)] {
            for line in text.lines() {
                writeln!(formatter, "  {stream}: {line}")?;
            }
        }
        write!(formatter, "  exit {}", self.code)
    }
}

/// A client program and the cluster that it talks to.
pub struct Tool {
    program: PathBuf,
    endpoints: String,
    /// For files that commands write.
    pub dir: PathBuf,
    /// A client for the test's own requests.
    pub client: MemberClient,
}

impl Tool {
    pub(super) fn new(program: PathBuf, cluster: &Cluster, dir: &Path) -> Result<Self> {
        let endpoints: Vec<String> = cluster
            .nodes()
            .map(|node| cluster.client_address(node))
            .collect();
        Ok(Self {
            program,
            endpoints: endpoints.join(","),
            dir: dir.to_owned(),
            client: cluster.client(1, COMMAND_TIMEOUT)?,
        })
    }

    /// The number of watchers on the first endpoint.
    pub(super) async fn watchers(&self) -> Result<u64> {
        let address = self.endpoints.split(',').next().unwrap_or_default();
        metric(address, "etcd_debugging_mvcc_watcher_total").await
    }

    /// Runs a command line to completion.
    pub(super) async fn run(&self, line: &str) -> Result<Recording> {
        self.run_with(line, &[], "").await
    }

    /// Like `run`, with environment variables and text for stdin.
    pub(super) async fn run_with(
        &self,
        line: &str,
        variables: &[(&str, &str)],
        stdin: &str,
    ) -> Result<Recording> {
        let mut running = self.start_with(line, variables)?;
        running.say(stdin).await?;
        running.end().await
    }

    /// Starts a command line without waiting for it.
    pub(super) fn start(&self, line: &str) -> Result<Running> {
        self.start_with(line, &[])
    }

    /// A shell parses the line and then uses `exec` to run the program.
    fn start_with(&self, line: &str, variables: &[(&str, &str)]) -> Result<Running> {
        let endpoints = if line.contains("--endpoints") {
            String::new()
        } else {
            format!("--endpoints={}", self.endpoints)
        };
        let mut child = Command::new("sh")
            .args(["-c", &format!("exec \"$0\" {endpoints} {line}")])
            .arg(&self.program)
            .current_dir(&self.dir)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("ETCDCTL_API", "3")
            .envs(variables.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("start {}", self.program.display()))?;
        Ok(Running {
            line: line.to_owned(),
            stdin: child.stdin.take(),
            stdout: Output::of(child.stdout.take().context("no stdout")?),
            stderr: Output::of(child.stderr.take().context("no stderr")?),
            child,
        })
    }
}

/// A command that has been started.
pub struct Running {
    line: String,
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: Output,
    stderr: Output,
}

impl Running {
    pub(super) async fn say(&mut self, text: &str) -> Result<()> {
        let stdin = self.stdin.as_mut().context("stdin is closed")?;
        // Ignore write errors, because a program that rejects its arguments never reads stdin.
        stdin.write_all(text.as_bytes()).await.unwrap_or_default();
        stdin.flush().await.unwrap_or_default();
        Ok(())
    }

    /// Waits until the output ends with `ending`.
    pub(super) async fn prints(&self, ending: &str) -> Result<()> {
        self.prints_after("", ending).await
    }

    /// Waits until the output contains `part` and ends with `ending`. The two can overlap.
    pub(super) async fn prints_after(&self, part: &str, ending: &str) -> Result<()> {
        let what = format!("etcdctl {} to print {ending:?}", self.line);
        until(what, COMMAND_TIMEOUT, async || {
            let printed = self.stdout.text();
            let after = printed.find(part).map(|at| &printed[at..]);
            if after.is_some_and(|after| after.ends_with(ending)) {
                Attempt::Ready(())
            } else {
                Attempt::NotYet(format!("{printed}{}", self.stderr.text()))
            }
        })
        .await
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        let id = self.child.id().context("it has ended")?;
        kill(Pid::from_raw(i32::try_from(id)?), signal).context("send a signal")
    }

    /// Closes stdin and waits for the process to exit.
    pub(super) async fn end(mut self) -> Result<Recording> {
        drop(self.stdin.take());
        let ended = tokio::time::timeout(COMMAND_TIMEOUT, self.child.wait()).await;
        ensure!(
            ended.is_ok(),
            "etcdctl {} does not end; it said {}{}",
            self.line,
            self.stdout.text(),
            self.stderr.text()
        );
        Ok(Recording {
            line: self.line,
            stdout: self.stdout.end().await?,
            stderr: self.stderr.end().await?,
            code: ended??.code().unwrap_or(-1),
        })
    }
}

/// The collected stdout or stderr of a process.
struct Output {
    bytes: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
}

impl Output {
    fn of(mut from: impl AsyncRead + Unpin + Send + 'static) -> Self {
        let bytes = Arc::new(Mutex::new(Vec::new()));
        let reader = tokio::spawn({
            let bytes = Arc::clone(&bytes);
            async move {
                let mut buffer = [0; 4096];
                while let Ok(length @ 1..) = from.read(&mut buffer).await {
                    bytes.lock().extend_from_slice(&buffer[..length]);
                }
            }
        });
        Self { bytes, reader }
    }

    /// The output so far, with invalid UTF-8 escaped.
    fn text(&self) -> String {
        let bytes = self.bytes.lock();
        let mut text = String::new();
        for chunk in bytes.utf8_chunks() {
            text += chunk.valid();
            text += &chunk.invalid().escape_ascii().to_string();
        }
        text
    }

    async fn end(mut self) -> Result<String> {
        (&mut self.reader).await.context("read what it says")?;
        Ok(self.text())
    }
}
