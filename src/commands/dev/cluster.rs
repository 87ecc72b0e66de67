//! A running cluster: its members, plus the load, monitoring and fault injection around them.

use super::chaos::{Chaos, ChaosProxy};
use super::live::Live;
use super::load::Load;
use super::machine::Factory;
use super::members::Members;
use super::places::name;
use super::plan::Plan;
use super::site::Site;
use super::storm::Storm;
use super::terminal::say;
use super::upstream::Upstream;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::env::{Env, Listener};
use quorate_client::Client;
use quorate_proto::etcdserverpb::{RangeRequest, StatusRequest};
use quorate_server::api::{self, HttpFallback, Port, ServingThreads};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The startup timeout. It is long enough for a busy machine, so a cluster that exceeds it is broken.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a request that changes the leader.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A running cluster. Dropping it kills the members.
pub(super) struct Cluster {
    pub(super) env: Env,
    pub(super) plan: Plan,
    pub(super) members: Arc<Mutex<Members>>,
    pub(super) load: Arc<Load>,
    pub(super) live: Live,
    pub(super) storm: Arc<Storm>,
    /// Dropping it closes the listeners.
    stop: watch::Sender<bool>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.members.lock().end();
    }
}

impl Cluster {
    /// Starts the members without waiting for them. `has_load` says whether the caller will run the load.
    pub(super) async fn start(plan: Plan, has_load: bool, env: &Env) -> Result<Self> {
        let members = Arc::new(Mutex::new(Members::start(Factory::new(&plan, env)).await?));
        let clients = plan
            .places
            .slots()
            .map(|member| client(env, &plan, member, CALL_TIMEOUT));
        let run = env.randomness.next_u64() % 1_000_000;
        let load = Arc::new(Load::new(clients.collect(), members.clone(), run));
        let live = Live::new(env, members.clone(), load.clone());
        let random = env.randomness.clone();
        Ok(Self {
            env: env.clone(),
            plan,
            storm: Storm::new(
                members.clone(),
                live.clone(),
                load.clone(),
                !has_load,
                random,
            ),
            members,
            load,
            live,
            stop: watch::Sender::new(false),
        })
    }

    /// Sends every member SIGTERM, and waits until all have exited.
    pub(super) async fn shut_down(&self) {
        self.members.lock().terminate();
        for member in self.plan.places.slots() {
            while self.members.lock().pid(member).is_some() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// A client of one member, whose calls take at most `limit`.
    pub(super) fn client(&self, member: usize, limit: Duration) -> Client {
        client(&self.env, &self.plan, member, limit)
    }

    /// A client that can use any member.
    pub(super) fn client_of_all(&self) -> Client {
        let members = self.plan.places.members();
        let all: Vec<_> = members.map(|member| self.plan.direct(member)).collect();
        Client::new(&self.env.network, &all, CALL_TIMEOUT, CALL_TIMEOUT)
    }

    /// Waits until every member answers a linearizable read, learns their IDs, and returns the leader.
    pub(super) async fn wait_until_serving(&self) -> Result<usize> {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut leader = 0;
        let present = self.members.lock().present();
        for member in present.iter().copied() {
            let client = self.client(member, CALL_TIMEOUT);
            let any = RangeRequest {
                key: Bytes::from_static(b"\0"),
                ..RangeRequest::default()
            };
            while client.range(any.clone()).await.is_err() {
                self.members.lock().all_run()?;
                ensure!(
                    Instant::now() < deadline,
                    "{} did not start within {START_TIMEOUT:?}",
                    name(member)
                );
                sleep(POLL_INTERVAL).await;
            }
            let status = client.status(StatusRequest {}).await;
            let status = status.context("cannot get a member's status")?;
            let id = status.header.map_or(0, |header| header.member_id);
            self.members.lock().learn_id(member, id);
            leader = status.leader;
        }
        let members = self.members.lock();
        let is_leader = |member: &usize| members.id(*member) == leader;
        Ok(present.into_iter().find(is_leader).unwrap_or(0))
    }

    /// Serves the web page and the `/dev/` endpoints until the cluster is dropped.
    pub(super) fn serve_page(&self, listener: Box<dyn Listener>) -> Result<()> {
        let upstream = self.plan.places.slots().map(|member| self.upstream(member));
        let upstream = upstream.collect::<Result<_>>()?;
        let site = Site::new(
            self.env.network.clone(),
            self.members.clone(),
            self.live.clone(),
            self.storm.clone(),
            upstream,
        );
        let (live, storm) = (self.live.clone(), self.storm.clone());
        drop(tokio::spawn(
            live.run(self.env.clone(), move || storm.for_page()),
        ));
        self.serve(listener, site);
        Ok(())
    }

    /// Runs the [`Chaos`] proxy on the members' client addresses. The plan must have configured the members to listen
    /// on other ports.
    pub(super) async fn serve_chaos(&self, seed: u64) -> Result<()> {
        let places = self.plan.places;
        let clients = (1..=self.plan.founders).map(|member| self.client(member, CHANGE_TIMEOUT));
        let chaos = Arc::new(Chaos::new(seed, clients.collect(), |what| say(&what)));
        for member in places.members() {
            let proxy = ChaosProxy {
                chaos: chaos.clone(),
                member: self.upstream(member)?,
            };
            let listener = self.env.network.listen(&places.client(member)).await;
            self.serve(listener.context("cannot listen for clients")?, proxy);
        }
        Ok(())
    }

    fn upstream(&self, member: usize) -> Result<Upstream> {
        Upstream::to(&self.env.network, &self.plan.direct(member))
    }

    /// Serves `http` until the cluster is dropped.
    pub(super) fn serve(&self, listener: Box<dyn Listener>, http: impl HttpFallback) {
        let port = Port {
            grpc: None,
            http: Arc::new(http),
        };
        let (gate, threads) = (api::Gate::open(port), ServingThreads::default());
        drop(tokio::spawn(api::serve(
            listener,
            gate,
            threads,
            self.stop.subscribe(),
        )));
    }
}

fn client(env: &Env, plan: &Plan, member: usize, limit: Duration) -> Client {
    Client::new(&env.network, &[plan.direct(member)], CALL_TIMEOUT, limit)
}
