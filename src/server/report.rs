//! Reports the member's readiness, status and liveness to the service manager.

use quorate_base::env::Supervisor;
use quorate_diagnosis::Process;
use quorate_node::{Node, Progress};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Startup has no time limit, because the other initial members might be installed much later. So the service manager's
/// timeout is extended repeatedly, as long as this thread is responsive.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);
const EXTENSION: Duration = Duration::from_secs(60);
/// How often to check for a status change.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);

/// The state that [`mod@super::serve`] publishes about a running member.
#[derive(Clone)]
pub(super) struct Vitals {
    pub(super) progress: Progress,
    pub(super) process: Process,
    /// Set while the member is serving.
    pub(super) node: Arc<watch::Sender<Option<Arc<Node>>>>,
}

impl Default for Vitals {
    fn default() -> Self {
        Self {
            progress: Progress::default(),
            process: Process::default(),
            node: Arc::new(watch::Sender::new(None)),
        }
    }
}

/// Runs until the member stops.
pub(super) async fn run(supervisor: Arc<Supervisor>, vitals: Vitals) {
    let mut serving = vitals.node.subscribe();
    report_startup(&supervisor, &vitals.progress, &mut serving).await;
    // Send three pings per watchdog period, because a datagram is dropped if the socket is full.
    let time_limit = supervisor.watchdog();
    let pause = time_limit.map_or(STATUS_INTERVAL, |time_limit| {
        (time_limit / 3).min(STATUS_INTERVAL)
    });
    let (mut sent_ready, mut is_failing) = (false, false);
    let mut last = String::new();
    loop {
        let node = serving.borrow_and_update().clone();
        let Some(node) = node else {
            // The member is stopping, or starting again for a repair, which the watchdog must not interrupt.
            if timeout(pause, serving.changed()).await.is_err() {
                last = one_line(&vitals.progress.follow().borrow());
                supervisor
                    .notify(&format!("STATUS={last}\nWATCHDOG=1\n"))
                    .ok();
            }
            continue;
        };
        let mut lines = String::new();
        if !sent_ready {
            lines.push_str("READY=1\n");
        }
        let state = state(&node);
        if state != last {
            lines.push_str(&format!("STATUS={state}\n"));
        }
        if let Some(time_limit) = time_limit
            && timeout(pause, node.replica.is_alive(time_limit)).await == Ok(true)
        {
            lines.push_str("WATCHDOG=1\n");
        }
        drop(node);
        if !lines.is_empty() {
            match supervisor.notify(&lines) {
                Ok(()) => (sent_ready, is_failing, last) = (true, false, state),
                Err(error) if !is_failing => {
                    is_failing = true;
                    tracing::warn!(%error, "cannot notify the service manager");
                }
                // The failure is already logged. Keep retrying.
                Err(_) => {}
            }
        }
        tokio::select! {
            () = sleep(pause) => {}
            _ = serving.changed() => {}
        }
    }
}

/// Reports startup progress until the member is serving.
async fn report_startup(
    supervisor: &Supervisor,
    progress: &Progress,
    serving: &mut watch::Receiver<Option<Arc<Node>>>,
) {
    let mut stage = progress.follow();
    loop {
        let lines = format!(
            "STATUS={}\nEXTEND_TIMEOUT_USEC={}\n",
            one_line(&stage.borrow_and_update()),
            EXTENSION.as_micros()
        );
        // Ignore errors, because the next message follows soon.
        supervisor.notify(&lines).ok();
        tokio::select! {
            _ = serving.wait_for(Option::is_some) => return,
            _ = stage.changed() => {}
            () = sleep(EXTEND_INTERVAL) => {}
        }
    }
}

/// Sends the final status, so that `systemctl status` shows why the member stopped.
pub(super) fn end(supervisor: &Supervisor, served: &anyhow::Result<()>) {
    let state = match served {
        Ok(()) => "stopped".to_owned(),
        Err(error) => one_line(&format!("{error:#}")),
    };
    let sent = supervisor.notify(&format!("STOPPING=1\nSTATUS={state}\n"));
    if let Err(error) = sent {
        tracing::debug!(%error, "cannot notify the service manager of shutdown");
    }
}

fn state(node: &Node) -> String {
    let (me, leader) = (
        node.replica.identity.member_id,
        node.replica.status().leader,
    );
    let members = node.replica.members();
    let among = match members.len() {
        1 => "the only member".to_owned(),
        count => format!("one of {count} members"),
    };
    let leads = members.iter().find(|member| member.id == leader);
    one_line(&match leads {
        None => format!("{among}; no leader: writes and linearizable reads fail"),
        Some(_) if leader == me => format!("serving as leader; {among}"),
        Some(leader) => format!("serving; {among}, led by {}", leader.label()),
    })
}

fn one_line(text: &str) -> String {
    text.replace('\n', " ")
}
