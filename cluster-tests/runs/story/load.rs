//! Background writers, and the record of their acknowledged writes.

use super::line::ScriptLine;
use super::state::{ScriptState, unknown};
use crate::member_client::MemberClient;
use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Longer than an election, so that a member can still respond after one.
const DEADLINE: Duration = Duration::from_millis(1500);
/// The delay after an error.
const PAUSE: Duration = Duration::from_millis(20);
/// The delay between two writes of one client. It keeps the load light, because scripts don't measure performance.
const PACE: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(30);

/// The outcome of every write, by key: its acknowledged revision, or `None` if the outcome is unknown.
#[derive(Default)]
struct WriteLog {
    writes: BTreeMap<String, Option<i64>>,
    acknowledged: usize,
    last_error: String,
}

/// Clients that write to selected members.
pub struct Load {
    write_log: Arc<Mutex<WriteLog>>,
    stop: watch::Sender<bool>,
    clients: JoinSet<()>,
}

impl Load {
    /// Each client comes with its name, which becomes part of its key prefix.
    fn start(name: &str, member_clients: Vec<(String, MemberClient)>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let mut load = Self {
            write_log: Arc::default(),
            stop,
            clients: JoinSet::new(),
        };
        for (client, member_client) in member_clients {
            let prefix = format!("{name}/{client}/");
            let write_log = Arc::clone(&load.write_log);
            load.clients
                .spawn(write(member_client, prefix, write_log, stopped.clone()));
        }
        load
    }

    pub fn acknowledged(&self) -> usize {
        self.write_log.lock().acknowledged
    }

    pub fn last_error(&self) -> String {
        self.write_log.lock().last_error.clone()
    }

    /// Lets every client finish its current write.
    pub async fn stop(&mut self) {
        self.stop.send_replace(true);
        std::mem::take(&mut self.clients).join_all().await;
    }
}

/// Writes a new key each time, with the key as its value.
async fn write(
    mut member_client: MemberClient,
    prefix: String,
    write_log: Arc<Mutex<WriteLog>>,
    mut stop: watch::Receiver<bool>,
) {
    for number in 0_u32.. {
        let key = format!("{prefix}{number:06}");
        let outcome = timeout(DEADLINE, member_client.put(key.clone(), key.clone())).await;
        let pause = {
            let mut write_log = write_log.lock();
            let (revision, pause) = match outcome {
                Ok(Ok(revision)) => {
                    write_log.acknowledged += 1;
                    (Some(revision), PACE)
                }
                Ok(Err(status)) => {
                    write_log.last_error = status.to_string();
                    (None, PAUSE)
                }
                Err(_) => {
                    "no answer".clone_into(&mut write_log.last_error);
                    (None, PAUSE)
                }
            };
            write_log.writes.insert(key, revision);
            pause
        };
        tokio::select! {
            () = sleep(pause) => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
        if *stop.borrow() {
            return;
        }
    }
}

impl ScriptState {
    /// `load NAME [MEMBERS] [clients=N]`: starts N clients for each member, or one by default.
    pub(super) fn start_load(&mut self, line: &mut ScriptLine) -> Result<String> {
        let name = line.next("the load's name")?;
        let clients: usize = line.number("clients")?.unwrap_or(1);
        let nodes = self.nodes(line)?;
        line.finish()?;
        let (cluster, names) = self.named_cluster()?;
        let mut member_clients = Vec::new();
        for node in &nodes {
            for client in 1..=clients {
                let name = format!("{}.{client}", names.name(*node));
                member_clients.push((name, cluster.client(*node, DEADLINE)?));
            }
        }
        let said = format!("clients write at {}", names.list(&nodes));
        ensure!(!self.loads.contains_key(&name), "there is a {name} already");
        let load = Load::start(&name, member_clients);
        self.loads.insert(name, load);
        Ok(said)
    }

    pub(super) async fn stop_load(&mut self, line: &mut ScriptLine) -> Result<String> {
        let name = line.next("the load")?;
        line.finish()?;
        let Some(load) = self.loads.get_mut(&name) else {
            return unknown("load", &name);
        };
        load.stop().await;
        Ok(format!("{name} has stopped"))
    }

    /// `f1: verify NAME`: checks that every acknowledged write exists at the revision that its client received, and
    /// that every existing key was written.
    pub(super) async fn verify(&mut self, line: &mut ScriptLine) -> Result<String> {
        let name = line.next("the load")?;
        let at = line.at()?;
        line.finish()?;
        let (_, all) = self.client(&at, TIMEOUT)?.dump(0).await?;
        let Some(load) = self.loads.get(&name) else {
            return unknown("load", &name);
        };
        let prefix = format!("{name}/");
        let there = all.iter().map(|kv| {
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            (key, (kv.mod_revision, kv.version))
        });
        let mut there: BTreeMap<String, (i64, i64)> =
            there.filter(|(key, _)| key.starts_with(&prefix)).collect();
        let write_log = load.write_log.lock();
        ensure!(write_log.acknowledged > 0, "nothing was acknowledged");
        for (key, acknowledged) in &write_log.writes {
            match (acknowledged, there.remove(key)) {
                (Some(at), None) => bail!("{key}, acknowledged at revision {at}, is lost"),
                (Some(at), Some((is, _))) if *at != is => {
                    bail!("{key}, acknowledged at revision {at}, is at {is}")
                }
                (_, Some((_, version))) if version != 1 => {
                    bail!("{key} was written once, and its version is {version}")
                }
                _ => {}
            }
        }
        if let Some((key, _)) = there.first_key_value() {
            bail!("{key} is there and nobody wrote it");
        }
        Ok(format!(
            "all that {name} was acknowledged is there, once, at its revision"
        ))
    }

    /// `leader: fill PREFIX COUNT [bytes=N]`: puts COUNT keys sequentially.
    pub(super) async fn fill(&mut self, line: &mut ScriptLine) -> Result<String> {
        let prefix = line.next("the prefix")?;
        let count: usize = line.next_number("how many")?;
        let bytes = line.number("bytes")?.unwrap_or(1);
        let at = line.at()?;
        line.finish()?;
        let mut member_client = self.client(&at, TIMEOUT)?;
        let mut revision = 0;
        for number in 1..=count {
            let put = member_client.put(format!("{prefix}{number:04}"), "x".repeat(bytes));
            revision = put.await.with_context(|| format!("key {number}"))?;
        }
        Ok(format!("{count} keys, up to @{revision}"))
    }
}
