//! After a random run, takes a snapshot of etcd and an etcd-format snapshot of Quorate, and imports both as `quorate
//! snapshot restore` does.
//!
//! The import recomputes each key's create revision and version, and the overall hash, and checks them against the
//! file. So it is enough to check here that both imports give the same result.

use crate::lockstep::Lockstep;
use anyhow::{Context as _, Result, ensure};
use quorate_base::env::Disk as _;
use quorate_base::env::disk_real::RealDisk;
use quorate_etcd_files::{Imported, import};
use quorate_proto::etcdserverpb::SnapshotRequest;
use quorate_store::mvcc::{StoreOptions, Writer};
use std::path::Path;

/// Imports a snapshot of each store, and fails if the two differ.
pub(super) async fn check(lockstep: &Lockstep, dir: &Path) -> Result<()> {
    let mut taken = Vec::new();
    for (number, mut target) in lockstep.targets()?.into_iter().enumerate() {
        let path = dir.join(format!("{number}.snapshot"));
        let request = SnapshotRequest {};
        let mut pieces = target
            .client
            .maintenance
            .snapshot(request)
            .await?
            .into_inner();
        let mut bytes = Vec::new();
        while let Some(piece) = pieces.message().await? {
            bytes.extend_from_slice(&piece.blob);
        }
        std::fs::write(&path, bytes).context("keep a snapshot")?;
        let imported = take(&path, &dir.join(format!("{number}.state")));
        taken.push(imported.with_context(|| path.display().to_string())?);
    }
    let told = |imported: &Imported| {
        let contents = &imported.contents;
        (
            imported.revision,
            imported.keys,
            imported.hash.of_etcd,
            contents.leases.len(),
        )
    };
    let told: Vec<_> = taken.iter().map(told).collect();
    println!(
        "taken over (revision, keys, HashKV, leases): {:?}",
        told.first()
    );
    ensure!(
        told.windows(2).all(|both| both.first() == both.last()),
        "the snapshots differ: {told:?}"
    );
    Ok(())
}

fn take(path: &Path, state: &Path) -> Result<Imported> {
    let file = RealDisk.open_to_read(path)?;
    let mut writer = Writer::open(state, &StoreOptions::default())?;
    Ok(import(file.as_ref(), true, &mut writer, &mut |_| Ok(()))?.0)
}
