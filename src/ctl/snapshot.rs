//! `snapshot save`: downloads a member's backup to a file.

use super::go;
use super::options::{SnapshotCommand, SnapshotFormat};
use super::outcome::{Done, Failure};
use super::session::Session;
use super::terminal::own_name;
use super::usage::elsewhere;
use bytes::Bytes;
use quorate_base::env::{Disk, DiskFile, Worker};
use quorate_base::sha256::Sha256;
use quorate_store::backup::begins_as_ours;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A backup ends with the SHA-256 of all preceding bytes.
const TRAILER_BYTES: usize = 32;

pub(super) async fn run(session: &Session, command: &SnapshotCommand) -> Result<Done, Failure> {
    match command {
        SnapshotCommand::Save { arguments, format } => {
            // Scripts that call etcdctl probably read their backups with etcd's tools.
            let usual = match own_name().as_str() {
                "etcdctl" => SnapshotFormat::Etcd,
                _ => SnapshotFormat::Quorate,
            };
            save(session, arguments, format.unwrap_or(usual)).await
        }
        SnapshotCommand::Rescue(_) => Err(elsewhere("`snapshot rescue` and `restore`")),
        SnapshotCommand::Restore(_) | SnapshotCommand::Status(_) | SnapshotCommand::Hashkv(_) => {
            Err(elsewhere("`snapshot restore`, `status` and `hashkv`"))
        }
    }
}

async fn save(
    session: &Session,
    arguments: &[OsString],
    format: SnapshotFormat,
) -> Result<Done, Failure> {
    let [path] = arguments else {
        return Err(Failure::bad_arguments("snapshot save expects one argument"));
    };
    let endpoints = &session.global.endpoints;
    if endpoints.len() != 1 {
        return Err(Failure::interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            endpoints.join(" ")
        )));
    }
    let fetching = fetch(session, Path::new(path), format);
    match session.global.command_timeout {
        // A backup has no deadline unless the user sets one.
        None => fetching.await?,
        Some(limit) => tokio::time::timeout(limit, fetching)
            .await
            .map_err(|_| Failure::interrupted("context deadline exceeded"))??,
    }
    let mut stdout = b"Snapshot saved at ".to_vec();
    stdout.extend_from_slice(path.as_bytes());
    stdout.push(b'\n');
    Ok(Done::text(stdout))
}

/// Downloads a backup. The file gets its final name only once it is complete and durable.
pub(super) async fn fetch(
    session: &Session,
    path: &Path,
    format: SnapshotFormat,
) -> Result<(), Failure> {
    let part = part(path);
    let io = |error: std::io::Error| Failure::interrupted(go::system_error(&error));
    let worker = session.env.threads.worker("snapshot").map_err(io)?;
    let disk = Arc::clone(&session.env.disk);
    let opened = {
        let (disk, part) = (Arc::clone(&disk), part.clone());
        worker.run(move || recreate(disk.as_ref(), &part)).await
    };
    let file = opened.map_err(io)?.map_err(|error| {
        let (name, why) = (part.display(), go::system_error(&error));
        Failure::interrupted(format!("could not open {name} (open {name}: {why})"))
    })?;
    let written = write(session, &worker, file.into(), format).await;
    let path = path.to_owned();
    worker
        .run(move || match written {
            Ok(()) => keep(disk.as_ref(), &part, &path).map_err(|error| {
                disk.remove_file(&part).unwrap_or_default();
                let (from, to, why) = (part.display(), path.display(), go::system_error(&error));
                Failure::interrupted(format!("could not rename {from} to {to} ({why})"))
            }),
            Err(failure) => {
                disk.remove_file(&part).unwrap_or_default();
                Err(failure)
            }
        })
        .await
        .map_err(io)?
}

/// The temporary name of the file during the download.
pub(super) fn part(path: &Path) -> PathBuf {
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    part.into()
}

fn recreate(disk: &dyn Disk, part: &Path) -> std::io::Result<Box<dyn DiskFile>> {
    if disk.exists(part)? {
        disk.remove_file(part)?;
    }
    disk.create(part)
}

fn keep(disk: &dyn Disk, part: &Path, path: &Path) -> std::io::Result<()> {
    disk.rename(part, path)?;
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => disk.sync_dir(dir),
        _ => disk.sync_dir(Path::new(".")),
    }
}

/// Writes the member's stream to `file`, verifies its checksum and syncs it.
async fn write(
    session: &Session,
    worker: &Worker,
    file: Arc<dyn DiskFile>,
    format: SnapshotFormat,
) -> Result<(), Failure> {
    let io = |error: std::io::Error| Failure::interrupted(go::system_error(&error));
    let client = session.client().await?;
    let opened = match format {
        SnapshotFormat::Quorate => client.snapshot().await,
        SnapshotFormat::Etcd => client.etcd_snapshot().await,
    };
    let mut blobs = opened.map_err(interrupted)?;
    let mut check = Check::default();
    let mut length: u64 = 0;
    loop {
        let answer = blobs.message().await;
        let Some(answer) = answer.map_err(|status| interrupted(status.into()))? else {
            break;
        };
        if length == 0 && format == SnapshotFormat::Etcd && begins_as_ours(&answer.blob) {
            return Err(Failure::error(
                "a member runs an older version that cannot restore etcd's format: upgrade all \
                 members first",
            ));
        }
        let (offset, blob, file) = (length, answer.blob, Arc::clone(&file));
        length += blob.len() as u64;
        let add = move || {
            check.add(&blob);
            file.write_all_at(&blob, offset).map(|()| check)
        };
        check = worker.run(add).await.map_err(io)?.map_err(io)?;
    }
    check.end().map_err(Failure::interrupted)?;
    worker
        .run(move || file.sync())
        .await
        .map_err(io)?
        .map_err(io)
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
fn interrupted(error: quorate_client::ClientError) -> Failure {
    Failure::interrupted(error.to_string())
}

/// Verifies a stream whose last bytes are the checksum of the rest.
#[derive(Default)]
struct Check {
    sum: Sha256,
    /// The last bytes received so far, at most [`TRAILER_BYTES`].
    tail: Vec<u8>,
}

impl Check {
    fn add(&mut self, bytes: &Bytes) {
        if bytes.len() >= TRAILER_BYTES {
            let (before, tail) = bytes.split_at(bytes.len() - TRAILER_BYTES);
            self.sum.update(&self.tail);
            self.sum.update(before);
            self.tail = tail.to_vec();
        } else {
            self.tail.extend_from_slice(bytes);
            let before = self.tail.len().saturating_sub(TRAILER_BYTES);
            self.sum.update(self.tail.drain(..before).as_slice());
        }
    }

    fn end(self) -> Result<(), &'static str> {
        if self.tail.len() < TRAILER_BYTES {
            return Err("the snapshot ended before its checksum");
        }
        if self.sum.finalize().as_slice() == self.tail {
            Ok(())
        } else {
            Err("snapshot checksum mismatch: it is truncated or damaged")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_is_verified_for_any_chunk_size() {
        let data: Vec<u8> = (0..200_u8).collect();
        let mut whole = data.clone();
        whole.extend_from_slice(&Sha256::digest(&data));
        for size in [1, 7, 31, 32, 33, 100, 232] {
            let mut check = Check::default();
            for chunk in whole.chunks(size) {
                check.add(&Bytes::copy_from_slice(chunk));
            }
            assert_eq!(check.end(), Ok(()), "in chunks of {size}");
            let mut check = Check::default();
            for chunk in whole[..whole.len() - 1].chunks(size) {
                check.add(&Bytes::copy_from_slice(chunk));
            }
            assert!(check.end().is_err(), "truncated, in chunks of {size}");
        }
        assert!(Check::default().end().is_err());
    }
}
