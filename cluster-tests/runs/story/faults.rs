//! Script commands that inject faults into links and processes.

use super::line::ScriptLine;
use super::state::ScriptState;
use crate::cluster::link_state::{Cut, LinkState, LinkStates};
use crate::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use crate::cluster::program;
use crate::cluster::topology::Topology;
use crate::wait::until_ok;
use anyhow::{Context as _, Result, bail, ensure};
use lab_judges::schedule::effect::effect;
use lab_judges::schedule::fault::{Fault, Shape, describe_link};
use lab_judges::schedule::roles::Roles;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::Value;

impl ScriptState {
    /// `cut "leader | f1 f2"` or `cut shape=bridge`, with `[how=drop|reset|new-only]`: partitions the network. Earlier
    /// partitions remain, unless the line has `instead`.
    pub(super) fn cut(&mut self, line: &mut ScriptLine) -> Result<String> {
        let how = match line.take("how").as_deref() {
            None | Some("drop") => Cut::Drop,
            Some("reset") => Cut::Reset,
            Some("new-only") => Cut::NewOnly,
            Some(other) => bail!("how={other}: drop, reset or new-only"),
        };
        let topology = match line.take("shape") {
            Some(shape) => self.shape(&shape)?,
            None => {
                let text = line.next("who is cut from whom")?;
                self.named_cluster()?.1.topology(&text)?
            }
        };
        let before = if line.flag("instead") {
            LinkStates::clear()
        } else {
            self.cluster()?.links().clone()
        };
        line.finish()?;
        ensure!(!topology.is_healed(), "this cuts nothing");
        let cluster = self.cluster()?;
        let links = before.and(&LinkStates::cut(topology.cuts(), how));
        cluster.set_links(&links)?;
        Ok(self.address_book.names.cuts(&topology))
    }

    /// Resolves one of the schedules' partition shapes, using the member named `leader` as the leader.
    fn shape(&self, name: &str) -> Result<Topology> {
        let shape: Shape = serde_json::from_value(Value::String(name.to_owned()))
            .with_context(|| format!("there is no shape {name:?}"))?;
        let (cluster, names) = self.named_cluster()?;
        let leader = names.node("leader")?;
        let mut order = vec![leader];
        order.extend(cluster.nodes().filter(|node| *node != leader));
        let fault = Fault::Partition {
            shape,
            how: Cut::Drop,
        };
        let world = effect(&fault, &Roles::in_order(order), 0, 1)?;
        let ways = world.links.faulty_links();
        Ok(ways.fold(Topology::healed(), |topology, (from, to, _)| {
            topology.and_one_way(from, to)
        }))
    }

    pub(super) fn heal(&mut self, line: &mut ScriptLine) -> Result<String> {
        line.finish()?;
        self.cluster()?.set_links(&LinkStates::clear())?;
        Ok("every link is open".to_owned())
    }

    /// `links [NAMES] delay= jitter= (ms) loss= (per mille) rate= (bytes/s) largest= (bytes)`: degrades the links from
    /// and to these members, in addition to existing faults.
    pub(super) fn links(&mut self, line: &mut ScriptLine) -> Result<String> {
        let quality = LinkState {
            cut: None,
            delay_ms: line.number("delay")?.unwrap_or(0),
            jitter_ms: line.number("jitter")?.unwrap_or(0),
            loss_per_mille: line.number("loss")?.unwrap_or(0),
            rate: line.number("rate")?,
            largest: line.number("largest")?,
            ..LinkState::default()
        };
        ensure!(!quality.is_clear(), "these links are clear: heal");
        let struck = self.nodes(line)?;
        line.finish()?;
        let cluster = self.cluster()?;
        let mut links = cluster.links().clone();
        let all: Vec<usize> = cluster.nodes().collect();
        for from in &all {
            for to in all.iter().filter(|to| *to != from) {
                if struck.contains(from) || struck.contains(to) {
                    links.worsen(*from, *to, &quality);
                }
            }
        }
        cluster.set_links(&links)?;
        let who = self.address_book.names.list(&struck);
        Ok(format!("links of {who}: {}", describe_link(&quality)))
    }

    /// `flap NAME times=N`: cuts the member off until it reports no leader, then reconnects it until it follows one.
    /// Repeats this N times.
    pub(super) async fn flap(&mut self, line: &mut ScriptLine) -> Result<String> {
        let name = line.next("who flaps")?;
        let times: usize = line.number("times")?.context("flap NAME times=N")?;
        line.finish()?;
        let node = self.address_book.names.node(&name)?;
        let cluster = self.cluster()?;
        let alone = Topology::isolated(node, cluster.node_count());
        for _ in 0..times {
            cluster.set_links(&LinkStates::cut(alone.cuts(), Cut::Drop))?;
            has_leader(cluster, node, false).await?;
            cluster.set_links(&LinkStates::clear())?;
            has_leader(cluster, node, true).await?;
        }
        Ok(format!(
            "{name} lost its leader and found it again, {times} times"
        ))
    }

    /// `kill|boot|restart|pause|resume|power-cut|lose-disk|retire NAMES`
    pub(super) fn strike(&mut self, line: &mut ScriptLine) -> Result<String> {
        let verb = line.verb.clone();
        let named = line.rest();
        ensure!(!named.is_empty(), "{verb} whom? A name, or all");
        let nodes = if named == ["all"] {
            self.named_cluster()?.0.nodes().collect()
        } else {
            self.address_book.names.nodes(&named)?
        };
        line.finish()?;
        let who = self.address_book.names.list(&nodes);
        let mut random = StdRng::from_rng(&mut self.random);
        let cluster = self.cluster()?;
        if let "kill" | "lose-disk" | "restart" = verb.as_str() {
            // Send all signals first, so that members killed together don't see each other die.
            for node in &nodes {
                cluster.member(*node)?.signal_kill();
            }
        }
        for node in &nodes {
            match verb.as_str() {
                "kill" => cluster.member(*node)?.kill(),
                "boot" => cluster.member(*node)?.start()?,
                "restart" => {
                    cluster.member(*node)?.kill();
                    cluster.member(*node)?.start()?;
                }
                "pause" => cluster.member(*node)?.pause()?,
                "resume" => cluster.member(*node)?.resume()?,
                "retire" => cluster.retire(*node)?,
                "lose-disk" => {
                    cluster.member(*node)?.kill();
                    let data = cluster.dir().join(program::name(*node));
                    std::fs::remove_dir_all(&data)
                        .with_context(|| format!("erase {}", data.display()))?;
                }
                _ => {}
            }
        }
        if verb == "power-cut" {
            cluster.cut_power(&nodes, &mut random)?;
        }
        let what = match verb.as_str() {
            "kill" => "killed",
            "boot" => "started",
            "restart" => "killed and started again",
            "pause" => "paused",
            "resume" => "resumed",
            "retire" => "gone for ever",
            "lose-disk" => "killed, and the disk is gone",
            _ => "without power",
        };
        Ok(format!("{who}: {what}"))
    }

    /// `enlist NAME`: prepares a new member, which the script can then add and start.
    pub(super) async fn prepare_member(&mut self, line: &mut ScriptLine) -> Result<String> {
        let name = line.next("the new member's name")?;
        line.finish()?;
        ensure!(
            self.address_book.names.node(&name).is_err(),
            "there is a {name} already"
        );
        let cluster = self.cluster()?;
        let node = cluster.prepare_member().await?;
        let url = cluster.peer_url(node);
        self.address_book.urls.insert(node, url);
        self.address_book.names.give(&name, node);
        Ok(format!("{name} has a place to run"))
    }
}

async fn has_leader(cluster: &Cluster, node: usize, expected: bool) -> Result<()> {
    let what = if expected { "a leader" } else { "no leader" };
    until_ok(
        format!("member {node} to name {what}"),
        CLUSTER_TIMEOUT,
        async || {
            let seen = cluster.observe(node, false).await?;
            ensure!(
                (seen.leader != 0) == expected,
                "it names {:x} in term {}",
                seen.leader,
                seen.term
            );
            Ok(())
        },
    )
    .await
}
