//! The sizing table in docs/operations.md. Each row loads objects of 10 kB, and replaces a member while clients run
//! [updates and lists](super::controller). The last row needs about 35 GB of disk, and `--quick` skips it.

use super::controller::Controller;
use super::join::join;
use super::kubernetes::OBJECTS;
use super::limited;
use super::watch::watch;
use crate::figures::{Figures, Unit};
use crate::load::{Keys, Outcome, approximate, closed_loop};
use crate::setup::{Running, Setup};
use anyhow::{Context as _, Result, ensure};
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use quorate_proto::etcdserverpb::{
    CompactionRequest, MemberRemoveRequest, RangeRequest, StatusRequest,
};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Instant;

/// Gigabytes of data, and the memory limit in bytes.
const ROWS: [(u64, u64); 2] = [(2, 512 << 20), (10, 2 << 30)];
const OBJECTS_PER_GIGABYTE: u64 = 100_000;
const CLIENTS: usize = 8;

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    for (gigabytes, limit) in ROWS
        .into_iter()
        .take(if setup.quick { 1 } else { ROWS.len() })
    {
        let name = format!("{gigabytes} GB in {} MiB", limit >> 20);
        let mut servers = limited::start(setup, limit).await?;
        let (mut keys, mut disk) = (
            Keys {
                count: 0,
                ..OBJECTS
            },
            0,
        );
        for _ in 0..gigabytes {
            keys.count += OBJECTS_PER_GIGABYTE;
            servers
                .fill(keys, keys.count - OBJECTS_PER_GIGABYTE)
                .await?;
            disk = disk.max(servers.disk_bytes()?);
            compact(&servers).await?;
        }
        let (kept, begun) = (servers.leader_first(), Instant::now());
        let connections = servers.connections(&kept[..2], CLIENTS).await?;
        let _watchers = watch(&connections, 2, &Arc::default()).await?;
        let is_replaced = Cell::new(false);
        let replacement = async {
            let replaced = replace(&mut servers, kept[2], keys).await;
            is_replaced.set(true);
            replaced.map(|()| begun.elapsed())
        };
        let load = async {
            let (mut clients, mut all) = (
                Controller::many(&connections, keys, CLIENTS),
                Outcome::new()?,
            );
            while !is_replaced.get() {
                let outcome;
                (clients, outcome) = closed_loop(clients, setup.duration).await?;
                all.add(&outcome)?;
            }
            anyhow::Ok(all)
        };
        let (took, load) = tokio::try_join!(replacement, load)?;
        limited::check(&mut servers, limit, &name, &mut figures)?;
        let mut add = |what: &str, unit, value| figures.add(format!("{name}, {what}"), unit, value);
        add(
            "disk",
            Unit::Megabytes,
            approximate(disk.max(servers.disk_bytes()?)) / 1e6,
        );
        add("replacing a member", Unit::Seconds, took.as_secs_f64());
        add("updates", Unit::Times, load.count());
        add("failed updates", Unit::Times, approximate(load.failed()));
    }
    Ok(figures)
}

async fn compact(servers: &Running) -> Result<()> {
    let connection = servers.connect(servers.leader).await?;
    let status = connection
        .maintenance()
        .status(StatusRequest {})
        .await?
        .into_inner();
    let request = CompactionRequest {
        revision: status.header.unwrap_or_default().revision,
        physical: false,
    };
    connection
        .kv()
        .compact(request)
        .await
        .map(drop)
        .context("compact")
}

/// Returns once the new member serves.
async fn replace(servers: &mut Running, old: usize, keys: Keys) -> Result<()> {
    let status = servers
        .connect(old)
        .await?
        .maintenance()
        .status(StatusRequest {})
        .await?;
    let id = status.into_inner().header.unwrap_or_default().member_id;
    let mut members = servers.connect(servers.leader).await?.cluster();
    members
        .member_remove(MemberRemoveRequest { id })
        .await
        .context("remove a member")?;
    servers.cluster()?.retire(old)?;
    let dir = servers.cluster()?.data_dir(old);
    tokio::task::spawn_blocking(|| std::fs::remove_dir_all(dir))
        .await?
        .context("erase the old member")?;
    let new = join(servers).await?;
    servers
        .cluster()?
        .wait_serving(&[new], CLUSTER_TIMEOUT * 10)
        .await?;
    let request = RangeRequest {
        key: keys.key(keys.count - 1),
        serializable: true,
        ..RangeRequest::default()
    };
    let found = servers.connect(new).await?.kv().range(request).await?;
    ensure!(found.into_inner().count == 1, "the new member lacks a key");
    Ok(())
}
