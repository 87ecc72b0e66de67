//! A variant of the example service with one planted bug, which the laboratory must find. Don't copy it.
//!
//! The argument is the name of a finding, or `none`. The leader turns orders into jobs, and publishes its progress under
//! `service/config/`. Every copy keeps a view of those keys, and counts jobs under a lock.

use quorate_client::{Change, Check, Client, Is, Leader, Op, WriteError};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const CREATED: &str = "service/created";
const TOTAL: &str = "service/total";
const JOBS: &str = "service/jobs/";
const CONFIG: &str = "service/config/";
const TTL: Duration = Duration::from_secs(5);
const PACE: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Bug {
    None,
    UnfencedWrite,
    LostUpdate,
    AppliedTwice,
    StaleView,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let bug = match std::env::args().nth(1).as_deref() {
        Some("none") => Bug::None,
        Some("unfenced-write") => Bug::UnfencedWrite,
        Some("lost-update") => Bug::LostUpdate,
        Some("applied-twice") => Bug::AppliedTwice,
        Some("stale-view") => Bug::StaleView,
        _ => return Err("name a finding, or none".into()),
    };
    let client = Client::from_env().await?;
    let work = async {
        loop {
            if let Err(error) = do_job(&client, bug).await {
                eprintln!("doing a job: {error}");
            }
            sleep(PACE * 2).await;
        }
    };
    tokio::select! {
        failed = create_jobs(&client, bug) => failed,
        never = follow_config(&client, bug) => match never {},
        never = work => never,
    }
}

async fn create_jobs(client: &Client, bug: Bug) -> Result<()> {
    let (name, mut orders) = (std::process::id().to_string(), 0);
    loop {
        let leader = client.campaign("service/leader", &name, TTL).await?;
        while bug == Bug::UnfencedWrite || !leader.is_lost() {
            orders += 1;
            let order = format!("order-{name}-{orders}");
            while let Err(error) = create_job(client, &leader, &order, bug).await {
                eprintln!("creating a job: {error}");
                let is_unknown = matches!(error.downcast_ref(), Some(WriteError::Unknown(_)));
                if !is_unknown || bug != Bug::AppliedTwice {
                    break;
                }
            }
            sleep(PACE).await;
        }
    }
}

async fn create_job(client: &Client, leader: &Leader, order: &str, bug: Bug) -> Result<()> {
    let (created, is_unchanged) = counter(client, CREATED).await?;
    let number = (created + 1).to_string();
    let create = match bug {
        Bug::UnfencedWrite => client.transaction(),
        _ => leader.transaction(),
    };
    let create = create.when(is_unchanged).then(Op::put(CREATED, &number));
    let create = create.then(Op::put(format!("{JOBS}{number:0>10}"), order));
    let progress = Op::put(format!("{CONFIG}shard-{}", created % 4), &number);
    create.then(progress).commit().await?;
    Ok(())
}

async fn do_job(client: &Client, bug: Bug) -> Result<()> {
    let lock = client.lock("service/lock", TTL).await?;
    let Some(job) = client.list(JOBS).next().await.transpose()? else {
        return Ok(lock.release().await?);
    };
    let finish = lock.transaction().when(Check::unchanged(&job));
    let finish = finish.then(Op::delete(&job.key));
    if bug == Bug::LostUpdate {
        let is_done = finish.commit().await?.succeeded;
        lock.release().await?;
        if is_done {
            let (total, _) = counter(client, TOTAL).await?;
            client.set(TOTAL, (total + 1).to_string()).await?;
        }
        return Ok(());
    }
    let (total, is_unchanged) = counter(client, TOTAL).await?;
    let count = Op::put(TOTAL, (total + 1).to_string());
    finish.when(is_unchanged).then(count).commit().await?;
    Ok(lock.release().await?)
}

async fn follow_config(client: &Client, bug: Bug) -> Infallible {
    loop {
        if let Err(error) = mirror(client, bug).await {
            eprintln!("following the configuration: {error}");
            sleep(PACE).await;
        }
    }
}

/// Reads the configuration, and applies its changes until the watch ends.
async fn mirror(client: &Client, bug: Bug) -> Result<()> {
    let read = client.transaction().then(Op::get_prefix(CONFIG));
    let read = read.commit().await?;
    let mut view = BTreeMap::from_iter(read.found.into_iter().map(|it| (it.key, it.value)));
    let mut changes = client.watch_prefix_after(CONFIG, read.revision);
    loop {
        match changes.next().await {
            Some(Ok(Change::Put(pair))) => drop(view.insert(pair.key, pair.value)),
            Some(Ok(Change::Delete(pair))) => drop(view.remove(&pair.key)),
            _ if bug == Bug::StaleView => changes = client.watch_prefix(CONFIG).await?,
            _ => return Ok(()),
        }
    }
}

/// A counter's value, and the check that it still has that value.
async fn counter(client: &Client, key: &str) -> Result<(u64, Check)> {
    let (value, revision) = match client.get(key).await? {
        Some(pair) => (pair.value_str()?.parse()?, pair.mod_revision),
        None => (0, 0),
    };
    Ok((value, Check::mod_revision(key, Is::Equal, revision)))
}
