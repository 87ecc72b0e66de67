//! `--take-over-etcd`: the members of a stopped etcd cluster become the initial members of a Quorate cluster.
//!
//! 1. The members [connect](super::protocol) and compare where their etcd logs end. They wait while any etcd runs.
//! 2. The newest log has every acknowledged write. Its member converts the data, and the others copy the result.
//! 3. Once all have the data, each renames `member` to `member.etcd`, and its staging directory to `member`.
//!
//! After a crash, a member keeps a complete staging directory, because the others may rely on it. It discards a partial
//! one.

use super::protocol::{TakeoverPeer, TakeoverServer, TakeoverStatus};
use crate::start::Start;
use anyhow::ensure;
use quorate_base::env::{Env, Listener};
use quorate_base::layout::Layout;
use quorate_base::types::HexId;
use quorate_directory::NewCluster;
use quorate_directory::from_etcd::EtcdDataDir;
use quorate_directory::staging::Staging;
use std::cmp::Reverse;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const TASK: &str = "taking over etcd's data";
/// The pause between two rounds of polling.
const RETRY: Duration = Duration::from_millis(100);

pub(in crate::start) async fn take_over(
    start: &Start<'_>,
    new_cluster: &NewCluster,
    peers: &mut [Box<dyn Listener>],
) -> anyhow::Result<()> {
    let (data_dir, disk) = (&start.config.data_dir, &start.env.disk);
    let kept = Layout::Etcd.under(data_dir);
    ensure!(
        !disk.exists(&kept)?,
        "cannot move etcd's files to {} because it already exists: move it elsewhere",
        kept.display()
    );
    start.progress.set_stage(TASK);
    let (reader, dir, wal_dir) = (
        disk.clone(),
        data_dir.clone(),
        start.config.etcd_wal_dir.clone(),
    );
    let open = move || EtcdDataDir::open(reader, &dir, wal_dir.as_deref(), false);
    let etcd_dir = start.worker.run(open).await??;
    // Only a majority is sure to include a member that has every acknowledged write.
    ensure!(
        2 * new_cluster.members.len() > etcd_dir.members,
        "the etcd cluster in {} had {} members, but --initial-cluster lists {}: list them all, or \
         use `quorate snapshot restore` to convert only this member",
        data_dir.display(),
        etcd_dir.members,
        new_cluster.members.len()
    );
    let standing = TakeoverStatus {
        cluster: new_cluster.cluster,
        etcd: etcd_dir.cluster(),
        end: (etcd_dir.end().term, etcd_dir.end().index),
        origin: None,
        ticket_hash: None,
    };
    let others = new_cluster
        .members
        .keys()
        .filter(|id| **id != new_cluster.node);
    let takeover = Takeover {
        start,
        new_cluster,
        others: others
            .map(|id| TakeoverPeer::new(start, new_cluster, *id))
            .collect(),
        server: TakeoverServer::new(standing, start.env)?,
        staging: Arc::new(Staging::open(data_dir, start.env)?),
        etcd_dir: Arc::new(etcd_dir),
    };
    takeover.offer_staged()?;
    tokio::select! {
        agreed = takeover.agree() => agreed?,
        never = crate::start::peer_http::serve(peers, takeover.server.clone()) => match never {},
    }
    disk.rename(&data_dir.join(Layout::Member), &kept)?;
    disk.sync_dir(data_dir)?;
    Ok(takeover.staging.install()?)
}

/// Completes a takeover that was killed between its two renames.
pub(in crate::start) fn finish_take_over(data_dir: &Path, env: &Env) -> anyhow::Result<()> {
    let has = |part: Layout| env.disk.exists(&part.under(data_dir));
    let sealed = Layout::Restoring.under(data_dir).join(Layout::Identity);
    if has(Layout::Etcd)? && !has(Layout::Member)? && env.disk.exists(&sealed)? {
        Staging::open(data_dir, env)?.install()?;
    }
    Ok(())
}

struct Takeover<'a> {
    start: &'a Start<'a>,
    new_cluster: &'a NewCluster,
    others: Vec<TakeoverPeer<'a>>,
    server: Arc<TakeoverServer>,
    staging: Arc<Staging>,
    /// etcd's data directory. We hold its lock, which keeps etcd from starting on it.
    etcd_dir: Arc<EtcdDataDir>,
}

impl Takeover<'_> {
    /// Returns when every member has staged the data from the newest log.
    async fn agree(&self) -> anyhow::Result<()> {
        while let Some(awaited) = self.step().await? {
            let stage = format!("{TASK}: nothing has changed yet; waiting for {awaited}");
            self.start.progress.set_stage(&stage);
            sleep(RETRY).await;
        }
        Ok(())
    }

    /// Polls the other members and makes as much progress as possible. Returns what this member still has to wait for,
    /// if anything.
    async fn step(&self) -> anyhow::Result<Option<String>> {
        let mine = self.server.standing();
        let (mut met, mut missing) = (Vec::new(), Vec::new());
        for other_member in &self.others {
            match other_member.ask().await {
                Ok(theirs) => {
                    met.push((other_member, check(other_member, theirs, mine)?));
                    match theirs.ticket_hash {
                        Some(hash) => self.server.admit(other_member.id, hash),
                        None => missing.push(format!(
                            "{other_member} (it cannot prove that it is a member: upgrade it)"
                        )),
                    }
                }
                // That member has already finished the takeover, so it must have seen that all members have the data.
                Err(_) if mine.origin.is_some() && other_member.has_finished().await => {
                    return Ok(None);
                }
                Err(why) => missing.push(format!("{other_member} ({why})")),
            }
        }
        if !missing.is_empty() {
            return Ok(Some(missing.join(", ")));
        }
        let rank = |(other_member, theirs): &&(&TakeoverPeer<'_>, TakeoverStatus)| {
            (theirs.end, Reverse(other_member.id))
        };
        let newer = met
            .iter()
            .filter(|other| rank(other) > (mine.end, Reverse(self.new_cluster.node)));
        match newer
            .max_by_key(rank)
            .map(|(newest, theirs)| (newest, theirs.origin))
        {
            None if mine.origin.is_none() => self.convert().await?,
            Some((newest, None)) => return Ok(Some(format!("{newest} (converting its data)"))),
            Some((newest, Some(origin))) if mine.origin != Some(origin) => {
                if let Err(error) = self.copy(newest, origin).await {
                    return Ok(Some(format!("{newest} ({error:#})")));
                }
            }
            None | Some(_) => {}
        }
        let origin = self.server.standing().origin;
        let behind = met.iter().find(|(_, theirs)| theirs.origin != origin);
        Ok(behind.map(|(other_member, _)| format!("{other_member} (copying the data)")))
    }

    /// Offers the staged data to the others, unless the flags have changed or etcd has run since it was staged.
    fn offer_staged(&self) -> anyhow::Result<()> {
        let wanted = (
            self.new_cluster.cluster,
            self.new_cluster.node,
            Some(self.server.standing().end),
        );
        let staged = self.staging.sealed()?;
        let staged = staged.filter(|(it, _)| (it.cluster, it.node, it.etcd_log_end) == wanted);
        self.server
            .offer(staged.map(|(identity, state)| (identity.origin, state)));
        Ok(())
    }

    async fn convert(&self) -> anyhow::Result<()> {
        let (staging, etcd_dir, new_cluster) = (
            self.staging.clone(),
            self.etcd_dir.clone(),
            self.new_cluster.clone(),
        );
        let (end, mut report) = (self.server.standing().end, self.start.reporter(TASK));
        let build = move || {
            staging.build(
                &new_cluster,
                |_| Ok(0),
                Some(end),
                |state| etcd_dir.fill(state, &mut report),
            )
        };
        let (revision, keys, hash_kv) = self.start.worker.run(build).await??.what.outcome();
        tracing::info!(
            revision,
            keys,
            hash_kv,
            "took over etcd's data; its files are kept in {}",
            Layout::Etcd.name()
        );
        self.offer_staged()
    }

    async fn copy(&self, newest: &TakeoverPeer<'_>, origin: u64) -> anyhow::Result<()> {
        self.server.offer(None);
        let staging = self.staging.clone();
        let state = self
            .start
            .worker
            .run(move || staging.start_over())
            .await??;
        newest.copy_state(&state, &self.server.ticket).await?;
        self.staging.seal(
            self.new_cluster,
            origin,
            true,
            Some(self.server.standing().end),
        )?;
        self.offer_staged()
    }
}

fn check(
    other_member: &TakeoverPeer<'_>,
    theirs: TakeoverStatus,
    mine: TakeoverStatus,
) -> anyhow::Result<TakeoverStatus> {
    ensure!(
        theirs.cluster == mine.cluster,
        "{other_member} is bootstrapping another cluster: give all members the same --initial-cluster \
         and --initial-cluster-token"
    );
    ensure!(
        theirs.etcd == mine.etcd,
        "{other_member} has data from a different etcd cluster ({}; this member has {})",
        HexId(theirs.etcd),
        HexId(mine.etcd)
    );
    Ok(theirs)
}
