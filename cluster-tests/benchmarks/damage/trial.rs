//! Loads a cluster once, and then judges whether damaged copies of it recover.

use crate::connection::Connection;
use crate::load::Keys;
use anyhow::{Result, ensure};
use bytes::Bytes;
use lab_runs::cluster::layout::Layout;
use lab_runs::cluster::local::{CLUSTER_TIMEOUT, Cluster, Spec};
use lab_runs::cluster::program::{Program, name};
use lab_runs::wait::until_ok;
use quorate_fault_injection::process::Spawner;
use quorate_proto::etcdserverpb::{HashKvRequest, PutRequest, RangeRequest};
use quorate_proto::mvccpb::KeyValue;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

pub(super) const NODES: [usize; 3] = [1, 2, 3];
/// 52 MB.
const KEYS: Keys = Keys {
    count: 13_000,
    value_bytes: 4000,
};
const PAGE_KEYS: usize = 1000;
/// Sorts after all other keys.
const PROBE: &str = "probe";
/// A member is restarted, as a process supervisor would do, until it has exited this many times.
const EXITS_MAX: usize = 3;
/// How long a trial waits for the members to serve. A member that still doesn't serve gets the outcome `Waiting`.
const PATIENCE: Duration = Duration::from_secs(90);

/// From best to worst. A trial has the outcome of its worst member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Healed,
    Waiting,
    Exited,
    Wrong,
}

/// The directories of a killed cluster, and the pairs that it served.
pub(super) struct Original {
    pub(super) spec: Spec,
    pairs: Vec<KeyValue>,
}

impl Original {
    pub(super) async fn load(program: Program, dir: &Path) -> Result<Self> {
        let spec = Spec::new(program, NODES.len(), Layout::claim()?, dir.to_owned());
        let mut cluster = prepare(spec.clone()).await?;
        for node in NODES {
            cluster.member(node)?.start()?;
        }
        cluster.wait_serving(&NODES, CLUSTER_TIMEOUT).await?;
        let leader = cluster.wait_leader(&NODES, CLUSTER_TIMEOUT).await?;
        let connection = Connection::dial(&cluster.client_address(leader)).await?;
        // Write one key per log entry, because both stores take their first snapshot only after 10,000 entries.
        for number in 0..KEYS.count {
            KEYS.fill(&mut connection.kv(), number..number + 1).await?;
        }
        let pairs = until_ok("all keys", CLUSTER_TIMEOUT, async || {
            read(&connection, None, None).await
        })
        .await?;
        ensure!(
            pairs.len() as u64 == KEYS.count,
            "{program} has {} keys",
            pairs.len()
        );
        cluster.wait_serving(&NODES, CLUSTER_TIMEOUT).await?;
        Ok(Self { spec, pairs })
    }

    /// The copy has the same addresses, and isn't started yet.
    pub(super) async fn copy_to(&self, dir: &Path) -> Result<Cluster> {
        let cluster = prepare(Spec {
            dir: dir.to_owned(),
            ..self.spec.clone()
        })
        .await?;
        let members = NODES.map(|it| self.spec.dir.join(name(it)));
        ensure!(
            Command::new("cp")
                .arg("-a")
                .args(members)
                .arg(dir)
                .status()?
                .success(),
            "cannot copy the data directories"
        );
        Ok(cluster)
    }

    /// Starts the copy, and watches it until each member has an outcome.
    pub(super) async fn judge(&self, cluster: &mut Cluster) -> Result<Outcome> {
        let (mut outcomes, mut starts, begun) = (
            NODES.map(|_| Outcome::Waiting),
            NODES.map(|_| 0),
            Instant::now(),
        );
        loop {
            for (at, node) in NODES.into_iter().enumerate() {
                let member = cluster.member(node)?;
                if member.pid().is_none() && starts[at] == EXITS_MAX {
                    outcomes[at] = Outcome::Exited;
                } else if member.pid().is_none() {
                    member.start()?;
                    (outcomes[at], starts[at]) = (Outcome::Waiting, starts[at] + 1);
                }
            }
            let count = |wanted| outcomes.iter().filter(|it| **it == wanted).count();
            if count(Outcome::Waiting) == 0
                || count(Outcome::Exited) > NODES.len() / 2
                || begun.elapsed() > PATIENCE
            {
                return Ok(outcomes.into_iter().fold(Outcome::Healed, Ord::max));
            }
            for (outcome, node) in outcomes
                .iter_mut()
                .zip(NODES)
                .filter(|it| *it.0 == Outcome::Waiting)
            {
                match timeout(PATIENCE, self.is_right(&cluster.client_address(node))).await {
                    Ok(Ok(true)) => *outcome = Outcome::Healed,
                    Ok(Ok(false)) => return Ok(Outcome::Wrong),
                    Ok(Err(_)) | Err(_) => sleep(Duration::from_millis(300)).await,
                }
            }
        }
    }

    /// Whether the member's linearizable reads return exactly the original pairs. Fails if a write or a read fails.
    async fn is_right(&self, address: &str) -> Result<bool> {
        let connection = timeout(Duration::from_secs(3), async {
            let connection = Connection::dial(address).await?;
            connection
                .kv()
                .put(PutRequest {
                    key: PROBE.into(),
                    ..PutRequest::default()
                })
                .await?;
            anyhow::Ok(connection)
        });
        let connection = connection.await??;
        for (number, page) in self.pairs.chunks(PAGE_KEYS).enumerate() {
            let next = self.pairs.get((number + 1) * PAGE_KEYS);
            if read(&connection, page.first().filter(|_| number > 0), next).await? != page {
                return Ok(false);
            }
        }
        // `HashKV` makes the member read its history too, which Quorate stores separately from the live keys.
        connection
            .maintenance()
            .hash_kv(HashKvRequest::default())
            .await?;
        Ok(true)
    }
}

/// Prepares a cluster whose members run in the calling thread's network namespace. A `Spawner` is the thread that
/// starts a member, so each member gets a new one, which inherits that namespace.
async fn prepare(spec: Spec) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(spec).await?;
    for node in NODES {
        cluster
            .member(node)?
            .set_spawner(Spawner::new(|| Ok(()))?.0);
    }
    Ok(cluster)
}

async fn read(
    connection: &Connection,
    from: Option<&KeyValue>,
    before: Option<&KeyValue>,
) -> Result<Vec<KeyValue>> {
    let request = RangeRequest {
        key: from.map_or(Bytes::from_static(&[0]), |it| it.key.clone()),
        range_end: before.map_or(PROBE.into(), |it| it.key.clone()),
        ..RangeRequest::default()
    };
    Ok(connection.kv().range(request).await?.into_inner().kvs)
}
