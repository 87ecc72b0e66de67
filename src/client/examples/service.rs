//! A service that neither repeats nor loses work, whatever happens to the cluster. Run several copies of it.
//!
//! * An **election** picks the copy that creates jobs: `service/jobs/1`, `service/jobs/2`, and so on.
//! * Under a **lock**, each copy takes the oldest job, and adds its number to `service/total`.
//! * The **configuration** is watched. When `service/config/state` is `draining`, the copies finish the jobs and exit.
//!
//! Each step is one transaction, which checks the lock and everything that the step has read. So after any error, even one with an
//! unknown outcome, it is safe to begin the step again.

use quorate_client::{Check, Client, Is, Leader, Mirror, Op};
use std::time::Duration;
use tokio::time::sleep;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const CREATED: &str = "service/created";
const TOTAL: &str = "service/total";
const JOBS: &str = "service/jobs/";
/// How long a copy that has died blocks the others.
const TTL: Duration = Duration::from_secs(5);
const PACE: Duration = Duration::from_millis(500);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let client = Client::from_env().await?;
    let config = client.mirror("service/config/").await?;
    tokio::select! {
        created = create_jobs(&client, config) => created?,
        () = async { loop { work(&client).await; sleep(PACE).await } } => {}
    }
    work(&client).await;
    Ok(())
}

/// Campaigns, and creates jobs while it leads. Returns when the service is draining.
async fn create_jobs(client: &Client, mut config: Mirror) -> Result<()> {
    let name = std::process::id().to_string();
    loop {
        let leader = tokio::select! {
            leader = client.campaign("service/leader", &name, TTL) => leader?,
            draining = draining(&mut config) => return draining,
        };
        eprintln!("{name} leads, with the token {}", leader.token());
        loop {
            tokio::select! {
                () = leader.lost() => break,
                draining = draining(&mut config) => {
                    leader.resign().await?;
                    return draining;
                }
                () = sleep(PACE) => {}
            }
            if let Err(error) = create_job(client, &leader).await {
                eprintln!("creating a job: {error}");
            }
        }
    }
}

async fn draining(config: &mut Mirror) -> Result<()> {
    let mut now = config.current()?;
    while now
        .get("service/config/state")
        .is_none_or(|it| it.value != "draining")
    {
        now = config.changed().await?;
    }
    Ok(())
}

async fn create_job(client: &Client, leader: &Leader) -> Result<()> {
    let (created, is_unchanged) = counter(client, CREATED).await?;
    let number = (created + 1).to_string();
    let create = leader.transaction().when(is_unchanged);
    let create = create.then(Op::put(format!("{JOBS}{number:0>10}"), &number));
    create.then(Op::put(CREATED, &number)).commit().await?;
    Ok(())
}

/// Does jobs until there are none left.
async fn work(client: &Client) {
    loop {
        match do_job(client).await {
            Ok(false) => return,
            Ok(true) => {}
            Err(error) => {
                eprintln!("doing a job: {error}");
                sleep(PACE).await;
            }
        }
    }
}

/// Returns whether there was a job.
async fn do_job(client: &Client) -> Result<bool> {
    let lock = client.lock("service/lock", TTL).await?;
    let job = client.list(JOBS).next().await.transpose()?;
    if let Some(job) = &job {
        let (total, is_unchanged) = counter(client, TOTAL).await?;
        let total = total + job.value_str()?.parse::<u64>()?;
        let finish = lock
            .transaction()
            .when(is_unchanged)
            .when(Check::unchanged(job));
        let finish = finish.then(Op::delete(&job.key));
        finish
            .then(Op::put(TOTAL, total.to_string()))
            .commit()
            .await?;
    }
    lock.release().await?;
    Ok(job.is_some())
}

/// A counter's value, and the check that it still has that value.
async fn counter(client: &Client, key: &str) -> Result<(u64, Check)> {
    let (value, revision) = match client.get(key).await? {
        Some(pair) => (pair.value_str()?.parse()?, pair.mod_revision),
        None => (0, 0),
    };
    Ok((value, Check::mod_revision(key, Is::Equal, revision)))
}
