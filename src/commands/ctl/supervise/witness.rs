//! Passes signals on to the command, unless it has already received them.
//!
//! A terminal, a shell's `kill %1` and systemd signal a whole group of processes, which includes the command. Many programs
//! skip their cleanup after a second signal. But a process can't tell who else was sent a signal. So the command gets an idle
//! sibling as a witness: if that has received the signal, so has the command.
//!
//! The witness is a shell, so that a list of this program's processes, such as `$(pidof quorate)`, doesn't include it.

use super::helper::Link;
use crate::signal::Caught;
use quorate_base::env::process::relations;
use rustix::process::Signal;
use serde_json::Value;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

pub(super) const PASSED_ON: [Signal; 6] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
];
/// Prints the number of each signal, and answers each line with `null`. A signal makes `read` fail, just like the end of
/// the input.
const SCRIPT: &str = r#"for n; do trap "got=1; echo $n" $n; done; echo null
while got=; do if read -r line; then echo null; elif [ -z "$got" ]; then exit; fi; done"#;
/// A service manager signals its processes one after another.
const SPREAD: Duration = Duration::from_millis(50);
/// How long a signal to the whole group can take to come back through `lock`, and how long the witness gets to answer.
const DELAY_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Witness {
    /// The shell exits when its link is dropped. Without a shell, every signal is passed on.
    shell: Option<(Child, Link)>,
    /// The signals that it has reported lately.
    seen: Vec<(Value, Instant)>,
}

impl Witness {
    /// Call this in the process that starts the command.
    pub(super) async fn start() -> Self {
        let start = async {
            let (ours, theirs) = UnixStream::pair().ok()?;
            let child = Command::new("/bin/sh")
                .args(["-c", SCRIPT, "witness"])
                .args(PASSED_ON.map(|it| it.as_raw().to_string()))
                .env_clear()
                .stdin(OwnedFd::from(theirs.try_clone().ok()?))
                .stdout(OwnedFd::from(theirs))
                .stderr(Stdio::null())
                .spawn();
            let (child, mut link) = (child.ok()?, Link::new(ours).ok()?);
            link.incoming.next().await?;
            Some((child, link))
        };
        Self {
            shell: start.await,
            ..Self::default()
        }
    }

    pub(super) fn id(&self) -> Option<u32> {
        self.shell.as_ref()?.0.id()
    }

    /// Whether `command` has missed a signal that this process has just caught. Takes the copies that follow at once.
    pub(super) async fn is_missed(
        &mut self,
        signal: Signal,
        command: u32,
        caught: &mut Caught,
    ) -> bool {
        sleep(SPREAD).await;
        caught.take(signal);
        self.seen.retain(|it| it.1.elapsed() < DELAY_MAX);
        timeout(DELAY_MAX, self.ask()).await.ok();
        let group = |process: Option<u32>| Some(relations(process?)?.group);
        // Some commands, such as `timeout`, move to a group of their own.
        !self.seen.iter().any(|it| it.0 == signal.as_raw())
            || group(Some(command)) != group(self.id())
    }

    async fn ask(&mut self) -> Option<()> {
        let (_, link) = self.shell.as_mut()?;
        link.outgoing.send(Value::Null).await;
        loop {
            let number = link.incoming.next().await.filter(Value::is_number)?;
            self.seen.push((number, Instant::now()));
        }
    }
}
