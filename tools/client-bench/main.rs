//! Gives `quorate-client` and `etcd-client` the same work on the cluster in `ETCDCTL_ENDPOINTS`, in alternating rounds.
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "a benchmark reads its own CPU time, and prints a table"
)]

use anyhow::{Context, Result, ensure};
use etcd_client::WatchOptions;
use futures_util::future::try_join_all;
use tokio::time::Instant;

const ROUNDS: usize = 31;
const EVENTS: usize = 20_000;

#[derive(Clone)]
enum Client {
    Ours(quorate_client::Client),
    Theirs(Box<etcd_client::Client>),
}

#[derive(Clone, Copy, Debug)]
enum Load {
    /// Callers, calls by each, and the bytes of a value.
    Put(usize, usize, usize),
    Get(usize, usize, usize),
    /// Reads the events after this revision.
    Watch(i64),
}

impl Client {
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        match self {
            Self::Ours(client) => drop(client.set(key, value).await?),
            Self::Theirs(client) => drop(client.put(key, value, None).await?),
        }
        Ok(())
    }

    async fn value_bytes(&mut self, key: &str) -> Result<Option<usize>> {
        Ok(match self {
            Self::Ours(client) => client.get(key).await?.map(|it| it.value.len()),
            Self::Theirs(client) => client
                .get(key, None)
                .await?
                .kvs()
                .first()
                .map(|it| it.value().len()),
        })
    }

    async fn watch(&mut self, after: i64) -> Result<()> {
        let mut events = 0;
        match self {
            Self::Ours(client) => {
                let mut changes = client.watch_prefix_after("events/", after);
                while events < EVENTS {
                    changes.next().await.context("the watch ended")??;
                    events += 1;
                }
            }
            Self::Theirs(client) => {
                let options = WatchOptions::new()
                    .with_prefix()
                    .with_start_revision(after + 1);
                let mut stream = client.watch("events/", Some(options)).await?;
                while events < EVENTS {
                    events += stream
                        .message()
                        .await?
                        .context("the watch ended")?
                        .events()
                        .len();
                }
            }
        }
        Ok(())
    }

    /// Returns the number of calls or events.
    async fn work(&self, load: Load) -> Result<usize> {
        let (callers, calls, bytes) = match load {
            Load::Put(callers, calls, bytes) | Load::Get(callers, calls, bytes) => {
                (callers, calls, bytes)
            }
            Load::Watch(after) => return self.clone().watch(after).await.map(|()| EVENTS),
        };
        let caller = |number| {
            let (mut client, key, value) =
                (self.clone(), format!("{bytes}/{number}"), vec![7; bytes]);
            tokio::spawn(async move {
                for _ in 0..calls {
                    match load {
                        Load::Put(..) => client.put(&key, &value).await?,
                        _ => ensure!(client.value_bytes(&key).await? == Some(bytes)),
                    }
                }
                Ok(())
            })
        };
        let outcomes = try_join_all((0..callers).map(caller)).await?;
        outcomes.into_iter().collect::<Result<()>>()?;
        Ok(callers * calls)
    }
}

fn cpu_nanoseconds() -> Result<f64> {
    let fields = std::fs::read_to_string("/proc/thread-self/schedstat")?;
    Ok(fields.split(' ').next().unwrap_or_default().parse()?)
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let endpoints = std::env::var("ETCDCTL_ENDPOINTS")?;
    let ours = quorate_client::Client::connect(&endpoints).await?;
    let theirs = etcd_client::Client::connect(Vec::from_iter(endpoints.split(',')), None).await?;
    let before = ours.set("start", "").await?;
    for first in (0..EVENTS).step_by(100) {
        try_join_all((first..first + 100).map(|it| ours.set(format!("events/{it}"), [7; 100])))
            .await?;
    }
    let clients = [Client::Ours(ours), Client::Theirs(Box::new(theirs))];
    println!(
        "| load | time, µs: ours / etcd-client | client's CPU, µs: ours / etcd-client |\n|---|--:|--:|"
    );
    for (name, load) in [
        ("put, 1 caller", Load::Put(1, 150, 100)),
        ("put, 64 callers", Load::Put(64, 30, 100)),
        ("put of 100 kB, 4 callers", Load::Put(4, 8, 100_000)),
        ("get, 1 caller", Load::Get(1, 500, 100)),
        ("get, 64 callers", Load::Get(64, 60, 100)),
        ("get of 100 kB, 4 callers", Load::Get(4, 60, 100_000)),
        ("watch, per event", Load::Watch(before)),
    ] {
        let mut figures: [[Vec<f64>; 2]; 2] = Default::default();
        for round in 0..ROUNDS {
            for at in [round % 2, 1 - round % 2] {
                let (began, cpu) = (Instant::now(), cpu_nanoseconds()?);
                let count = clients[at].work(load).await? as f64;
                figures[0][at].push(began.elapsed().as_secs_f64() * 1e6 / count);
                figures[1][at].push((cpu_nanoseconds()? - cpu) / 1e3 / count);
            }
        }
        let [time, cpu] = figures
            .map(|it| it.map(median))
            .map(|[ours, theirs]| format!("{ours:.2} / {theirs:.2}"));
        println!("| {name} | {time} | {cpu} |");
    }
    Ok(())
}
