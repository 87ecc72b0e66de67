//! A program of ours as a child process: started, killed, paused, and started again.
//!
//! Dropping a [`Process`] kills it. Signals go to the one pid that we own and have not reaped ([`Identity`]), so they can
//! never meet a stranger.

use super::identity::{Identity, Signal};
use anyhow::{Context, Result, bail};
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
    /// A command that executes the binary.
    by: &'static [&'static str],
    spawner: Option<Spawner>,
    child: Option<Child>,
    identity: Identity,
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
            identity: Identity::default(),
        }
    }

    /// Also with these variables, beside those of this process.
    #[must_use]
    pub fn with_environment(mut self, environment: Vec<(String, String)>) -> Self {
        self.environment = environment;
        self
    }

    /// Without these variables of this process.
    #[must_use]
    pub fn without_environment(mut self, names: Vec<String>) -> Self {
        self.without = names;
        self
    }

    /// Makes the kernel kill it when this program ends, however that happens. Needs `setpriv`.
    #[must_use]
    pub fn ending_with_us(mut self) -> Self {
        self.by = &["setpriv", "--pdeathsig", "KILL", "--"];
        self
    }

    /// With these from the next start on.
    pub fn set_arguments(&mut self, arguments: Vec<String>) {
        self.arguments = arguments;
    }

    /// Another program from the next start on; answers which it was.
    pub fn set_binary(&mut self, binary: PathBuf) -> PathBuf {
        std::mem::replace(&mut self.binary, binary)
    }

    /// From the next start on, it inherits the settings of this thread.
    pub fn set_spawner(&mut self, spawner: Spawner) {
        self.spawner = Some(spawner);
    }

    /// As which process it runs, at any time.
    pub fn identity(&self) -> Identity {
        self.identity.clone()
    }

    /// Starts it; its output goes to the end of the log file.
    ///
    /// # Errors
    /// It runs already, or cannot be started.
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
            // Ctrl-C at the terminal is for this program, which ends its children itself.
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

    /// The process id while it runs. Reaps it when it has ended.
    pub fn pid(&mut self) -> Option<u32> {
        let pid = self.child.as_ref()?.id();
        if self.exit_status().is_none() {
            return Some(pid);
        }
        self.child = None;
        None
    }

    /// How it ended, if it was started and has; reaps it. It is told until [`Process::pid`] has looked.
    pub fn exit_status(&mut self) -> Option<io::Result<ExitStatus>> {
        let child = self.child.as_mut()?;
        self.identity.reap(|| child.try_wait().transpose())
    }

    pub fn is_paused(&self) -> bool {
        self.identity.is_paused()
    }

    pub fn log(&self) -> &Path {
        &self.log
    }

    /// `kill -9` without waiting; [`Process::kill`] waits.
    pub fn signal_kill(&mut self) {
        // It fails only if it has ended by itself.
        drop(self.identity.signal(Signal::KILL));
    }

    /// `kill -9`, and waits for the end. Fine if it does not run.
    pub fn kill(&mut self) {
        self.signal_kill();
        if let Some(mut child) = self.child.take() {
            self.identity.reap(|| Some(child.wait()));
        }
    }

    /// SIGSTOP: the process stands still, its sockets stay open.
    ///
    /// # Errors
    /// It does not run.
    pub fn pause(&mut self) -> Result<()> {
        self.reaped().pause()
    }

    /// SIGCONT.
    ///
    /// # Errors
    /// It does not run.
    pub fn resume(&mut self) -> Result<()> {
        self.reaped().resume()
    }

    /// Whom to signal, once it is known whether it has ended.
    pub fn reaped(&mut self) -> &Identity {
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

/// Lives as long as this program.
static SPAWNER: LazyLock<io::Result<Spawner>> = LazyLock::new(|| Ok(Spawner::new(|| Ok(()))?.0));

/// A thread that starts processes, and ends when this is dropped. The kernel kills a child that asked for it
/// (`PR_SET_PDEATHSIG`) when the *thread* that started it ends, and the threads of a runtime come and go.
#[derive(Debug)]
pub struct Spawner(mpsc::Sender<(Command, mpsc::Sender<io::Result<Child>>)>);

impl Spawner {
    /// Runs `prepare` on the new thread, and returns its result.
    ///
    /// # Errors
    /// The thread cannot be created, or `prepare` fails.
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
    fn it_can_be_killed_paused_and_started_again() {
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
    fn it_has_the_environment_that_it_is_given() {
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
