//! Runs a single member on a simulated disk, on one thread. Its acknowledged writes must survive every crash.

use super::Lab;
use anyhow::{Context, Result, ensure};
use lab_simulation::disk::{Caller, Damage, Operation, Part};
use quorate::client::Client;
use quorate::config::{self, Config, Start};
use quorate::env::network::BoxFuture;
use quorate::env::network_memory::MemoryNetwork;
use quorate::env::threads::{Job, Joiner, Worker};
use quorate::env::{Env, Network, Threads};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const CLIENTS: &str = "http://10.0.0.1:2379";
const PEERS: &str = "http://10.0.0.1:2380";
const TIMEOUT: Duration = Duration::from_secs(20);

fn config(lab: &Lab) -> Result<Config> {
    let words = [
        "--name=n1".to_owned(),
        format!("--data-dir={}", lab.disk.root().display()),
        format!("--listen-client-urls={CLIENTS}"),
        format!("--advertise-client-urls={CLIENTS}"),
        format!("--listen-peer-urls={PEERS}"),
        format!("--initial-advertise-peer-urls={PEERS}"),
        format!("--initial-cluster=n1={PEERS}"),
        "--snapshot-count=20".to_owned(),
    ];
    match config::read(words, [])?.start {
        Start::Serve(config) => Ok(*config),
        Start::Print(text) => anyhow::bail!("{text}"),
    }
}

/// Runs everything on one thread, so that a disk image captures a single moment.
struct Inline;

impl Threads for Inline {
    fn worker(&self, _: &str) -> std::io::Result<Worker> {
        Ok(Worker::inline())
    }

    fn is_inline(&self) -> bool {
        true
    }

    fn spawn(&self, name: &str, _: Job) -> std::io::Result<Joiner> {
        Err(std::io::Error::other(format!("{name} wants a thread")))
    }

    fn runtime(&self, name: &str, _: BoxFuture<'static, ()>) -> std::io::Result<()> {
        Err(std::io::Error::other(format!("{name} wants a runtime")))
    }
}

/// A running member, with its runtime and a client.
struct Boot {
    runtime: Runtime,
    client: Client,
    served: JoinHandle<Result<()>>,
    _stop: watch::Sender<bool>,
}

fn boot(lab: &Lab) -> Result<Boot> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let network: Arc<dyn Network> = Arc::new(MemoryNetwork::default());
    let env = Env {
        network: network.clone(),
        disk: Arc::new(lab.disk.clone()),
        threads: Arc::new(Inline),
        ..Env::real()
    };
    let randomness = env.randomness.clone();
    let (stop, stopping) = watch::channel(false);
    let served = runtime.spawn(quorate::server::serve(config(lab)?, env, stopping));
    let address = CLIENTS.trim_start_matches("http://").to_owned();
    let client = Client::new(&network, &[address], TIMEOUT, TIMEOUT).with_randomness(randomness);
    Ok(Boot {
        runtime,
        client,
        served,
        _stop: stop,
    })
}

impl Boot {
    /// Runs `call` with a timeout. The runtime is single-threaded, so the member makes progress while this blocks.
    fn within<T>(&self, call: impl Future<Output = T>) -> Result<T> {
        let call = async { timeout(TIMEOUT, call).await };
        Ok(self.runtime.block_on(call)?)
    }

    fn put(&self, number: u64) -> Result<()> {
        let put = PutRequest {
            key: format!("k{number}").into(),
            value: vec![7; 500].into(),
            ..PutRequest::default()
        };
        self.within(self.client.put(put))??;
        Ok(())
    }

    fn count(&self) -> Result<i64> {
        let all = RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            count_only: true,
            ..RangeRequest::default()
        };
        // The member rejects requests until it has bootstrapped its cluster.
        let served = async {
            loop {
                match self.client.range(all.clone()).await {
                    Ok(answer) => return answer.count,
                    Err(_) => sleep(Duration::from_millis(20)).await,
                }
            }
        };
        self.within(served)
    }

    /// Waits for the member to exit, and returns its error.
    fn end(self) -> Result<String> {
        let served = async { timeout(TIMEOUT, self.served).await };
        let ended = self.runtime.block_on(served)??;
        let error = ended.err().context("the member exited without an error")?;
        Ok(format!("{error:#}"))
    }
}

pub(super) fn run() -> Result<()> {
    let mut lab = Lab::new()?;
    let mut acknowledged = 0;
    for seed in 0..6 {
        let member = boot(&lab)?;
        let found = member.count().with_context(|| format!("boot {seed}"))?;
        ensure!(
            found == acknowledged,
            "{found} of {acknowledged} in boot {seed}"
        );
        for _ in 0..60 {
            member.put(acknowledged.unsigned_abs())?;
            acknowledged += 1;
        }
        lab.crash((seed % 3 != 0).then_some(seed), member)?;
    }
    // A failed log sync stops the member, and its acknowledged writes survive.
    let member = boot(&lab)?;
    ensure!(member.count()? == acknowledged);
    let faults = lab.disk.faults();
    faults.fail_next(Caller::Member, Operation::Sync, 1);
    ensure!(member.put(0).is_err(), "an unsynced put was acknowledged");
    let why = member.end()?;
    lab.crash(Some(7), ())?;
    let member = boot(&lab)?;
    ensure!(member.count()? == acknowledged, "after it ended: {why}");
    // Check that the damage injector can find a log file and flip a bit in it.
    lab.crash(Some(8), member)?;
    let mut random = StdRng::seed_from_u64(1);
    let what = lab.disk.damage(Part::Log, Damage::Flip, &mut random);
    what.context("no log file to damage")?;
    Ok(())
}
