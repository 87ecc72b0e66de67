//! Carries out the steps of a takeover from etcd. `src/directory/start/takeover.rs` decides on them.

use super::protocol::{TakeoverServer, copy_state};
use crate::start::Start;
use anyhow::ensure;
use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_base::env::Env;
use quorate_base::layout::Layout;
use quorate_base::sha256::Sha256;
use quorate_directory::NewCluster;
use quorate_directory::from_etcd::EtcdDataDir;
use quorate_directory::staging::{Bump, Staging};
use quorate_directory::start::{Answer, Peer, TakeoverStatus};
use quorate_node::Pages;
use std::path::Path;
use std::sync::Arc;

const TASK: &str = "taking over etcd's data";

/// Completes a takeover that was killed between its two renames.
pub(in crate::start) fn finish_take_over(data_dir: &Path, env: &Env) -> anyhow::Result<()> {
    let has = |part: Layout| env.disk.exists(&part.under(data_dir));
    let sealed = Layout::Restoring.under(data_dir).join(Layout::Identity);
    if has(Layout::Etcd)? && !has(Layout::Member)? && env.disk.exists(&sealed)? {
        Staging::open(data_dir, env)?.install()?;
    }
    Ok(())
}

pub(in crate::start) struct Takeover<'a> {
    start: &'a Start<'a>,
    new_cluster: NewCluster,
    pub status: TakeoverStatus,
    ticket: String,
    server: Arc<TakeoverServer>,
    staging: Arc<Staging>,
    /// etcd's data directory. We hold its lock, which keeps etcd from starting on it.
    etcd_dir: Arc<EtcdDataDir>,
}

impl<'a> Takeover<'a> {
    pub(in crate::start) async fn open(
        start: &'a Start<'a>,
        new_cluster: NewCluster,
    ) -> anyhow::Result<Self> {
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
        let random = || start.env.randomness.next_u64();
        let ticket = format!("{:016x}{:016x}", random(), random());
        let mut takeover = Self {
            start,
            status: TakeoverStatus {
                cluster: new_cluster.cluster,
                etcd: etcd_dir.cluster(),
                end: (etcd_dir.end().term, etcd_dir.end().index),
                origin: None,
                ticket_hash: Sha256::digest(ticket.as_bytes()),
            },
            new_cluster,
            ticket,
            server: Arc::new(TakeoverServer {
                state: Mutex::default(),
                admitted: Mutex::default(),
                disk: disk.clone(),
                worker: start.env.threads.worker("founders")?,
            }),
            staging: Arc::new(Staging::open(data_dir, start.env)?),
            etcd_dir: Arc::new(etcd_dir),
        };
        takeover.offer_staged()?;
        Ok(takeover)
    }

    pub(in crate::start) fn pages(&self) -> Pages {
        let server = self.server.clone();
        Arc::new(move |uri| server.clone().page(uri).boxed())
    }

    /// Lets a member of the same takeover copy the state.
    pub(in crate::start) fn admit(&self, peer: &Peer, answer: &Answer) {
        if let Answer::Etcd(theirs) = answer
            && (theirs.cluster, theirs.etcd) == (self.status.cluster, self.status.etcd)
        {
            self.server
                .admitted
                .lock()
                .insert(peer.urls.clone(), theirs.ticket_hash);
        }
    }

    /// Offers the staged data to the others, unless the flags have changed or etcd has run since it was staged.
    fn offer_staged(&mut self) -> anyhow::Result<()> {
        let wanted = (
            self.new_cluster.cluster,
            self.new_cluster.node,
            Some(self.status.end),
        );
        let staged = self.staging.sealed()?;
        let staged = staged.filter(|(it, _)| (it.cluster, it.node, it.etcd_log_end) == wanted);
        (self.status.origin, *self.server.state.lock()) =
            staged.map(|it| (it.0.origin, it.1)).unzip();
        Ok(())
    }

    pub(in crate::start) fn withdraw(&mut self) {
        (self.status.origin, *self.server.state.lock()) = (None, None);
    }

    pub(in crate::start) async fn convert(&mut self) -> anyhow::Result<()> {
        let (staging, etcd_dir, new_cluster) = (
            self.staging.clone(),
            self.etcd_dir.clone(),
            self.new_cluster.clone(),
        );
        let (end, mut report) = (self.status.end, self.start.reporter(TASK));
        let build = move || {
            staging.build(
                &new_cluster,
                |_, _| Ok(Bump::Exactly(0)),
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

    pub(in crate::start) async fn copy(
        &mut self,
        newest: &Peer,
        origin: u64,
    ) -> anyhow::Result<()> {
        let (start, staging) = (self.start, self.staging.clone());
        let state = start.worker.run(move || staging.start_over()).await??;
        copy_state(start, newest, &self.ticket, &state).await?;
        (self.staging).seal(&self.new_cluster, origin, true, Some(self.status.end))?;
        self.offer_staged()
    }

    pub(in crate::start) fn install(&self) -> anyhow::Result<()> {
        let (dir, disk) = (&self.start.config.data_dir, &self.start.env.disk);
        disk.rename(&Layout::Member.under(dir), &Layout::Etcd.under(dir))?;
        disk.sync_dir(dir)?;
        Ok(self.staging.install()?)
    }
}
