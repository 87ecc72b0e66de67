//! Uses every part of the Rust client, and audits their guarantees. `scripts/test client-parts` runs it under faults.
//!
//! ```text
//! parts run JOURNAL     one copy, which works until it is killed
//! parts audit JOURNAL   compares the journal with the cluster, after the copies have stopped
//! ```
//!
//! The copies append to one journal. A line is `EVENT NAME`, where the event is `began`, `applied`, `rejected` or `wrong`. A
//! call that began and has no outcome was cut short by a kill.
#![allow(clippy::print_stdout, reason = "the audit prints its results")]

use anyhow::{Context, Result, bail, ensure};
use quorate_client::{Client, Job, Queue, WriteError};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::fs::{self, File};
use std::io::Write;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TTL: Duration = Duration::from_secs(3);
const PACE: Duration = Duration::from_millis(400);
/// How many reads in a row can miss a registration. With their pauses, they take several TTLs.
const MISSES_MAX: usize = 30;
const ACCOUNTS: [&str; 3] = ["accounts/a", "accounts/b", "accounts/c"];

#[derive(Serialize, Deserialize)]
struct Task {
    name: String,
    is_poison: bool,
}

struct Worker {
    app: Client,
    jobs: Queue<Task>,
    journal: File,
    name: String,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [command, journal] = &arguments[..] else {
        bail!("usage: parts run|audit JOURNAL");
    };
    // A copy can start during a fault.
    let app = persist(Client::from_env).await.prefix("parts/");
    let worker = Worker {
        jobs: app.queue("jobs"),
        app,
        journal: File::options().create(true).append(true).open(journal)?,
        name: std::process::id().to_string(),
    };
    match command.as_str() {
        "run" => Box::pin(worker.run()).await,
        "audit" => Box::pin(worker.audit(journal)).await?,
        _ => bail!("unknown command {command}"),
    }
    Ok(())
}

async fn persist<T, E: Display>(call: impl AsyncFn() -> Result<T, E>) -> T {
    loop {
        match Box::pin(call()).await {
            Ok(value) => return value,
            Err(error) => eprintln!("{error}"),
        }
        sleep(PACE).await;
    }
}

async fn repeat(mut step: impl AsyncFnMut(usize) -> Result<()>) {
    for round in 0..=usize::MAX {
        if let Err(error) = Box::pin(step(round)).await {
            eprintln!("{error}");
        }
        sleep(PACE).await;
    }
}

impl Worker {
    fn note(&self, event: &str, name: impl Display) {
        let line = format!("{event} {name}\n");
        (&self.journal)
            .write_all(line.as_bytes())
            .expect("the journal is writable");
    }

    fn require(&self, holds: bool, otherwise: impl Display) {
        if !holds {
            self.note("wrong", otherwise);
        }
    }

    /// Records a write that adds 1 to the counter `name`, or that pushes a job which does.
    async fn record<T>(
        &self,
        name: &str,
        write: impl Future<Output = Result<T, WriteError>>,
    ) -> Result<T> {
        self.note("began", name);
        let outcome = Box::pin(write).await;
        match &outcome {
            Ok(_) => self.note("applied", name),
            Err(WriteError::NotApplied(_)) => self.note("rejected", name),
            Err(unknown) => self.note("wrong", format!("{name}: {unknown}")),
        }
        Ok(outcome?)
    }

    async fn run(&self) {
        let key = format!("workers/{}", self.name);
        let _registration = persist(async || self.app.register(&key, &self.name, TTL).await).await;
        let mut config = persist(async || self.app.json_or("config", 0_i64).await).await;
        let (reader, mut misses, mut version, mut written) = (config.clone(), 0, 0, Vec::new());
        tokio::join!(
            repeat(async |_| self
                .record("count", self.app.add("count", 1))
                .await
                .map(drop)),
            repeat(async |round| self.transfer(round).await),
            repeat(async |round| self.push(round).await),
            repeat(async |_| self.work(self.jobs.claim(TTL).await?).await),
            repeat(async |_| self.hold_lock().await),
            repeat(async |round| self.hold_keys(round).await),
            repeat(async |_| {
                misses = self.app.get(&key).await?.map_or(misses + 1, |_| 0);
                self.require(misses < MISSES_MAX, format!("{key} did not come back"));
                Ok(())
            }),
            repeat(async |_| {
                let before = std::mem::replace(&mut version, *config.changed().await?);
                self.require(
                    before <= version,
                    format!("the configuration went from {before} to {version}"),
                );
                Ok(())
            }),
            repeat(async |round| {
                let now = Instant::now();
                let (age, seen) = (reader.age(), *reader.get());
                let missed = written
                    .iter()
                    .find(|(at, it)| *at + age < now && *it > seen);
                self.require(
                    missed.is_none(),
                    format!("the configuration {seen} is older than its age"),
                );
                let version = self.configure(round).await?;
                written.extend(version.map(|it| (Instant::now(), it)));
                Ok(())
            }),
        );
    }

    async fn transfer(&self, round: usize) -> Result<()> {
        let transfer = self.app.transact(async |t| {
            t.add(ACCOUNTS[round % 3], -7).await?;
            t.add(ACCOUNTS[(round + 1) % 3], 7).await?;
            let mut sum = 0;
            for account in ACCOUNTS {
                sum += t.get_json::<i64>(account).await?.unwrap_or(0);
            }
            self.require(
                sum == 0,
                format!("an attempt saw accounts that add up to {sum}"),
            );
            t.add("transfers", 1).await
        });
        self.record("transfers", transfer).await.map(drop)
    }

    async fn push(&self, round: usize) -> Result<()> {
        let is_poison = round % 10 == 3;
        let name = format!(
            "{}/{}-{round}",
            if is_poison { "poison" } else { "done" },
            self.name
        );
        let task = Task { name, is_poison };
        self.record(&task.name, self.jobs.push(&task)).await?;
        // The workers must keep up.
        sleep(PACE).await;
        Ok(())
    }

    async fn work(&self, job: Job<Task>) -> Result<()> {
        match job.is_poison {
            true => job.fail("poison").await?,
            false => {
                job.finish_with(async |t| t.add(&job.name, 1).await.map(drop))
                    .await?;
            }
        }
        Ok(())
    }

    /// It never asks whether it still holds the lock, so only the fence protects the token.
    async fn hold_lock(&self) -> Result<()> {
        let Some(lock) = self.app.try_lock("lock", TTL).await? else {
            return Ok(());
        };
        for _ in 0..3 {
            let write = lock.transact(async |t| {
                let before: Option<i64> = t.get_json("token").await?;
                t.set_json("token", &lock.token())?;
                t.add("locked", 1).await?;
                Ok(before)
            });
            let before = self.record("locked", write).await?;
            self.require(
                before <= Some(lock.token()),
                "a former holder of the lock has written",
            );
            sleep(PACE).await;
        }
        Ok(lock.release().await?)
    }

    async fn hold_keys(&self, round: usize) -> Result<()> {
        let [brief, held] = ["brief", "held"].map(|it| format!("keys/{it}-{}-{round}", self.name));
        let began = Instant::now();
        self.app.set_with_ttl(&brief, &brief, TTL).await?;
        let exists = self.app.get(&brief).await?.is_some();
        self.require(
            exists || began.elapsed() >= TTL,
            format!("{brief} expired early"),
        );
        let lease = self.app.lease(TTL).await?;
        lease.set(&held, &held).await?;
        sleep(2 * TTL).await;
        let exists = self.app.get(&held).await?.is_some();
        self.require(
            exists || lease.is_lost(),
            format!("{held} is gone, but its lease isn't lost"),
        );
        lease.revoke().await?;
        self.require(
            self.app.get(&held).await?.is_none(),
            format!("{held} has outlived its lease"),
        );
        Ok(())
    }

    /// Writes the next version, and sometimes a bad value instead.
    async fn configure(&self, round: usize) -> Result<Option<i64>> {
        let write = self.app.transact(async |t| {
            let version = t.add("versions", 1).await?;
            let good = (round % 5 != 4).then_some(version);
            t.set(
                "config",
                good.map_or(format!("bad {version}"), |it| it.to_string()),
            );
            Ok(good)
        });
        self.record("versions", write).await
    }

    async fn audit(&self, journal: &str) -> Result<()> {
        // Claims, registrations and keys with a TTL must all end by themselves. `--check-timeout` limits the wait.
        while !self.jobs.backlog().await?.is_empty() {
            match self.jobs.try_claim(TTL).await? {
                Some(job) => self.work(job).await?,
                None => sleep(PACE).await,
            }
        }
        for prefix in ["workers/", "keys/", "lock/", "jobs/state/slots/"] {
            while self.app.list(prefix).next().await.transpose()?.is_some() {
                sleep(PACE).await;
            }
        }
        let mut set_aside = BTreeSet::new();
        for job in self.jobs.failed().to_vec().await? {
            let task: Task = serde_json::from_slice(&job.json)?;
            ensure!(
                task.is_poison && job.attempts == 5,
                "wrongly set aside: {job:?}"
            );
            ensure!(set_aside.insert(task.name), "pushed twice: {job:?}");
        }
        let left = self.app.list("jobs/jobs/").to_vec().await?.len();
        ensure!(left == set_aside.len(), "{left} jobs are left");
        let calls = tally(&fs::read_to_string(journal)?)?;
        for (name, (least, most)) in &calls {
            let count = self.app.get_json(name).await?;
            let count = count.unwrap_or_else(|| i64::from(set_aside.contains(name)));
            ensure!(
                (*least..=*most).contains(&count),
                "{name} is {count}, but must be from {least} to {most}"
            );
        }
        for part in [
            "count",
            "transfers",
            "locked",
            "versions",
            "done/",
            "poison/",
        ] {
            let of_part = calls.iter().filter(|(name, _)| name.starts_with(part));
            let applied: i64 = of_part.map(|(_, (least, _))| least).sum();
            println!("audit: {part} {applied}");
            ensure!(applied > 0, "no call of {part} has succeeded");
        }
        Ok(())
    }
}

/// For each name, how many calls were certainly applied, and how many can have been.
fn tally(journal: &str) -> Result<BTreeMap<String, (i64, i64)>> {
    let mut calls = BTreeMap::<String, (i64, i64)>::new();
    for line in journal.lines() {
        let (event, name) = line.split_once(' ').context("the journal is damaged")?;
        let (least, most) = calls.entry(name.to_owned()).or_default();
        match event {
            "began" => *most += 1,
            "applied" => *least += 1,
            "rejected" => *most -= 1,
            _ => bail!("{name}"),
        }
    }
    Ok(calls)
}
