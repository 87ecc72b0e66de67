//! The state of a running script: its cluster, member names and background tasks.

use super::line::ScriptLine;
use super::load::Load;
use super::names::Names;
use super::request::{self, AddressBook, Reply, Request};
use super::watches::Watch;
use crate::cluster::layout::Layout;
use crate::cluster::local::{CLUSTER_TIMEOUT, Cluster, Spec};
use crate::cluster::program::Program;
use crate::cluster::proxies::Wiring;
use crate::member_client::MemberClient;
use crate::wait::{Attempt, until};
use anyhow::{Context as _, Result, bail, ensure};
use lab_judges::schedule::ELECTION_TIMEOUT;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Long enough to receive the server's own timeout error, which comes after seven seconds, as in etcd.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);
/// A request counts as unanswered after this many election timeouts.
const SILENCE: u32 = 4;
const STOP_LIMIT: Duration = Duration::from_secs(10);
/// A fixed seed, so that a power cut loses the same data in every run.
const SEED: u64 = 7;

/// The state that a script's lines operate on.
pub struct ScriptState {
    dir: PathBuf,
    cluster: Option<Cluster>,
    pub(super) address_book: AddressBook,
    leases: BTreeMap<String, i64>,
    /// Requests in flight.
    asked: BTreeMap<String, JoinHandle<Reply>>,
    pub(super) watches: BTreeMap<String, Watch>,
    pub(super) loads: BTreeMap<String, Load>,
    /// Each member's term at the last `mark`.
    pub(super) mark: BTreeMap<usize, u64>,
    pub(super) random: StdRng,
    /// The members' election timeout, which is the script's unit of time.
    pub(super) election_timeout: Duration,
}

impl ScriptState {
    /// The cluster's data and logs go to `dir`.
    pub fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            cluster: None,
            address_book: AddressBook::default(),
            leases: BTreeMap::new(),
            asked: BTreeMap::new(),
            watches: BTreeMap::new(),
            loads: BTreeMap::new(),
            mark: BTreeMap::new(),
            random: StdRng::seed_from_u64(SEED),
            election_timeout: ELECTION_TIMEOUT,
        }
    }

    /// Executes a line, and returns its output.
    pub async fn perform(&mut self, line: &mut ScriptLine) -> Result<String> {
        let verb = line.verb.clone();
        match verb.as_str() {
            "start" => Box::pin(self.start(line)).await,
            "cut" => self.cut(line),
            "heal" => self.heal(line),
            "links" => self.links(line),
            "flap" => Box::pin(self.flap(line)).await,
            "kill" | "boot" | "restart" | "pause" | "resume" | "power-cut" | "lose-disk"
            | "retire" => self.strike(line),
            "enlist" => self.prepare_member(line).await,
            "wait" => Box::pin(self.wait(line)).await,
            "hold" => Box::pin(self.hold(line)).await,
            "mark" => self.set_mark(line).await,
            "elections" => self.elections(line).await,
            "watch" => self.watch(line).await,
            "told" => self.told(line).await,
            "complete" => self.complete(line).await,
            "load" => self.start_load(line),
            "stop" => self.stop_load(line).await,
            "verify" => self.verify(line).await,
            "fill" => self.fill(line).await,
            "ask" => self.ask_later(line),
            "answer" => self.answer(line).await,
            "unanswered" => self.unanswered(line).await,
            "persist" => self.persist(line).await,
            _ => {
                let either = line.take("either");
                let (mut client, question, limit) = self.question(line, RESPONSE_TIMEOUT)?;
                let reply = question.ask(&mut client, limit, &self.address_book).await;
                Ok(format_reply(&reply, either.as_deref()))
            }
        }
    }

    /// Stops the background tasks, then shuts the members down gracefully.
    pub async fn close(&mut self) -> Result<()> {
        for asked in self.asked.values() {
            asked.abort();
        }
        self.watches.clear();
        for load in self.loads.values_mut() {
            load.stop().await;
        }
        let Some(mut cluster) = self.cluster.take() else {
            return Ok(());
        };
        match cluster.terminate_all(STOP_LIMIT).await.pop() {
            None => Ok(()),
            Some((node, error)) => {
                let name = self.address_book.names.name(node);
                Err(error.context(format!("{name} did not stop as it should")))
            }
        }
    }

    /// Drops everything at once, which kills the members.
    pub fn abandon(&mut self) {
        for asked in self.asked.values() {
            asked.abort();
        }
        self.watches.clear();
        self.loads.clear();
        self.cluster = None;
    }

    /// The directory with the members' data and logs.
    pub fn dir(&self) -> &std::path::Path {
        &self.dir
    }

    pub(super) fn cluster(&mut self) -> Result<&mut Cluster> {
        self.cluster.as_mut().context("no cluster yet: start")
    }

    /// The cluster and the names of its members.
    pub(super) fn named_cluster(&self) -> Result<(&Cluster, &Names)> {
        let cluster = self.cluster.as_ref().context("no cluster yet: start")?;
        Ok((cluster, &self.address_book.names))
    }

    pub(super) fn client(&self, name: &str, deadline: Duration) -> Result<MemberClient> {
        let (cluster, names) = self.named_cluster()?;
        cluster.client(names.node(name)?, deadline)
    }

    /// The members that the rest of the line names, or all members if it names none.
    pub(super) fn nodes(&mut self, line: &mut ScriptLine) -> Result<Vec<usize>> {
        let named = line.rest();
        let (cluster, names) = self.named_cluster()?;
        if named.is_empty() || named == ["all"] {
            return Ok(cluster.nodes().collect());
        }
        names.nodes(&named)
    }

    async fn start(&mut self, line: &mut ScriptLine) -> Result<String> {
        ensure!(self.cluster.is_none(), "the cluster runs already");
        let nodes = line.number("nodes")?.unwrap_or(3);
        ensure!((1..=7).contains(&nodes), "clusters have 1 to 7 members");
        let mut spec = Spec::new(Program::Quorate, nodes, Layout::claim()?, self.dir.clone());
        spec.wiring = Wiring::Proxies;
        spec.seed = SEED;
        spec.supervised = line.flag("journals");
        if let Some(count) = line.number::<u64>("snapshot-count")? {
            spec.flags
                .extend(["--snapshot-count".to_owned(), count.to_string()]);
        }
        if let Some(ms) = line.number::<u64>("election-timeout")? {
            self.election_timeout = Duration::from_millis(ms);
            spec.flags
                .extend(["--election-timeout".to_owned(), ms.to_string()]);
        }
        line.finish()?;
        if self.dir.exists() {
            std::fs::remove_dir_all(&self.dir).context("erase what an earlier run left")?;
        }
        let mut cluster = Cluster::start(spec).await?;
        let all: Vec<usize> = cluster.nodes().collect();
        cluster.wait_serving(&all, CLUSTER_TIMEOUT).await?;
        let leader = cluster.wait_leader(&all, CLUSTER_TIMEOUT).await?;
        self.address_book.names = Names::of(leader, &all);
        self.address_book.urls = all
            .iter()
            .map(|node| (*node, cluster.peer_url(*node)))
            .collect();
        self.cluster = Some(cluster);
        Ok(format!("{} serve", self.address_book.names.list(&all)))
    }

    /// Parses `within=N`, which counts election timeouts.
    pub(super) fn within(&self, line: &mut ScriptLine) -> Result<Option<Duration>> {
        let timeouts = line.number::<u32>("within")?;
        Ok(timeouts.map(|timeouts| timeouts * self.election_timeout))
    }

    /// Parses a request line into a client, the request and its timeout.
    fn question(
        &mut self,
        line: &mut ScriptLine,
        timeout: Duration,
    ) -> Result<(MemberClient, Request, Duration)> {
        let question = request::parse(line, &mut self.leases, &self.address_book)?;
        let question = request::required(question, &line.verb)?;
        let at = line.at()?;
        let limit = self.within(line)?.unwrap_or(timeout);
        line.finish()?;
        Ok((self.client(&at, limit)?, question, limit))
    }

    fn ask_later(&mut self, line: &mut ScriptLine) -> Result<String> {
        let id = line.next("a name for the answer")?;
        line.inner()?;
        let (mut client, question, limit) = self.question(line, RESPONSE_TIMEOUT)?;
        let address_book = self.address_book.clone();
        let task =
            tokio::spawn(async move { question.ask(&mut client, limit, &address_book).await });
        let earlier = self.asked.insert(id.clone(), task);
        ensure!(earlier.is_none(), "{id} was asked already");
        Ok("asked".to_owned())
    }

    async fn answer(&mut self, line: &mut ScriptLine) -> Result<String> {
        let id = line.next("whose answer")?;
        let either = line.take("either");
        line.finish()?;
        let task = self.asked.remove(&id);
        let task = task.with_context(|| format!("{id} was not asked"))?;
        let reply = task.await.context("the question")?;
        Ok(format!("{id}: {}", format_reply(&reply, either.as_deref())))
    }

    /// Sends a request that should get no response in time, or an error that leaves its outcome unknown.
    async fn unanswered(&mut self, line: &mut ScriptLine) -> Result<String> {
        line.inner()?;
        let (mut client, question, limit) = self.question(line, SILENCE * self.election_timeout)?;
        let reply = question.ask(&mut client, limit, &self.address_book).await;
        Ok(if reply.among(&["no answer"]) {
            "no answer".to_owned()
        } else {
            reply.text
        })
    }

    /// Retries until there is a response. The request must be safe to repeat.
    async fn persist(&mut self, line: &mut ScriptLine) -> Result<String> {
        line.inner()?;
        let either = line.take("either");
        let limit = self.within(line)?.unwrap_or(CLUSTER_TIMEOUT);
        let (client, question, timeout) = self.question(line, Duration::from_secs(2))?;
        let address_book = &self.address_book;
        let reply = until("an answer", limit, async || {
            let reply = question
                .ask(&mut client.clone(), timeout, address_book)
                .await;
            if reply.is_retryable() {
                Attempt::NotYet(reply.text)
            } else {
                Attempt::Ready(reply)
            }
        });
        let reply = reply.await?;
        Ok(format_reply(&reply, either.as_deref()))
    }
}

/// `either` lists the acceptable outcomes, such as "a=1 @2 | no answer". The output hides which of them occurred.
fn format_reply(reply: &Reply, either: Option<&str>) -> String {
    let Some(either) = either else {
        return reply.text.clone();
    };
    let texts: Vec<&str> = either.split('|').map(str::trim).collect();
    if reply.among(&texts) {
        texts.join(", or ")
    } else {
        reply.text.clone()
    }
}

pub(super) fn unknown<T>(what: &str, name: &str) -> Result<T> {
    bail!("there is no {what} {name:?}")
}
