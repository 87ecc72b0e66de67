//! Conditions that a script waits for, or that must hold for some time.
//!
//! `wait CONDITION [within=N]` and `hold N CONDITION`; N counts election timeouts.

use super::line::ScriptLine;
use super::state::{ScriptState, unknown};
use crate::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use crate::cluster::process;
use crate::observe::Observation;
use crate::wait::until_ok;
use anyhow::{Context as _, Result, bail, ensure};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval};

/// The interval between two checks of a condition that must hold.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout of a request that checks a condition.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// A condition on members.
#[derive(Clone, Debug)]
enum Condition {
    /// One of these members leads, and the others follow it. If `names` is not empty, the leader gets the first name,
    /// and the followers get the rest in node order.
    Leader {
        among: Vec<usize>,
        names: Vec<String>,
    },
    /// The member leads, and the listed members follow it.
    Leads(usize, Vec<usize>),
    /// None of the members leads.
    Leaderless(Vec<usize>),
    /// None of the members reports a leader.
    NoLeader(Vec<usize>),
    /// The members serve a linearizable read.
    Serves(Vec<usize>),
    SameState(Vec<usize>),
    /// The first member lacks entries that the second has purged.
    Behind(usize, usize),
    /// The members have installed a snapshot.
    Snapshot(Vec<usize>),
    /// The members have installed no snapshot since they started, because the log had all the entries they missed.
    NoSnapshot(Vec<usize>),
    /// The member has applied the revision.
    Revision(usize, i64),
    /// A linearizable read at the member finds the key if and only if `is` is true.
    There {
        node: usize,
        key: String,
        is: bool,
    },
    /// The load has reached `target` acknowledged writes.
    Acknowledged {
        load: String,
        target: usize,
    },
    /// The watch has received nothing since the script last printed its events.
    Silent(String),
    /// The members' processes have exited.
    Ended(Vec<usize>),
}

impl ScriptState {
    pub(super) async fn wait(&mut self, line: &mut ScriptLine) -> Result<String> {
        let limit = self.within(line)?.unwrap_or(CLUSTER_TIMEOUT);
        let what = line.next("what for")?;
        let condition = self.condition(&what, line)?;
        match &condition {
            Condition::Ended(nodes) => return self.ended(nodes, limit).await,
            // Different states at the same log position are an error, so don't wait for them to converge.
            Condition::SameState(nodes) => {
                self.named_cluster()?
                    .0
                    .wait_same_state(nodes, limit)
                    .await?;
            }
            _ => {}
        }
        let text = {
            let state = &*self;
            until_ok(&what, limit, async || state.look(&condition).await).await?
        };
        if let Condition::Leader { among, names } = condition {
            self.name_leader(&among, &names).await?;
        }
        Ok(text)
    }

    pub(super) async fn hold(&mut self, line: &mut ScriptLine) -> Result<String> {
        let timeouts: u32 = line.next_number("for how many election timeouts")?;
        let what = line.next("what")?;
        let condition = self.condition(&what, line)?;
        let end = Instant::now() + timeouts * self.election_timeout;
        let mut looks = interval(POLL_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            looks.tick().await;
            let text = self.look(&condition).await;
            let text = text.with_context(|| format!("{what} does not hold"))?;
            // The condition has held for the whole time.
            if Instant::now() >= end {
                return Ok(format!("{text}, for {timeouts} election timeouts"));
            }
        }
    }

    fn condition(&mut self, what: &str, line: &mut ScriptLine) -> Result<Condition> {
        let condition = match what {
            "leader" => {
                let names = line.take("as").unwrap_or_default();
                let names = names.split([' ', ',']).filter(|name| !name.is_empty());
                let names: Vec<String> = names.map(str::to_owned).collect();
                let among = self.nodes(line)?;
                // Rename either all of these members or none. If only some kept their old names, the transcript would
                // reveal which member won, and that varies between runs.
                ensure!(
                    names.is_empty() || names.len() == among.len(),
                    "as= gives new names to all {} or to none",
                    among.len()
                );
                Condition::Leader { among, names }
            }
            "leads" => {
                let leader = line.next("who leads")?;
                let leader = self.address_book.names.node(&leader)?;
                let followers = self.address_book.names.nodes(&line.rest())?;
                Condition::Leads(leader, followers)
            }
            "leaderless" => Condition::Leaderless(self.nodes(line)?),
            "no-leader" => Condition::NoLeader(self.nodes(line)?),
            "serves" => Condition::Serves(self.nodes(line)?),
            "same-state" => Condition::SameState(self.nodes(line)?),
            "snapshot" => Condition::Snapshot(self.nodes(line)?),
            "no-snapshot" => Condition::NoSnapshot(self.nodes(line)?),
            "ended" => Condition::Ended(self.nodes(line)?),
            "behind" => {
                let (late, ahead) = (line.next("who lacks")?, line.next("who has purged")?);
                let names = &self.address_book.names;
                Condition::Behind(names.node(&late)?, names.node(&ahead)?)
            }
            "revision" => {
                let node = self.address_book.names.node(&line.next("whose")?)?;
                Condition::Revision(node, line.next_number("the revision")?)
            }
            "there" | "gone" => Condition::There {
                node: self.address_book.names.node(&line.at()?)?,
                key: line.next("the key")?,
                is: what == "there",
            },
            "acknowledged" => {
                let load = line.next("the load")?;
                let more: usize = line.next_number("how many")?;
                let Some(known) = self.loads.get(&load) else {
                    return unknown("load", &load);
                };
                Condition::Acknowledged {
                    target: known.acknowledged() + more,
                    load,
                }
            }
            "silent" => Condition::Silent(line.next("the watch")?),
            _ => bail!(
                "{what:?} is none of: leader, leads, leaderless, no-leader, serves, same-state, snapshot, \
                 no-snapshot, ended, behind, revision, there, gone, acknowledged, silent"
            ),
        };
        line.finish()?;
        Ok(condition)
    }

    /// Checks the condition once, and describes it for the transcript.
    #[expect(clippy::too_many_lines, reason = "one arm for each condition")]
    async fn look(&self, condition: &Condition) -> Result<String> {
        let (cluster, names) = self.named_cluster()?;
        match condition {
            Condition::Leads(leader, followers) => {
                let all: Vec<usize> = followers.iter().copied().chain([*leader]).collect();
                let leads = leading(cluster, &all).await?;
                ensure!(leads == *leader, "{} leads", names.name(leads));
                let mut text = format!("{} leads", names.name(*leader));
                if !followers.is_empty() {
                    text = format!("{text} {}", names.list(followers));
                }
                Ok(text)
            }
            Condition::Leader { among, .. } => {
                leading(cluster, among).await?;
                Ok(match among.as_slice() {
                    [one] => format!("{} leads", names.name(*one)),
                    _ => format!("one of {} leads", names.list(among)),
                })
            }
            Condition::Leaderless(nodes) => {
                for node in nodes {
                    let seen = look(cluster, *node).await?;
                    ensure!(!seen.is_leader(), "{} leads", names.name(*node));
                }
                Ok(format!("none of {} leads", names.list(nodes)))
            }
            Condition::NoLeader(nodes) => {
                for node in nodes {
                    let seen = look(cluster, *node).await?;
                    ensure!(seen.leader == 0, "{} names a leader", names.name(*node));
                }
                Ok(format!("{}: no leader known", names.list(nodes)))
            }
            Condition::Serves(nodes) => {
                for node in nodes {
                    let read = cluster.client(*node, CHECK_TIMEOUT)?.get("serves").await;
                    read.with_context(|| names.name(*node))?;
                }
                Ok(format!(
                    "{}: linearizable reads are answered",
                    names.list(nodes)
                ))
            }
            Condition::SameState(nodes) => {
                same_state(cluster, nodes).await?;
                Ok(format!("{}: the same state", names.list(nodes)))
            }
            Condition::Behind(late, ahead) => {
                let has = look(cluster, *late).await?.last_log_index;
                let purged = look(cluster, *ahead).await?.purged_index;
                ensure!(has < purged, "it has {has}, purged is {purged}");
                let (late, ahead) = (names.name(*late), names.name(*ahead));
                Ok(format!("{late} lacks what {ahead} has purged from its log"))
            }
            Condition::Snapshot(nodes) => {
                for node in nodes {
                    let seen = look(cluster, *node).await?;
                    ensure!(seen.snapshots_installed > 0, "none was installed");
                }
                Ok(format!("{}: a snapshot was installed", names.list(nodes)))
            }
            Condition::NoSnapshot(nodes) => {
                for node in nodes {
                    let seen = look(cluster, *node).await?;
                    ensure!(seen.snapshots_installed == 0, "one was installed");
                }
                Ok(format!("{}: no snapshot was needed", names.list(nodes)))
            }
            Condition::Revision(node, revision) => {
                let seen = look(cluster, *node).await?.revision;
                ensure!(seen >= *revision, "it has revision {seen}");
                Ok(format!("{} has revision {revision}", names.name(*node)))
            }
            Condition::There { node, key, is } => {
                let read = cluster.client(*node, CHECK_TIMEOUT)?.get(key.clone()).await;
                let (_, found) = read.with_context(|| names.name(*node))?;
                ensure!(found.is_some() == *is, "{key}: {}", found.is_some());
                Ok(format!("{key} is {}", if *is { "there" } else { "gone" }))
            }
            Condition::Acknowledged { load, target } => {
                let Some(known) = self.loads.get(load) else {
                    return unknown("load", load);
                };
                let now = known.acknowledged();
                ensure!(now >= *target, "{now} of {target}: {}", known.last_error());
                Ok(format!("writes of {load} are acknowledged"))
            }
            Condition::Silent(watch) => {
                let Some(known) = self.watches.get(watch) else {
                    return unknown("watch", watch);
                };
                ensure!(!known.has_news(), "{watch} was told something");
                Ok(format!("{watch} is told nothing"))
            }
            Condition::Ended(_) => bail!("wait for it: it ends once"),
        }
    }

    async fn ended(&mut self, nodes: &[usize], limit: Duration) -> Result<String> {
        for node in nodes {
            let member = self.cluster()?.member(*node)?;
            // The process may have exited already.
            if member.pid().is_some() {
                process::exit_status(member, limit).await?;
            }
        }
        Ok(format!("{}: ended", self.address_book.names.list(nodes)))
    }

    /// Gives the first name to the leader, and the rest to the other members of `among` in node order.
    async fn name_leader(&mut self, among: &[usize], given: &[String]) -> Result<()> {
        let Some((first, rest)) = given.split_first() else {
            return Ok(());
        };
        let (cluster, _) = self.named_cluster()?;
        let leads = cluster.wait_leader(among, CLUSTER_TIMEOUT).await?;
        self.address_book.names.give(first, leads);
        let others = among.iter().filter(|node| **node != leads);
        for (name, node) in rest.iter().zip(others) {
            self.address_book.names.give(name, *node);
        }
        Ok(())
    }

    /// `mark [NAMES]`: records the members' terms.
    pub(super) async fn set_mark(&mut self, line: &mut ScriptLine) -> Result<String> {
        let nodes = self.nodes(line)?;
        line.finish()?;
        let mut terms = BTreeMap::new();
        for node in nodes {
            terms.insert(node, look(self.named_cluster()?.0, node).await?.term);
        }
        self.mark = terms;
        Ok("remembered".to_owned())
    }

    /// `elections [NAMES]`: reports whether any of the members has a later term than those recorded by `mark`. Fails if
    /// a member's term has decreased.
    pub(super) async fn elections(&mut self, line: &mut ScriptLine) -> Result<String> {
        let nodes = self.nodes(line)?;
        line.finish()?;
        let before = self.mark.values().max();
        let before = *before.context("nothing was remembered: mark")?;
        let mut latest = 0;
        for node in nodes {
            let (cluster, names) = self.named_cluster()?;
            let term = look(cluster, node).await?.term;
            let own = self.mark.get(&node).copied().unwrap_or(0);
            ensure!(
                term >= own,
                "{} knew term {own}, and knows {term}",
                names.name(node)
            );
            latest = latest.max(term);
        }
        Ok(match latest.cmp(&before) {
            Ordering::Less => "an earlier term",
            Ordering::Equal => "the same term",
            Ordering::Greater => "a later term",
        }
        .to_owned())
    }
}

async fn look(cluster: &Cluster, node: usize) -> Result<Observation> {
    cluster.observer(node)?.observe(false, CHECK_TIMEOUT).await
}

/// The member of `among` that leads. Fails unless the others follow it.
async fn leading(cluster: &Cluster, among: &[usize]) -> Result<usize> {
    let mut seen = Vec::new();
    for node in among {
        seen.push((*node, look(cluster, *node).await?));
    }
    let leader = seen.iter().find(|(_, observation)| observation.is_leader());
    let (node, leader) = leader.context("nobody leads")?;
    let mut others = seen.iter();
    let follow = others.all(|(_, observation)| observation.leader == leader.member_id);
    ensure!(follow, "not all follow");
    Ok(*node)
}

/// Fails unless the nodes have applied the same log position and hold the same state.
async fn same_state(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    let mut first = None;
    for node in nodes {
        let seen = cluster.observe(*node, true).await?;
        let fingerprint = seen.fingerprint.context("no hash")?;
        let first = first.get_or_insert_with(|| fingerprint.clone());
        ensure!(*first == fingerprint, "{first} and {fingerprint}");
    }
    Ok(())
}
