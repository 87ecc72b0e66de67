//! A service that neither repeats nor loses work, whatever happens to the cluster. Run several copies of it.
//!
//! * An **election** picks the copy that creates jobs, which are the numbers 1, 2, and so on.
//! * Each copy claims jobs from a **queue**, and adds their numbers to the **counter** `service/total`.
//! * The **configuration** is watched. When `service/config/state` is `draining`, the copies finish the jobs and exit.

use quorate_client::{Client, Job, Queue};
use std::time::Duration;
use tokio::time::timeout;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const STATE: &str = "config/state";
/// How long a copy that has died blocks the others.
const TTL: Duration = Duration::from_secs(5);
const PACE: Duration = Duration::from_millis(500);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let app = Client::from_env().await?.prefix("service/");
    let (jobs, config) = (app.queue("jobs"), app.mirror("config/").await?);
    let work = async {
        loop {
            let is_draining =
                (config.current()?.get(STATE)).is_some_and(|it| it.value == "draining");
            if is_draining && jobs.backlog().await.is_ok_and(|it| it.is_empty()) {
                return Ok(());
            }
            if let Ok(job) = timeout(TTL, jobs.claim(TTL)).await {
                finish(job?).await;
            }
        }
    };
    tokio::select! {
        failed = create(&app, &jobs) => failed,
        drained = work => drained,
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

/// After an error, the job is delivered again.
async fn finish(job: Job<i64>) {
    if let Err(error) = job.finish_with(async |t| t.add("total", *job).await).await {
        eprintln!("finishing job {}: {error}", *job);
    }
}
