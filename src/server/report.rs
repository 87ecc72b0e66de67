//! What whoever started the process is told of the member: that it serves, how it is, and that it lives.

use crate::env::Supervisor;
use crate::node::{Node, Progress};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// A start may take as long as it takes: the other founders may be installed tomorrow. So its time limit is put off again
/// and again, as long as this thread turns.
const EXTEND_EVERY: Duration = Duration::from_secs(10);
const EXTENSION: Duration = Duration::from_secs(60);
/// How often it is looked whether there is something new to tell.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// What [`mod@super::serve`] says of a member while it runs.
#[derive(Clone)]
pub(super) struct Vitals {
    pub(super) progress: Progress,
    /// While it serves.
    pub(super) node: Arc<watch::Sender<Option<Arc<Node>>>>,
}

impl Default for Vitals {
    fn default() -> Self {
        Self {
            progress: Progress::default(),
            node: Arc::new(watch::Sender::new(None)),
        }
    }
}

/// Runs until the member stops.
pub(super) async fn run(supervisor: Arc<Supervisor>, vitals: Vitals) {
    let mut serving = vitals.node.subscribe();
    tell_start(&supervisor, &vitals.progress, &mut serving).await;
    // Three chances for each deadline: a datagram is lost where the socket is full.
    let time_limit = supervisor.watchdog();
    let pause = time_limit.map_or(LOOK_EVERY, |time_limit| (time_limit / 3).min(LOOK_EVERY));
    let (mut is_told, mut is_deaf) = (false, false);
    let mut last = String::new();
    loop {
        let Some(node) = serving.borrow_and_update().clone() else {
            return;
        };
        let mut lines = String::new();
        if !is_told {
            lines.push_str("READY=1\n");
        }
        let state = state(&node);
        if state != last {
            lines.push_str(&format!("STATUS={state}\n"));
        }
        if let Some(time_limit) = time_limit
            && timeout(pause, node.replica.has_pulse(time_limit)).await == Ok(true)
        {
            lines.push_str("WATCHDOG=1\n");
        }
        drop(node);
        if !lines.is_empty() {
            match supervisor.tell(&lines) {
                Ok(()) => (is_told, is_deaf, last) = (true, false, state),
                Err(error) if !is_deaf => {
                    is_deaf = true;
                    tracing::warn!(%error, "cannot notify the service manager");
                }
                // It is told again and again all the same.
                Err(_) => {}
            }
        }
        tokio::select! {
            () = sleep(pause) => {}
            _ = serving.changed() => {}
        }
    }
}

/// Until it serves.
async fn tell_start(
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
        // It is told again soon.
        supervisor.tell(&lines).ok();
        tokio::select! {
            _ = serving.wait_for(Option::is_some) => return,
            _ = stage.changed() => {}
            () = sleep(EXTEND_EVERY) => {}
        }
    }
}

/// The last word. Why a member ended by itself then stands in `systemctl status`.
pub(super) fn end(supervisor: &Supervisor, served: &anyhow::Result<()>) {
    let state = match served {
        Ok(()) => "stopped".to_owned(),
        Err(error) => one_line(&format!("{error:#}")),
    };
    let told = supervisor.tell(&format!("STOPPING=1\nSTATUS={state}\n"));
    if let Err(error) = told {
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
