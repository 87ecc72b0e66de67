//! Times each part of `quorate-client` at a small and a large size, on the cluster in `ETCDCTL_ENDPOINTS`.
#![allow(clippy::print_stdout, reason = "a benchmark prints a table")]

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use quorate_client::{Client, Queue};
use std::time::Duration;
use tokio::time::Instant;

const ROUNDS: usize = 31;
const TTL: Duration = Duration::from_secs(60);

/// The median time of a step, in milliseconds.
async fn time(mut step: impl AsyncFnMut() -> Result<()>) -> Result<f64> {
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        let began = Instant::now();
        Box::pin(step()).await?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
    }
    times.sort_by(f64::total_cmp);
    Ok(times[ROUNDS / 2])
}

async fn row(
    client: &Client,
    name: &str,
    sizes: [usize; 2],
    measure: impl AsyncFn(Client, usize) -> Result<f64>,
) -> Result<()> {
    let mut cells = String::new();
    for size in sizes {
        let view = client.prefix(format!("parts/{name}/{size}/"));
        let time = Box::pin(measure(view, size)).await?;
        cells += &format!(" {size} | {time:.2} |");
    }
    println!("| {name} |{cells}");
    Ok(())
}

async fn filled(app: &Client, jobs: usize) -> Result<Queue<usize>> {
    let queue = app.queue("jobs");
    for first in (0..jobs).step_by(100) {
        let push = app.transact(async |t| {
            for job in first..jobs.min(first + 100) {
                t.push(&queue, &job).await?;
            }
            Ok(())
        });
        push.await?;
    }
    Ok(queue)
}

/// The time from a push until an idle worker has finished the job.
async fn wake(app: Client, workers: usize) -> Result<f64> {
    let (queue, mut tasks) = (app.queue::<usize>("jobs"), tokio::task::JoinSet::new());
    let mut done = app.watch("done").await?;
    for queue in std::iter::repeat_n(queue.clone(), workers) {
        tasks.spawn(async move {
            while let Ok(job) = queue.claim(TTL).await {
                job.finish_with(async |t| t.add("done", 1).await).await.ok();
            }
        });
    }
    time(async || {
        queue.push(&0).await?;
        done.next().await.context("the watch ended")??;
        Ok(())
    })
    .await
}

async fn writes(client: &Client) -> Result<()> {
    row(
        client,
        "`add`, per call, by callers",
        [1, 16],
        async |app, callers| {
            let add = async || {
                Ok(try_join_all((0..callers).map(|_| app.add("n", 1)))
                    .await
                    .map(drop)?)
            };
            Ok(time(add).await? / callers as f64)
        },
    )
    .await?;
    row(
        client,
        "`transact`, by keys read and written",
        [2, 100],
        async |app, keys| {
            let work = async |t: quorate_client::Tx| {
                try_join_all((0..keys).map(|it| t.add(it.to_string(), 1)))
                    .await
                    .map(drop)
            };
            time(async || Ok(app.transact(work).await?)).await
        },
    )
    .await?;
    row(
        client,
        "push, claim and finish, by waiting jobs",
        [10, 100_000],
        async |app, jobs| {
            let queue = filled(&app, jobs).await?;
            time(async || {
                queue.push(&0).await?;
                Ok(queue.claim(TTL).await?.finish().await?)
            })
            .await
        },
    )
    .await?;
    row(
        client,
        "from push to finish, by idle workers",
        [1, 50],
        wake,
    )
    .await
}

async fn keys(client: &Client) -> Result<()> {
    const BYTES: [usize; 2] = [100, 100_000];
    row(
        client,
        "`get` in a view, by bytes",
        BYTES,
        async |app, bytes| {
            app.set("k", vec![7; bytes]).await?;
            time(async || Ok(app.get("k").await.map(drop)?)).await
        },
    )
    .await?;
    row(
        client,
        "from `set_json` to `changed`, by bytes",
        BYTES,
        async |app, bytes| {
            let (mut config, mut version) = (app.json_or("k", (0, String::new())).await?, 0);
            time(async || {
                version += 1;
                app.set_json("k", &(version, "x".repeat(bytes))).await?;
                ensure!(config.changed().await?.0 == version);
                Ok(())
            })
            .await
        },
    )
    .await?;
    row(
        client,
        "`set_with_ttl`, by bytes",
        BYTES,
        async |app, bytes| {
            time(async || Ok(app.set_with_ttl("k", vec![7; bytes], TTL).await.map(drop)?)).await
        },
    )
    .await
}

async fn leases(client: &Client) -> Result<()> {
    row(
        client,
        "`lease`, `set` and `revoke`, by keys",
        [1, 100],
        async |app, keys| {
            time(async || {
                let lease = app.lease(TTL).await?;
                try_join_all((0..keys).map(|it| lease.set(it.to_string(), ""))).await?;
                Ok(lease.revoke().await?)
            })
            .await
        },
    )
    .await?;
    row(
        client,
        "`register` and `leave`, by other registrations",
        [1, 200],
        async |app, others| {
            let _others =
                try_join_all((0..others).map(|it| app.register(it.to_string(), "", TTL))).await?;
            time(async || Ok(app.register("me", "", TTL).await?.leave().await?)).await
        },
    )
    .await?;
    row(
        client,
        "`try_lock` and `release`, by other locks",
        [1, 200],
        async |app, others| {
            let _others = try_join_all((0..others).map(|it| app.lock(it.to_string(), TTL))).await?;
            let try_lock = async || app.try_lock("me", TTL).await?.context("the lock is held");
            time(async || Ok(try_lock().await?.release().await?)).await
        },
    )
    .await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let client = &Client::from_env().await?;
    println!("| part | small | ms | large | ms |\n|---|--:|--:|--:|--:|");
    writes(client).await?;
    keys(client).await?;
    leases(client).await
}
