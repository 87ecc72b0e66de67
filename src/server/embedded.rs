//! A member inside another program. It runs on its own threads, and leaves the process's signals, hooks and logging alone.

use super::report::Vitals;
use super::serve;
use crate::start::{Recovery, has_member};
use anyhow::{Context, anyhow, bail};
use quorate_base::config::{self, Config, Start};
use quorate_base::env::Env;
use quorate_base::env::local_members::ADMIN_SOCKET;
use quorate_base::env::tasks::{Fuse, spawn};
use quorate_base::types::NodeId;
use quorate_client::{CALL_TIMEOUT, Client, DIAL_TIMEOUT};
use quorate_node::Node;
use quorate_raft::LeaderHint;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long the threads of a member that has stopped get to end. One of them may hang on a dead disk.
const THREADS_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of one wait for a leader change. It can be long, because every change ends the wait.
const LEADER_WAIT: Duration = Duration::from_secs(3600);

/// Who leads the cluster, as far as one member knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leadership {
    /// The leader's member ID. It is `None` during an election, and while this member doesn't serve.
    pub leader: Option<NodeId>,
    pub is_this_member: bool,
}

/// A running member. If you drop it, it shuts down in the background.
pub struct Member {
    stop: watch::Sender<bool>,
    client: Client,
    is_ready: watch::Receiver<bool>,
    leadership: watch::Receiver<Leadership>,
    outcome: watch::Receiver<Option<Result<(), String>>>,
    fuse: Arc<Fuse>,
}

/// Starts a member with the flags of `quorate serve`. It ignores the environment's variables.
pub fn start_with_flags(flags: impl IntoIterator<Item: Into<String>>) -> anyhow::Result<Member> {
    let flags = flags.into_iter().map(Into::into);
    let line = config::read_for_member(flags, [], &has_member)?;
    let Start::Serve(config) = line.start else {
        bail!("these flags only print a text, and start no member");
    };
    for warning in line.warnings {
        tracing::warn!("{warning}");
    }
    start(*config, Env::real())
}

/// Starts a member, and returns at once. [`Member::ready`] reports whether the start has worked.
pub fn start(config: Config, env: Env) -> anyhow::Result<Member> {
    start_with(config, Recovery::EMBEDDED, env)
}

/// Like [`start`], but `force_new_cluster` continues at the member's own revision, as in etcd.
pub fn start_keeping_revisions(config: Config, env: Env) -> anyhow::Result<Member> {
    start_with(config, Recovery::KEEPING_REVISIONS, env)
}

fn start_with(config: Config, recovery: Recovery<'static>, env: Env) -> anyhow::Result<Member> {
    let socket = std::path::absolute(config.data_dir.join(ADMIN_SOCKET))?;
    let socket = socket.to_str();
    let socket = socket.context("the data directory's path is not valid UTF-8")?;
    let endpoints = [format!("unix:{socket}")];
    let client = Client::new(&env.network, &endpoints, DIAL_TIMEOUT, CALL_TIMEOUT)
        .with_randomness(env.randomness.clone());
    let (stop, stopping) = watch::channel(false);
    let (set_ready, is_ready) = watch::channel(false);
    let (set_leadership, leadership) = watch::channel(Leadership::default());
    let (set_outcome, outcome) = watch::channel(None);
    let (threads, fuse) = (env.threads.clone(), Arc::new(Fuse::default()));
    let main = async move {
        let vitals = Vitals::default();
        let news = News {
            is_ready: set_ready,
            leadership: set_leadership,
        };
        spawn(news.follow(vitals.node.subscribe()));
        let served = Box::pin(serve::member(config, recovery, env, vitals, stopping)).await;
        set_outcome.send_replace(Some(served.map_err(|error| format!("{error:#}"))));
    };
    let started = fuse.cover(|| threads.runtime("quorate", Box::pin(main)));
    started.context("cannot start the member's thread")?;
    Ok(Member {
        stop,
        client,
        is_ready,
        leadership,
        outcome,
        fuse,
    })
}

impl Member {
    /// Waits until the member has caught up with a quorum, and serves clients. Fails if it stops first.
    pub async fn ready(&self) -> anyhow::Result<()> {
        if self.is_ready.clone().wait_for(|it| *it).await.is_ok() {
            return Ok(());
        }
        self.stopped().await?;
        bail!("the member has stopped")
    }

    /// A client of this member alone. It needs no certificate or password, and acts as `root`.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Tracks which member is the leader. A leader can be deposed without knowing it yet, so use [`Client::campaign`]
    /// for work that only one copy of your program may do.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Waits until the member has stopped, and has released its ports and its data directory. Fails if the cause was an error or
    /// a panic. Cancel safe.
    pub async fn stopped(&self) -> anyhow::Result<()> {
        let mut outcome = self.outcome.clone();
        tokio::select! {
            _ = outcome.wait_for(Option::is_some) => {}
            () = self.fuse.blown() => {}
        }
        let ended = timeout(THREADS_TIMEOUT, self.fuse.threads_ended()).await;
        if let Some(panic) = self.fuse.panic() {
            bail!("the member has stopped, because it panicked: {panic}");
        }
        let outcome = self.outcome.borrow().clone();
        outcome.transpose().map_err(|error| anyhow!(error))?;
        ended.context("the member has stopped, but some of its threads haven't ended")
    }

    /// Lets the running calls finish, hands leadership over, and waits until the member has [stopped](Self::stopped).
    pub async fn shutdown(self) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        self.stopped().await
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}

/// The state that a member publishes to its handle.
struct News {
    is_ready: watch::Sender<bool>,
    leadership: watch::Sender<Leadership>,
}

impl News {
    async fn follow(self, mut serving: watch::Receiver<Option<Arc<Node>>>) {
        loop {
            // Don't hold on to the node, because a repair must be able to close the node's files.
            let node = serving.borrow_and_update().clone();
            let leaders = node.map(|it| (it.replica.identity.member_id, it.replica.leader_watch()));
            let follow = async {
                let Some((me, mut leaders)) = leaders else {
                    self.tell(false, Leadership::default());
                    return pending().await;
                };
                loop {
                    let leader = match leaders.hint() {
                        LeaderHint::Me => Some(me),
                        LeaderHint::Other(leader, _) => Some(leader),
                        LeaderHint::Unknown => None,
                    };
                    let now = Leadership {
                        leader,
                        is_this_member: leader == Some(me),
                    };
                    self.tell(true, now);
                    leaders.changed(LEADER_WAIT).await;
                }
            };
            tokio::select! {
                () = follow => {}
                changed = serving.changed() => if changed.is_err() {
                    return;
                },
            }
        }
    }

    fn tell(&self, is_ready: bool, now: Leadership) {
        self.leadership
            .send_if_modified(|it| std::mem::replace(it, now) != now);
        self.is_ready.send_replace(is_ready);
    }
}

impl Drop for News {
    /// Reports that the member no longer serves. This also runs after a panic.
    fn drop(&mut self) {
        self.tell(false, Leadership::default());
    }
}
