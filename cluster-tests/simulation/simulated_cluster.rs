//! The simulated cluster as a run sees it.

use super::archive::{Ending, SimBucket};
use super::marks;
use super::net::{Fabric, HostNetwork};
use super::roster::{Order, Roster};
use super::world::{client_url, node_of, peer_url};
use anyhow::{Context as _, Result, ensure};
use lab_judges::record::timeline::Life;
use lab_judges::schedule::effect::{Skew, World};
use lab_judges::schedule::fault::{Corruption, DiskFault, Fault, Store};
use lab_judges::schedule::traps::Trap;
use lab_runs::cluster::controlled::{BoxFuture, ControlledCluster, LocalBoxFuture, Transition};
use lab_runs::cluster::link_state::LinkStates;
use lab_runs::cluster::members::{ClusterMembers, ENDED_BY_ITSELF};
use lab_runs::observe::Observer;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The highest node number that has an address.
const NODES_MAX: usize = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The test harness's handle to the simulated members.
pub struct SimulatedCluster {
    roster: Roster,
    fabric: Fabric,
    election_timeout: Duration,
    bucket: Option<SimBucket>,
}

impl fmt::Debug for SimulatedCluster {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("simulated members")
    }
}

impl SimulatedCluster {
    pub(super) fn new(
        roster: Roster,
        fabric: Fabric,
        election_timeout: Duration,
        bucket: Option<SimBucket>,
    ) -> Self {
        Self {
            roster,
            fabric,
            election_timeout,
            bucket,
        }
    }

    async fn order(&self, order: Order) -> Result<String> {
        let done = self.roster.order(order).await;
        done.context("the simulation is over")?
    }

    fn known(&self, node: usize) -> Result<()> {
        let enlisted = self.roster.lock().enlisted;
        ensure!((1..=enlisted).contains(&node), "there is no node {node}");
        Ok(())
    }
}

impl ClusterMembers for SimulatedCluster {
    fn client_url(&self, node: usize) -> String {
        client_url(node)
    }

    fn observer(&self, node: usize) -> Result<Observer> {
        self.known(node)?;
        Observer::new(&client_url(node), Some(&peer_url(node)))
    }

    fn has_ended(&mut self, node: usize) -> Result<Option<String>> {
        self.known(node)?;
        Ok(self.roster.lock().ended.get(&node).cloned())
    }

    fn log_tail(&self, node: usize) -> String {
        let ended = self.roster.lock().ended.get(&node).cloned();
        ended.unwrap_or_default()
    }
}

impl ControlledCluster for SimulatedCluster {
    fn program(&self) -> String {
        "quorate, simulated".to_owned()
    }

    fn nodes(&self) -> Vec<usize> {
        let state = self.roster.lock();
        let all = 1..=state.enlisted;
        all.filter(|node| !state.retired.contains(node)).collect()
    }

    fn peer_url(&self, node: usize) -> String {
        peer_url(node)
    }

    fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    fn limits(&self) -> Vec<String> {
        vec![
            "Nothing comes twice: members speak TCP, which throws away what it has already, and shows \
             nobody."
                .to_owned(),
            "What is overtaken stalls what overtook it, as TCP has it: members see a delay, never \
             another order."
                .to_owned(),
        ]
    }

    fn cannot(&self, _: &Fault, world: &World) -> Option<String> {
        let mut ways = world.links.faulty_links();
        ways.any(|(.., link)| link.duplicate_per_mille > 0)
            .then(|| self.limits().into_iter().next().unwrap_or_default())
    }

    fn set_links<'a>(&'a mut self, links: &'a LinkStates) -> BoxFuture<'a, Result<()>> {
        self.fabric.set_links(links);
        Box::pin(std::future::ready(Ok(())))
    }

    fn set_disks(&mut self, disks: &BTreeMap<usize, DiskFault>) -> Result<()> {
        drop(self.roster.order(Order::Disks(disks.clone())));
        Ok(())
    }

    fn set_clocks(&mut self, clocks: &BTreeMap<usize, Skew>) -> Result<()> {
        drop(self.roster.order(Order::Clocks(clocks.clone())));
        Ok(())
    }

    fn apply_transitions<'a>(
        &'a mut self,
        transitions: &'a [Transition],
        _: &'a mut StdRng,
        done: &'a mut (dyn FnMut(Transition) + Send),
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // Submit all transitions between the same two ticks, so that no member sees another one die.
            let (dying, others): (Vec<&Transition>, Vec<&Transition>) = transitions
                .iter()
                .partition(|transition| !transition.runs());
            let ordered: Vec<_> = dying
                .into_iter()
                .chain(others)
                .map(|transition| {
                    (
                        *transition,
                        self.roster.order(Order::Transition(*transition)),
                    )
                })
                .collect();
            for (transition, answer) in ordered {
                answer.await.context("the simulation is over")??;
                done(transition);
            }
            Ok(())
        })
    }

    fn damage<'a>(
        &'a mut self,
        node: usize,
        what: Store,
        how: Corruption,
        _: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String>> {
        Box::pin(self.order(Order::Damage(node, what, how)))
    }

    fn diverge(&mut self, node: usize) -> BoxFuture<'_, Result<String>> {
        Box::pin(self.order(Order::Diverge(node)))
    }

    fn spoil_sector(&mut self, node: usize) -> BoxFuture<'_, Result<String>> {
        Box::pin(self.order(Order::SpoilSector(node)))
    }

    fn keep_images(&mut self) {
        drop(self.roster.order(Order::KeepImages));
    }

    fn roll_back(&mut self, node: usize) -> BoxFuture<'_, Result<String>> {
        Box::pin(self.order(Order::RollBack(node)))
    }

    fn set_traps(&mut self, traps: &[Trap], signal: std::sync::Arc<tokio::sync::Notify>) {
        marks::set_traps(traps, signal);
    }

    fn take_trapped(&mut self) -> Vec<(usize, Trap)> {
        let killed = std::mem::take(&mut self.roster.lock().trapped);
        [killed, marks::take_others()].concat()
    }

    fn prepare_member(&mut self) -> BoxFuture<'_, Result<usize>> {
        Box::pin(async move {
            let node = {
                let mut state = self.roster.lock();
                ensure!(
                    state.enlisted < NODES_MAX,
                    "a simulation has had at most {NODES_MAX} members"
                );
                state.enlisted += 1;
                state.enlisted
            };
            self.order(Order::Enlist(node)).await?;
            Ok(node)
        })
    }

    fn set_initial_cluster(&mut self, node: usize, peer_urls: &[String]) -> Result<()> {
        self.known(node)?;
        let others: Result<Vec<usize>> = peer_urls.iter().map(|url| node_of(url)).collect();
        drop(self.roster.order(Order::Introduce(node, others?)));
        Ok(())
    }

    fn set_contacts(&mut self, node: usize, peer_urls: &[String]) -> Result<()> {
        self.known(node)?;
        let contacts: Result<Vec<usize>> = peer_urls.iter().map(|url| node_of(url)).collect();
        drop(self.roster.order(Order::Contact(node, contacts?)));
        Ok(())
    }

    fn unplug(&mut self, node: usize) -> BoxFuture<'_, Result<bool>> {
        let (was, is) = (Life::Up, Life::PowerCut);
        let order = Order::Transition(Transition { node, was, is });
        Box::pin(async move { self.order(order).await.map(|_| true) })
    }

    fn start(&mut self, node: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.order(Order::Start(node)).await.map(drop) })
    }

    fn kill(&mut self, node: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.order(Order::Kill(node)).await.map(drop) })
    }

    fn retire(&mut self, node: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.order(Order::Retire(node)).await.map(drop) })
    }

    fn end(&mut self, limit: Duration) -> LocalBoxFuture<'_, Vec<(usize, anyhow::Error)>> {
        Box::pin(async move {
            if let Some(bucket) = &self.bucket {
                let network = HostNetwork::new(&self.fabric, 0);
                let ending = Ending::wait(bucket, &network, &self.nodes()).await;
                self.roster.lock().ending = Some(ending);
            }
            marks::stop_counting();
            for node in self.nodes() {
                drop(self.roster.order(Order::Stop(node)));
            }
            let until = Instant::now() + limit;
            let late = loop {
                let running = self.roster.lock().running.clone();
                if running.is_empty() || Instant::now() >= until {
                    break running;
                }
                sleep(POLL_INTERVAL).await;
            };
            let ended = self.roster.lock().ended.clone().into_iter();
            let mut errors = Vec::from_iter(
                ended.map(|(node, why)| (node, anyhow::anyhow!("it {ENDED_BY_ITSELF}; {why}"))),
            );
            for node in late {
                errors.push((node, anyhow::anyhow!("it did not stop within {limit:?}")));
                if let Err(error) = self.order(Order::Kill(node)).await {
                    errors.push((node, error));
                }
            }
            errors
        })
    }
}
