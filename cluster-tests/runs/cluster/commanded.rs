//! A running cluster whose links and members the laboratory controls through its user's commands.

use super::controlled::{BoxFuture, ControlledCluster, LocalBoxFuture, Transition};
use super::endpoints::{self, Endpoints};
use super::link_state::{Cut, LinkStates};
use super::members::ClusterMembers;
use super::warden::{Injection, Warden, execute, warn};
use crate::observe::Observer;
use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::join_all;
use lab_judges::schedule::effect::World;
use lab_judges::schedule::fault::Fault;
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

const LIMITS: &str = "The laboratory did not start this cluster. It can only cut links and kill members, with the \
    commands that it was given. The same command makes every cut, so dropped and reset links don't differ.";
/// How long a killed member can still respond.
const DEATH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a response that must not come. The wait also delays the fault schedule.
const SILENCE: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct CommandedCluster {
    endpoints: Endpoints,
    names: Vec<String>,
    warden: Warden,
    cut: BTreeSet<(usize, usize)>,
    down: BTreeSet<usize>,
    /// The members on which the cut command is known to work.
    verified: BTreeSet<usize>,
    /// Ends the run early.
    stop: watch::Sender<bool>,
    has_failed: bool,
}

impl CommandedCluster {
    /// Runs the user's heal command for every link and the start command for every member. This proves that they work,
    /// because a fault must not be injected if it can't be undone.
    pub async fn open(endpoints: &Endpoints, stop: watch::Sender<bool>) -> Result<Self> {
        let cluster = Self {
            endpoints: endpoints.clone(),
            names: endpoints.names()?,
            warden: Warden::start()?,
            cut: BTreeSet::new(),
            down: BTreeSet::new(),
            verified: BTreeSet::new(),
            stop,
            has_failed: false,
        };
        let links = endpoints
            .nodes()
            .flat_map(|from| endpoints.nodes().map(move |to| (from, to)));
        let links = links.filter(|(from, to)| from != to).collect();
        let all = cluster.injections(&links, &endpoints.nodes().collect());
        for outcome in join_all(all.iter().map(|it| execute(&it.undo))).await {
            outcome.context(
                "--heal and --start must succeed on a healthy cluster, so no fault was injected",
            )?;
        }
        for (node, name) in endpoints.nodes().zip(&cluster.names) {
            println!("n{node} is {name}, at {}", cluster.client_url(node));
        }
        Ok(cluster)
    }

    fn injections(
        &self,
        cut: &BTreeSet<(usize, usize)>,
        down: &BTreeSet<usize>,
    ) -> BTreeSet<Injection> {
        let words = |command: &Option<String>, nodes: &[usize]| {
            let given = command.as_ref()?.split_whitespace().map(str::to_owned);
            let names = nodes
                .iter()
                .filter_map(|node| self.names.get(node.checked_sub(1)?));
            Some(given.chain(names.cloned()).collect())
        };
        let injection = |apply, undo, nodes: &[usize]| {
            Some(Injection {
                apply: words(apply, nodes)?,
                undo: words(undo, nodes)?,
            })
        };
        let access = self.endpoints.access();
        let cuts = cut
            .iter()
            .filter_map(|(from, to)| injection(&access.cut, &access.heal, &[*from, *to]));
        let kills = down
            .iter()
            .filter_map(|node| injection(&access.kill, &access.start, &[*node]));
        cuts.chain(kills).collect()
    }

    /// Runs the commands for `cut` and `down`. After the first failure, it undoes everything, ends the run, and injects
    /// nothing more.
    async fn enforce(&mut self, killed: &[usize]) -> Result<()> {
        if self.has_failed {
            return Ok(());
        }
        let wanted = self.injections(&self.cut, &self.down);
        let enforced = async {
            self.warden.set(&wanted).await?;
            self.verify_kills(killed).await?;
            self.verify_cuts().await
        };
        let Err(error) = enforced.await else {
            return Ok(());
        };
        self.has_failed = true;
        self.stop.send_replace(true);
        // Warn now, because the verdict can be minutes away if the cluster stays broken.
        warn(&format!("ending the run early: {error:#}"));
        if self.warden.set(&BTreeSet::new()).await.is_err()
            && let Err(second) = self.warden.stop().await
        {
            bail!("{error:#}; {second:#}");
        }
        bail!("{error:#}; every fault was undone")
    }

    /// Checks that killed members stop responding. Otherwise a kill command that does nothing would let the run pass
    /// without testing anything.
    async fn verify_kills(&self, killed: &[usize]) -> Result<()> {
        for &node in killed {
            let client = self.client(node, SILENCE)?;
            let deadline = Instant::now() + DEATH_TIMEOUT;
            while client.clone().status().await.is_ok() {
                ensure!(
                    Instant::now() < deadline,
                    "n{node} still responds at {} after --kill",
                    self.client_url(node)
                );
                sleep(SILENCE / 10).await;
            }
        }
        Ok(())
    }

    /// The first time that a member is cut off from all others, checks that it can't write.
    async fn verify_cuts(&mut self) -> Result<()> {
        for node in self.endpoints.nodes() {
            let mut others = self.endpoints.nodes().filter(|other| *other != node);
            let is_alone = others.all(|other| {
                self.cut.contains(&(node, other)) && self.cut.contains(&(other, node))
            });
            if is_alone && !self.cut.is_empty() && self.verified.insert(node) {
                ensure!(
                    self.client(node, SILENCE)?
                        .put("cut/check", "")
                        .await
                        .is_err(),
                    "n{node} acknowledged a write while it was cut off from every other endpoint: --cut has no effect, \
                     a member is missing from the endpoints, or the store writes without a majority"
                );
            }
        }
        Ok(())
    }
}

impl ClusterMembers for CommandedCluster {
    fn client_url(&self, node: usize) -> String {
        self.endpoints.client_url(node).unwrap_or_default()
    }

    fn observer(&self, node: usize) -> Result<Observer> {
        self.endpoints.observer(node)
    }

    /// Never reports an exit, because a crash looks the same as a network failure. If the member stays down, the run
    /// fails when it reads the final state.
    fn has_ended(&mut self, _: usize) -> Result<Option<String>> {
        Ok(None)
    }
}

fn fixed_membership<T>() -> Result<T> {
    bail!("the laboratory never changes the members of a cluster that it did not start")
}

impl ControlledCluster for CommandedCluster {
    fn program(&self) -> String {
        endpoints::PROGRAM.to_owned()
    }

    fn nodes(&self) -> Vec<usize> {
        self.endpoints.nodes().collect()
    }

    fn peer_url(&self, _: usize) -> String {
        String::new()
    }

    fn limits(&self) -> Vec<String> {
        vec![LIMITS.to_owned()]
    }

    fn cannot(&self, fault: &Fault, _: &World) -> Option<String> {
        let access = self.endpoints.access();
        let why = match fault {
            Fault::Partition {
                how: Cut::Drop | Cut::Reset,
                ..
            }
            | Fault::Flapping { .. }
            | Fault::Swizzle => access.cut.is_none().then_some("it needs --cut and --heal"),
            Fault::Kill { .. } | Fault::CrashLoop { .. } | Fault::RollingRestart => access
                .kill
                .is_none()
                .then_some("it needs --kill and --start"),
            Fault::Transfer { .. } | Fault::SlowConsumers { .. } => None,
            _ => Some("the commands can only cut links and kill members"),
        };
        why.map(str::to_owned)
    }

    fn set_links<'a>(&'a mut self, links: &'a LinkStates) -> BoxFuture<'a, Result<()>> {
        self.cut = links
            .faulty_links()
            .map(|(from, to, _)| (from, to))
            .collect();
        Box::pin(self.enforce(&[]))
    }

    fn apply_transitions<'a>(
        &'a mut self,
        transitions: &'a [Transition],
        _: &'a mut StdRng,
        done: &'a mut (dyn FnMut(Transition) + Send),
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if transitions.is_empty() {
                return Ok(());
            }
            let (starts, kills): (Vec<Transition>, Vec<_>) =
                transitions.iter().partition(|it| it.runs());
            // Report starts before running the commands. A member can respond before its start command returns, and
            // that response must be recorded as coming after the restart.
            for start in starts {
                self.down.remove(&start.node);
                done(start);
            }
            let killed: Vec<usize> = kills.iter().map(|it| it.node).collect();
            self.down.extend(&killed);
            self.enforce(&killed).await?;
            kills.into_iter().for_each(done);
            Ok(())
        })
    }

    fn prepare_member(&mut self) -> BoxFuture<'_, Result<usize>> {
        Box::pin(async { fixed_membership() })
    }

    fn set_initial_cluster(&mut self, _: usize, _: &[String]) -> Result<()> {
        fixed_membership()
    }

    fn start(&mut self, _: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { fixed_membership() })
    }

    fn kill(&mut self, _: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { fixed_membership() })
    }

    fn retire(&mut self, _: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { fixed_membership() })
    }

    /// Leaves the members running. The error concerns no single member, so it has the number 0.
    fn end(&mut self, _: Duration) -> LocalBoxFuture<'_, Vec<(usize, anyhow::Error)>> {
        Box::pin(async { Vec::from_iter(self.warden.stop().await.err().map(|error| (0, error))) })
    }
}
