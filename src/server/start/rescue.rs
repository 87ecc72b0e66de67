//! Writes a backup of what is left in stopped members' data directories, without changing them.

use anyhow::{Context, bail, ensure};
use quorate_base::env::{Disk, Env};
use quorate_base::memory::Budget;
use quorate_base::types::{NodeId, Revision};
use quorate_node::data_dir::{LOCK, is_etcds, read_identity, sync_parent};
use quorate_raft::{Rescued, Survey};
use quorate_store::backup::etcd::Export;
use quorate_store::mvcc::HeldView;
use quorate_store::mvcc::hash::hash_kv::Waiting;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub struct Rescue {
    pub revision: Revision,
    /// What is wrong in each damaged directory.
    pub damage: Vec<String>,
    /// What the backup may lack. `None` if it has every acknowledged write.
    pub missing: Option<String>,
}

/// The backup has etcd's format. A copy of the state is built next to it. Blocks.
pub fn rescue(data_dirs: &[PathBuf], backup: &Path, env: &Env) -> anyhow::Result<Rescue> {
    let (disk, shown) = (&env.disk, backup.display());
    ensure!(
        !disk.exists(backup)?,
        "{shown} already exists; name the new backup first, and then the data directories"
    );
    let members = survey(data_dirs, disk)?;
    let damage = Vec::from_iter(members.iter().filter_map(|it| it.1.damage()));
    let work = backup.with_file_name(format!(
        "rescue-{:08x}.part",
        env.randomness.next_u64() >> 32
    ));
    let build = || {
        let rescued = quorate_raft::rescue(&members, &**disk, &work.join("state"));
        let Some(rescued) =
            rescued.with_context(|| format!("cannot build the state next to {shown}"))?
        else {
            bail!(
                "no directory has an intact state, or a log that reaches back to the cluster's start ({}); add another \
                 member's directory, or restore a backup or the archive",
                damage.join("; ")
            );
        };
        export(&rescued, disk, &work, backup).with_context(|| format!("cannot write {shown}"))?;
        Ok((rescued.machine.store().revision(), missing(&rescued)))
    };
    let built = build();
    // It may not have been created.
    disk.remove_dir_all(&work).ok();
    built.map(|(revision, missing)| Rescue {
        revision,
        damage,
        missing,
    })
}

fn survey(data_dirs: &[PathBuf], disk: &Arc<dyn Disk>) -> anyhow::Result<Vec<(NodeId, Survey)>> {
    let (mut members, mut clusters) = (Vec::new(), BTreeSet::new());
    let mut attempts = BTreeSet::new();
    for data_dir in data_dirs {
        let (dir, shown) = (data_dir.join("member"), data_dir.display());
        ensure!(
            !is_etcds(&**disk, data_dir),
            "{shown} belongs to etcd: use `quorate snapshot restore` on it"
        );
        disk.list(&dir).with_context(|| {
            format!("{shown} is not a data directory: cannot read its `member`")
        })?;
        let identity = read_identity(&**disk, &dir).ok().flatten();
        ensure!(
            identity.is_some() || data_dirs.len() == 1,
            "{shown} has no readable identity, so it could be from another cluster; rescue it by itself"
        );
        // A member that waits for a repair accepts no writes.
        if identity.as_ref().is_none_or(|it| it.damage.is_none()) && disk.exists(&dir.join(LOCK))? {
            let is_locked = disk
                .lock(&dir.join(LOCK))
                .is_err_and(|it| it.kind() == ErrorKind::WouldBlock);
            ensure!(
                !is_locked,
                "the member of {shown} is running: stop it, or use `quorate snapshot save`"
            );
        }
        clusters.extend(identity.iter().map(|it| (it.cluster, it.origin)));
        attempts.extend(quorate_raft::RestoreAttempt::stored_in(
            &**disk,
            &dir.join("peers.json"),
        ));
        let has_lost_end = identity.as_ref().is_some_and(|it| it.lost.is_some());
        let survey =
            Survey::of(&dir, disk, has_lost_end).with_context(|| format!("cannot read {shown}"))?;
        members.push((identity.map_or(0, |it| it.node), survey));
    }
    // A member that has joined a restored cluster has no origin.
    let origins = clusters.iter().filter(|it| it.1 != 0).count();
    let ids = BTreeSet::from_iter(clusters.iter().map(|it| it.0));
    ensure!(
        ids.len() <= 1 && origins <= 1 && attempts.len() <= 1,
        "these directories belong to different clusters"
    );
    Ok(members)
}

fn export(
    rescued: &Rescued,
    disk: &Arc<dyn Disk>,
    work: &Path,
    backup: &Path,
) -> anyhow::Result<()> {
    let (view, waiting) = (HeldView::of(rescued.machine.store())?, Waiting::default());
    let export = Export::begin(
        view,
        disk.clone(),
        &work.join("sorted"),
        Budget { limit: None },
        &waiting.abandoned(),
    )?;
    let mut export = export.context("the export was canceled")?;
    let (file, mut at) = (disk.create(&work.join("backup"))?, 0);
    while let Some(piece) = export.next_piece()? {
        file.write_all_at(&piece.bytes, at)?;
        at += piece.bytes.len() as u64;
    }
    file.sync()?;
    disk.rename(&work.join("backup"), backup)?;
    Ok(sync_parent(&**disk, backup)?)
}

fn missing(rescued: &Rescued) -> Option<String> {
    let reached = rescued.machine.applied()?;
    Some(match rescued.newest {
        _ if rescued.is_complete() => return None,
        _ if rescued.is_suspect => {
            "a CORRUPT alarm names the only intact state, so its data may be wrong".to_owned()
        }
        Some(newest) if newest > reached => format!(
            "the log is intact up to entry {}, but went on to at least entry {}; the writes in between are missing",
            reached.index, newest.index
        ),
        _ => format!(
            "later writes may be missing: the end of the log is certain for {} of {} voting members, and only {} would rule that out",
            rescued.covered,
            rescued.voters,
            rescued.voters.div_ceil(2)
        ),
    })
}
