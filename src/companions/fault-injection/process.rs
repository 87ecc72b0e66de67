//! Runs a program as a child process that can be started, killed, paused and restarted.
//!
//! Dropping a [`Process`] kills it. Signals go only to a child that has not been reaped ([`ProcessHandle`]), so they
//! never reach an unrelated process that reused its ID.

use super::process_handle::{ProcessHandle, Signal};
use anyhow::{Context, Result, bail};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{LazyLock, mpsc};

/// A program that can be started, killed and started again with the same arguments.
#[derive(Debug)]
pub struct Process {
    binary: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    environment: Vec<(String, String)>,
    without: Vec<String>,
    /// A wrapper command that executes the binary.
    by: &'static [&'static str],
    spawner: Option<Spawner>,
    child: Option<Child>,
    identity: ProcessHandle,
}

impl Process {
    pub fn new(binary: PathBuf, arguments: Vec<String>, log: PathBuf) -> Self {
        Self {
            binary,
            arguments,
            log,
            environment: Vec::new(),
            without: Vec::new(),
            by: &[],
            spawner: None,
            child: None,
            identity: ProcessHandle::default(),
        }
    }

    /// Adds these variables to the inherited environment.
    #[must_use]
    pub fn with_environment(mut self, environment: Vec<(String, String)>) -> Self {
        self.environment = environment;
        self
    }

    /// Removes these variables from the inherited environment.
    #[must_use]
    pub fn without_environment(mut self, names: Vec<String>) -> Self {
        self.without = names;
        self
    }

    /// Makes the kernel kill the child when this program exits, even if it crashes. Requires `setpriv`.
    #[must_use]
    pub fn killed_with_parent(mut self) -> Self {
        self.by = &["setpriv", "--pdeathsig", "KILL", "--"];
        self
    }

    /// Sets the arguments for the next start.
    pub fn set_arguments(&mut self, arguments: Vec<String>) {
        self.arguments = arguments;
    }

    /// Sets the binary for the next start, and returns the previous one.
    pub fn set_binary(&mut self, binary: PathBuf) -> PathBuf {
        std::mem::replace(&mut self.binary, binary)
    }

    /// From the next start on, the thread of `spawner` spawns the child, which inherits that thread's settings.
    pub fn set_spawner(&mut self, spawner: Spawner) {
        self.spawner = Some(spawner);
    }

    /// A handle that follows the process across restarts.
    pub fn identity(&self) -> ProcessHandle {
        self.identity.clone()
    }

    /// Starts the process, and appends its output to the log file. Fails if it is already running.
    pub fn start(&mut self) -> Result<()> {
        if self.pid().is_some() {
            bail!("the process is already running");
        }
        let log =
            log_file(&self.log).with_context(|| format!("cannot open {}", self.log.display()))?;
        let binary = self.binary.display().to_string();
        let words: Vec<&str> = self.by.iter().copied().chain([&*binary]).collect();
        let (program, before) = words.split_first().context("no program")?;
        let mut command = Command::new(program);
        command
            .args(before)
            .args(&self.arguments)
            // Keep the terminal's Ctrl-C from reaching the child. This program stops its children itself.
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("cannot share the log file")?)
            .stderr(log);
        for name in &self.without {
            command.env_remove(name);
        }
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        let spawner = self.spawner.as_ref().or(SPAWNER.as_ref().ok());
        let spawner = spawner.context("cannot create the thread that starts processes")?;
        let child = spawner.spawn(command);
        let child = child.with_context(|| format!("cannot start {program}"))?;
        self.identity.start(child.id());
        self.child = Some(child);
        Ok(())
    }

    /// The process ID while it runs. Reaps the process if it has exited.
    pub fn pid(&mut self) -> Option<u32> {
        let pid = self.child.as_ref()?.id();
        if self.exit_status().is_none() {
            return Some(pid);
        }
        self.child = None;
        None
    }

    /// Reaps the process and returns its status if it has exited. The status is available until [`Process::pid`] is
    /// called.
    pub fn exit_status(&mut self) -> Option<io::Result<ExitStatus>> {
        let child = self.child.as_mut()?;
        self.identity.reap(|| child.try_wait().transpose())
    }

    pub fn is_paused(&self) -> bool {
        self.identity.is_paused()
    }

    /// Whether a signal has stopped the process, even one that another program sent.
    pub fn is_stopped(&self) -> bool {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let pid = self.child.as_ref().map(Pid::from_child);
        pid.is_some_and(|pid| matches!(waitid(WaitId::Pid(pid), options), Ok(Some(_))))
    }

    pub fn log(&self) -> &Path {
        &self.log
    }

    /// `kill -9` without waiting; [`Process::kill`] waits.
    pub fn signal_kill(&mut self) {
        // This fails only if the process has already exited.
        drop(self.identity.signal(Signal::KILL));
    }

    /// `kill -9`, and waits for the process to exit. Does nothing if it is not running.
    pub fn kill(&mut self) {
        self.signal_kill();
        if let Some(mut child) = self.child.take() {
            self.identity.reap(|| Some(child.wait()));
        }
    }

    /// Stops the process with SIGSTOP. Its sockets stay open.
    pub fn pause(&mut self) -> Result<()> {
        self.reaped().pause()
    }

    /// Continues the process with SIGCONT.
    pub fn resume(&mut self) -> Result<()> {
        self.reaped().resume()
    }

    /// Reaps the process if it has exited, and returns the handle for signaling it.
    pub fn reaped(&mut self) -> &ProcessHandle {
        self.pid();
        &self.identity
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

fn log_file(path: &Path) -> io::Result<std::fs::File> {
    std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
}

/// The default thread for starting processes. It lives as long as this program.
static SPAWNER: LazyLock<io::Result<Spawner>> = LazyLock::new(|| Ok(Spawner::new(|| Ok(()))?.0));

/// A thread that starts processes, and ends when this is dropped. With `PR_SET_PDEATHSIG`, the kernel kills a child
/// when the *thread* that started it ends, so a runtime's short-lived threads cannot be used.
#[derive(Debug)]
pub struct Spawner(mpsc::Sender<(Command, mpsc::Sender<io::Result<Child>>)>);

impl Spawner {
    /// Runs `prepare` on the new thread, and returns its result.
    pub fn new<T: Send + 'static>(
        prepare: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<(Self, T)> {
        let (ready, prepared) = mpsc::channel();
        let (sender, orders) = mpsc::channel();
        let spawner = Self(sender);
        let thread = std::thread::Builder::new().name("spawner".to_owned());
        // Every caller waits for its answer, so sending cannot fail.
        thread.spawn(move || {
            ready.send(prepare()).unwrap_or_default();
            for (mut command, answer) in orders {
                answer.send(command.spawn()).unwrap_or_default();
            }
        })?;
        Ok((spawner, prepared.recv().map_err(io::Error::other)??))
    }

    fn spawn(&self, command: Command) -> Result<Child> {
        const GONE: &str = "the thread that starts processes has exited";
        let (answer, child) = mpsc::channel();
        self.0.send((command, answer)).ok().context(GONE)?;
        Ok(child.recv().context(GONE)??)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_can_be_killed_restarted_and_paused() {
        let dir = tempfile::tempdir().unwrap();
        let arguments = vec!["600".into()];
        let mut process = Process::new("/bin/sleep".into(), arguments, dir.path().join("log"));
        process.start().unwrap();
        let first = process.pid().unwrap();
        assert!(process.start().is_err());
        process.kill();
        assert_eq!(process.pid(), None);
        assert!(process.pause().is_err());
        process.start().unwrap();
        assert_ne!(process.pid(), Some(first));
        process.pause().unwrap();
        assert!(process.is_paused());
        process.resume().unwrap();
        assert!(!process.is_paused());
    }

    #[test]
    fn process_gets_the_configured_environment() {
        let dir = tempfile::tempdir().unwrap();
        let script = "echo ${PATH:-none} $WORD";
        let arguments = vec!["-c".into(), script.into()];
        let process = Process::new("/bin/sh".into(), arguments, dir.path().join("log"));
        let process = process.without_environment(vec!["PATH".into()]);
        let mut process = process.with_environment(vec![("WORD".into(), "given".into())]);
        process.start().unwrap();
        while process.exit_status().is_none() {
            std::thread::yield_now();
        }
        let said = std::fs::read_to_string(process.log()).unwrap();
        assert!(said.ends_with(" given\n"), "{said}");
    }
}
