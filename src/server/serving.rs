//! A member whose consensus is running. It admits clients once the member is ready, and serves them until it stops.

use super::front::Front;
use super::report::Vitals;
use crate::api::{EtcdService, Limits};
use crate::http::Site;
use crate::loops::raft_loop::RaftLoop;
use crate::start::provisional::Provisional;
use crate::start::{first_user, newcomer, peer_url, stateful_set};
use anyhow::Context;
use futures_util::future::OptionFuture;
use quorate_base::config::Config;
use quorate_base::env::Env;
use quorate_base::env::tasks::TaskSet;
use quorate_base::telemetry::audit::AuditLog;
use quorate_base::types::{HexId, NodeId};
use quorate_diagnosis::{Certificates, Monitor};
use quorate_node::{
    ArchiveTask, Availability, Deployment, Node, NodeError, Running, Upkeep, conflict_text,
};
use quorate_raft::RELAYED_QUEUE_MAX;
use quorate_store::state_machine::command::{Caller, Command, MemberAttributes};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// How often a member updates the advice on `/readyz` while it doesn't serve. Otherwise it waits five times as long.
const ADVICE_INTERVAL: Duration = Duration::from_secs(1);
const PUBLISH_RETRY: Duration = Duration::from_millis(100);
/// How long a member that has left the cluster waits for the other members to confirm its removal. That confirmation
/// stops the member.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long running calls get to finish if consensus has ended before the member was ready.
const UNSTARTED_GRACE: Duration = Duration::from_millis(300);
/// How often a starting member updates its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Serving<'a> {
    config: &'a Config,
    env: &'a Env,
    vitals: &'a Vitals,
    raft_loop: &'a RaftLoop,
    node: Arc<Node>,
    service: EtcdService,
    site: Site,
    provisional: Arc<Provisional>,
    pub(super) archive: ArchiveTask,
    _tasks: TaskSet<()>,
}

impl<'a> Serving<'a> {
    pub(super) fn start(
        running: Running,
        certificates: Certificates,
        config: &'a Config,
        env: &'a Env,
        vitals: &'a Vitals,
        raft_loop: &'a RaftLoop,
    ) -> anyhow::Result<Self> {
        let main = Handle::current();
        let _on_rafts_loop = raft_loop.runtime.enter();
        let (relayed, relayed_calls) = mpsc::channel(RELAYED_QUEUE_MAX);
        let node =
            Node::start(&running, relayed, config, env).context("cannot start the API tasks")?;
        let archive = ArchiveTask::start(&node, &running, config, env)?;
        let audit = config.audit_log.as_ref();
        let audit =
            audit.map(|output| AuditLog::open(output, env).context("cannot open the audit log"));
        let service = EtcdService::new(
            node.clone(),
            Limits::of(config),
            audit.transpose()?.map(Arc::new),
        );
        let upkeep = Upkeep::new(node.clone(), &running, config, env)
            .context("cannot start the periodic checks")?;
        let consensus = running.consensus;
        let mut tasks = TaskSet::new();
        tasks.spawn(upkeep.run());
        let provisional = Arc::new(Provisional::new(consensus, env.clock.clone()));
        if provisional.is_pending() {
            // Start now, so that a leader proposes the jump before any lease can expire.
            let provisional = provisional.clone();
            tasks.spawn(async move { provisional.leave().await });
        }
        // Answer relayed calls on the main runtime, because they can be a heavy load: another member can relay all of
        // its clients' calls.
        tasks.spawn_on(service.clone().answer_relayed(relayed_calls), &main);
        let monitor = Monitor::new(
            node.clone(),
            certificates,
            vitals.process.clone(),
            config,
            env,
        )
        .context("cannot start the diagnosis")?;
        let site = Site::new(node.clone(), service.clone(), monitor, config)?;
        tasks.spawn(site.clone().monitor());
        Ok(Self {
            config,
            env,
            vitals,
            raft_loop,
            site,
            provisional,
            node,
            service,
            archive,
            _tasks: tasks,
        })
    }

    /// Serves clients until the member is asked to stop or consensus ends. If consensus ends, the ports stay open, and the
    /// returned `Front` answers health probes.
    pub(super) async fn serve(
        &self,
        mut front: Front,
        progress_log: TaskSet<()>,
        mut stop: watch::Receiver<bool>,
        mut over: watch::Receiver<bool>,
    ) -> anyhow::Result<Option<Front>> {
        let (config, env, node) = (self.config, self.env, &self.node);
        let mut tasks = TaskSet::new();
        tasks.spawn(newcomer::delete_former_data(
            config.clone(),
            node.clone(),
            env.clone(),
        ));
        let set = Deployment::of(config).stateful_set();
        if set.is_some() {
            tasks.spawn(follow_set(config.clone(), node.clone(), env.clone()));
        }
        front
            .open_admin_socket(&self.service, &self.site, config, env)
            .await;
        let open = async {
            Box::pin(self.wait_until_ready(&front)).await?;
            drop(progress_log);
            front.open(&self.service, &self.site);
            tokio::join!(self.publish(), self.keep_advising());
            pending().await
        };
        let served = tokio::select! {
            biased;
            _ = over.wait_for(|over| *over) => {
                node.end_streams();
                Ok(())
            }
            _ = stop.wait_for(|stop| *stop) => Ok(()),
            failed = open => failed,
        };
        drop(tasks);
        self.vitals.progress.set_stage("stopping");
        self.vitals.node.send_replace(None);
        let next = match *over.borrow() && !*stop.borrow() {
            true => Some(front.successor(config, env, self.vitals, self.raft_loop)),
            false => None,
        };
        let next = OptionFuture::from(next).await.transpose();
        match next {
            // Don't wait long for calls that are held at a gate that never opened, because they only delay the next
            // start.
            Ok(Some(_)) if !node.availability.now().has_started() => {
                drop(timeout(UNSTARTED_GRACE, front.close(node)).await);
            }
            _ => front.close(node).await,
        }
        if let Some(set) = set.filter(|_| !*over.borrow())
            && stateful_set::leave_if_unwanted(config, set, node, env).await
        {
            drop(timeout(REMOVAL_TIMEOUT, over.wait_for(|over| *over)).await);
        }
        served.and(next)
    }

    pub(super) fn member_id(&self) -> NodeId {
        self.node.replica.identity.member_id
    }

    /// Returns when the member has caught up with a quorum, its revision is no longer provisional, and the configured root
    /// password, if any, is in effect.
    async fn wait_until_ready(&self, front: &Front) -> anyhow::Result<()> {
        let (node, progress) = (&self.node, &self.vitals.progress);
        let password = self.config.root_password.as_ref();
        let (mut before, mut shows_data) = (Availability::Starting, false);
        let (advise, size_advice) = watch::channel(None);
        let mut advisor = TaskSet::new();
        if Deployment::of(self.config).stateful_set().is_some() {
            let (config, env) = (self.config.clone(), self.env.clone());
            // If this fails, so does `follow_set`, which logs the reason.
            advisor.spawn(stateful_set::advise_on_size(
                config,
                node.clone(),
                env,
                advise,
            ));
        }
        loop {
            let state = node.availability.now();
            if state.has_started() {
                break;
            }
            let is_protected = (password.is_none() || node.replica.is_auth_enabled())
                && !self.provisional.is_pending();
            if std::mem::replace(&mut before, state) != state {
                shows_data = state == Availability::Stranded
                    && is_protected
                    && node.auth.has_current_auth().await;
            }
            match shows_data {
                _ if is_protected && node.availability.detour().is_some() => {
                    front.open_to_all(&self.service, &self.site);
                }
                // `show_data` keeps some clients waiting so that they use another member. There is no other member, so
                // admit them all.
                true if node.replica.is_stuck_alone() => {
                    front.open_to_all(&self.service, &self.site);
                }
                true => front.show_data(&self.service, &self.site),
                false => front.show_progress(&self.site),
            }
            let advice = self.advice().or_else(|| size_advice.borrow().clone());
            let advice = advice.map_or_else(String::new, |advice| format!(". {advice}"));
            progress.set_stage_with_advice(&stage(node), &advice);
            self.site.set_advice(advice);
            timeout(
                PROGRESS_INTERVAL,
                node.availability.becomes(|next| next != state),
            )
            .await
            .ok();
        }
        drop(advisor);
        self.provisional.ensure_left(progress).await;
        peer_url::register_if_alone(self.config, node).await;
        if let Some(password) = password {
            first_user::ensure(node, password, progress).await?;
            first_user::warn_if_different(node, password, &self.config.data_dir).await;
        }
        Ok(())
    }

    /// What the operator should do if this member has no leader.
    fn advice(&self) -> Option<String> {
        match self.node.inspector.history_conflict() {
            Some(conflict) => Some(format!(
                "This member's history differs from a peer's: {}",
                conflict_text(&conflict)
            )),
            None => peer_url::advice(self.config, &self.node),
        }
    }

    /// Keeps the advice on `/readyz` up to date, and logs a conflict of histories.
    ///
    /// This continues after startup. A member that its peers can't dial may still complete its startup, using the
    /// connections that it opened itself. It needs the advice when it later loses its leader.
    async fn keep_advising(&self) {
        let mut logged = None;
        loop {
            self.site.set_advice(
                self.advice()
                    .map(|it| format!(". {it}"))
                    .unwrap_or_default(),
            );
            let conflict = self.node.inspector.history_conflict();
            let choices = conflict
                .as_ref()
                .map(|it| (it.keep_own.clone(), it.keep_theirs.clone()));
            if std::mem::replace(&mut logged, choices) != logged
                && let Some(conflict) = conflict
            {
                tracing::error!("{}", conflict_text(&conflict));
            }
            let availability = &self.node.availability;
            let state = availability.now();
            let pause = ADVICE_INTERVAL * if state == Availability::Serving { 5 } else { 1 };
            let next = self.node.replica.ticker().next(pause);
            let stops = availability.becomes(|it| state == Availability::Serving && it != state);
            timeout_at(next, stops).await.ok();
        }
    }

    /// Publishes this member's name and client URLs. That is idempotent, so an unknown outcome is retried.
    async fn publish(&self) {
        let (config, node) = (self.config, &self.node);
        let identity = &node.replica.identity;
        let command = Command::PublishMember(MemberAttributes {
            node: identity.member_id,
            name: config.name.clone(),
            client_urls: config.advertise_client_urls.clone(),
        });
        // Wait until the member ID is bound to this data directory.
        if !node.membership.claimed().await {
            return;
        }
        loop {
            let (command, deadline) = (command.clone(), Instant::now() + config.request_timeout());
            let published = node
                .writes
                .propose_and_wait(&Caller::Nobody, command, deadline);
            match published.await {
                Ok(_) => break,
                Err(NodeError::Stopped) => return,
                Err(error) => tracing::warn!(%error, "cannot publish local member to cluster yet"),
            }
            sleep(PUBLISH_RETRY).await;
        }
        tracing::info!(
            member = %HexId(identity.member_id),
            cluster = %HexId(identity.cluster_id),
            name = %identity.name,
            "published local member to cluster through raft"
        );
        tracing::info!("ready to serve client requests");
        self.vitals.node.send_replace(Some(node.clone()));
    }
}

/// Describes what a starting member is waiting for after consensus has started.
fn stage(node: &Node) -> String {
    if node.replica.is_stuck() {
        return "its state is damaged, so it cannot apply the next entry".to_owned();
    }
    if node.replica.has_diverged() {
        return "its state differs from the majority's, so it waits for a copy".to_owned();
    }
    let status = node.replica.raft_status();
    if status.leader.is_none() {
        return "waiting for a quorum".to_owned();
    }
    let applied = status.applied.map_or(0, |at| at.index);
    let peers = node.peer_meters().all();
    let received = peers.iter().map(|(_, peer)| peer.traffic.received());
    let megabytes = received.sum::<u64>() / 1_000_000;
    format!(
        "catching up with the leader: {megabytes} MB received, log applied up to entry {applied}"
    )
}

async fn follow_set(config: Config, node: Arc<Node>, env: Env) {
    if let Err(error) = stateful_set::follow(config, node, env).await {
        tracing::warn!(
            error = format!("{error:#}"),
            "cannot follow the StatefulSet"
        );
    }
}
