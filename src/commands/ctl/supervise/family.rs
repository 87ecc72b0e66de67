//! Finds and stops a command's processes.

use quorate_base::env::process::{descendants, relations, send_signal};
use rustix::process::{Pid, Signal, test_kill_process};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time between SIGTERM and SIGKILL.
pub(super) const STOP_GRACE: Duration = Duration::from_secs(10);
/// Only a parent is notified of an exit, so a command's descendants must be polled.
const POLL: Duration = Duration::from_millis(20);
/// A process can outlast SIGKILL if it belongs to another user, or waits for a disk.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// A command and the processes that it has started. The guard adopts their orphans, so they are all its descendants.
pub(super) struct Family {
    pub(super) guard: u32,
    pub(super) command: u32,
    /// This process's other children. If the guard is killed, this process adopts the family, and must tell them apart.
    pub(super) strangers: Vec<u32>,
    /// Whether to leave out the processes that have moved to a session of their own.
    pub(super) spares_daemons: bool,
}

impl Family {
    fn running(&self) -> Vec<u32> {
        let own_id = std::process::id();
        let Some(own) = relations(own_id) else {
            // Without `/proc`, only the command itself is known.
            let command = Pid::from_raw(self.command.cast_signed());
            let is_running = command.is_some_and(|it| test_kill_process(it).is_ok());
            return Vec::from_iter(is_running.then_some(self.command));
        };
        let below = |root| descendants(root, &self.strangers).unwrap_or_default();
        let mut all = below(self.guard);
        // Check this afterward, because the guard can die during the search. Another process may have its ID by now.
        if self.guard != own_id && relations(self.guard).is_none_or(|it| it.parent != own_id) {
            all = below(own_id);
        }
        if self.spares_daemons {
            // A process that has just exited stays in the list, because it may have started another.
            all.retain(|it| relations(*it).is_none_or(|it| it.session == own.session));
        }
        all
    }

    pub(super) async fn ends_within(&self, limit: Duration) -> bool {
        self.poll(limit, |_| {}).await
    }

    /// Sends SIGTERM, and SIGKILL to the processes that remain after `grace`. Each one is signaled separately, because a
    /// shell forwards neither signal.
    pub(super) async fn stop(&self, grace: Duration) {
        // Send SIGTERM only once, because its handler may start cleanup processes, which must be allowed to run.
        for process in self.running() {
            send_signal(process, Signal::TERM);
            // A suspended process couldn't run its handler.
            send_signal(process, Signal::CONT);
        }
        if !self.ends_within(grace).await {
            self.poll(KILL_TIMEOUT, |it| send_signal(it, Signal::KILL))
                .await;
        }
    }

    /// Calls `act` for each process, again and again. Returns whether all of them have ended within `limit`.
    async fn poll(&self, limit: Duration, act: impl Fn(u32)) -> bool {
        let deadline = Instant::now() + limit;
        loop {
            let left = self.running();
            left.iter().copied().for_each(&act);
            if left.is_empty() || Instant::now() >= deadline {
                return left.is_empty();
            }
            sleep(POLL).await;
        }
    }
}
