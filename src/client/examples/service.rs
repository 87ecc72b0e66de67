//! A service that neither repeats nor loses work, whatever happens to the cluster. Run several copies of it.
//!
//! * An **election** picks the copy that creates jobs, which are the numbers 1, 2, and so on.
//! * Each copy claims jobs from a **queue**, and adds their numbers to the **counter** `service/total`.
//! * The **configuration** is watched. When `service/config/state` is `draining`, the copies finish the jobs and exit.

use quorate_client::{Client, Job, Queue};
use std::time::Duration;
use tokio::time::{sleep, timeout};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const STATE: &str = "config/state";
/// How long a copy that has died blocks the others.
const TTL: Duration = Duration::from_secs(5);
const PACE: Duration = Duration::from_millis(500);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let app = Client::from_env().await?.prefix("service/");
    let jobs = app.queue("jobs");
    tokio::select! {
        failed = create(&app, &jobs) => failed,
        drained = work(&app, &jobs) => drained,
    }
}

/// Campaigns, and creates jobs while it leads.
async fn create(app: &Client, jobs: &Queue<i64>) -> Result<()> {
    let name = std::process::id().to_string();
    loop {
        let leader = app.campaign("leader", &name, TTL).await?;
        eprintln!("{name} leads, with the token {}", leader.token());
        while timeout(PACE, leader.lost()).await.is_err() {
            let created = leader.transact(async |t| {
                if t.get(STATE).await?.is_none_or(|it| it != "draining") {
                    t.push(jobs, &t.add("created", 1).await?).await?;
                }
                Ok(())
            });
            if let Err(error) = created.await {
                eprintln!("creating a job: {error}");
            }
        }
    }
}

/// Does jobs until the service is draining, and none is left.
async fn work(app: &Client, jobs: &Queue<i64>) -> Result<()> {
    let mut config = app.mirror("config/").await?;
    while (config.current()?.get(STATE)).is_none_or(|it| it.value != "draining") {
        tokio::select! {
            job = jobs.claim(TTL) => finish(job?).await,
            changed = config.changed() => drop(changed?),
        }
    }
    while !jobs.backlog().await.is_ok_and(|it| it.is_empty()) {
        match jobs.try_claim(TTL).await {
            Ok(Some(job)) => finish(job).await,
            Ok(None) | Err(_) => sleep(PACE).await,
        }
    }
    Ok(())
}

/// After an error, the job is delivered again.
async fn finish(job: Job<i64>) {
    if let Err(error) = job.finish_with(async |t| t.add("total", *job).await).await {
        eprintln!("finishing job {}: {error}", *job);
    }
}
