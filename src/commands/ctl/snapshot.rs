//! `snapshot save`: downloads a member's backup to a file or a pipe.

use super::go;
use super::kv::is_serializable;
use super::options::{SnapshotCommand, SnapshotFormat};
use super::outcome::{Done, Failure};
use super::partial_file::{Partial, part};
use super::replaced_backup;
use super::session::{Session, input};
use super::signal::fatal_signal;
use super::terminal::own_name;
use super::usage::elsewhere;
use bytes::Bytes;
use quorate_base::env::output::Output;
use quorate_base::env::{DiskFile, Worker};
use quorate_base::sha256::Sha256;
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::etcdserverpb::{RangeRequest, StatusRequest};
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

/// A backup ends with the SHA-256 of all preceding bytes.
const TRAILER_BYTES: usize = 32;

/// The kind of backup to download.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub(super) format: SnapshotFormat,
    pub(super) consistency: Consistency,
}

/// How old a backup can be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Consistency {
    /// It has every acknowledged write, so the member needs a quorum.
    Linearizable,
    /// The member must have had a quorum since it started, unless this is its admin socket.
    AsInEtcd,
    Serializable,
}

pub(super) async fn run(session: &Session, command: &SnapshotCommand) -> Result<Done, Failure> {
    match command {
        SnapshotCommand::Save {
            arguments,
            format,
            consistency,
        } => {
            let is_etcdctl = own_name() == "etcdctl";
            // Scripts that call etcdctl probably read their backups with etcd's tools.
            let format = format.unwrap_or(match is_etcdctl {
                true => SnapshotFormat::Etcd,
                false => SnapshotFormat::Quorate,
            });
            let endpoints = &session.global.endpoints;
            let is_on_socket = endpoints.iter().any(|it| it.ends_with("admin.sock"));
            let consistency = match consistency.as_deref().map(is_serializable).transpose()? {
                Some(true) => Consistency::Serializable,
                None if is_etcdctl || is_on_socket => Consistency::AsInEtcd,
                None | Some(false) => Consistency::Linearizable,
            };
            let wanted = Wanted {
                format,
                consistency,
            };
            save(session, arguments, wanted).await
        }
        SnapshotCommand::Rescue(_) => Err(elsewhere("`snapshot rescue` and `restore`")),
        SnapshotCommand::Restore(_) | SnapshotCommand::Status(_) | SnapshotCommand::Hashkv(_) => {
            Err(elsewhere("`snapshot restore`, `status` and `hashkv`"))
        }
    }
}

async fn save(session: &Session, arguments: &[OsString], wanted: Wanted) -> Result<Done, Failure> {
    let [path] = arguments else {
        return Err(Failure::bad_arguments("snapshot save expects one argument"));
    };
    let endpoints = &session.global.endpoints;
    if endpoints.len() != 1 {
        session.advise("a backup comes from one member. Choose it with --endpoints.");
        return Err(Failure::interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            endpoints.join(" ")
        )));
    }
    let saving = save_to(session, Path::new(path), wanted);
    match session.global.command_timeout {
        // A backup has no deadline unless the user sets one.
        None => saving.await,
        Some(limit) => tokio::time::timeout(limit, saving)
            .await
            .map_err(|_| Failure::interrupted("context deadline exceeded"))?,
    }
}

async fn save_to(session: &Session, path: &Path, wanted: Wanted) -> Result<Done, Failure> {
    let worker = session.env.threads.worker("snapshot").map_err(failed)?;
    let owned = path.to_owned();
    let output = worker
        .run(move || Output::open(&owned))
        .await
        .map_err(failed)?;
    let output = output.map_err(|error| not_opened(path, &error))?;
    // Print no message if the backup goes to stdout. Even stderr isn't safe, because `2>&1` would append the message to
    // the backup.
    let message = match output.as_ref().is_some_and(|it| it.is_stdout) {
        true => Vec::new(),
        false => [b"Snapshot saved at ", path.as_os_str().as_bytes(), b"\n"].concat(),
    };
    match output {
        Some(output) => stream(session, &worker, output, wanted).await?,
        // Don't catch signals in `quorate shell`, which handles Ctrl-C itself.
        None if input::is_shell() => fetch(session, path, wanted).await?,
        None => {
            // Create the client before catching signals. Creating it can prompt for a password, and Ctrl-C must still
            // be able to end that prompt.
            session.client_of_all(&session.global.endpoints)?;
            let signal = fatal_signal()?;
            tokio::select! {
                fetched = fetch(session, path, wanted) => fetched?,
                () = signal => return Err(Failure::interrupted("interrupted")),
            }
        }
    }
    Ok(Done::text(message))
}

async fn stream(
    session: &Session,
    worker: &Worker,
    output: Output,
    wanted: Wanted,
) -> Result<(), Failure> {
    if output.is_terminal() || (output.is_stdout && input::is_shell()) {
        return Err(Failure::bad_arguments(
            "cannot print a backup on a terminal or in `quorate shell`: name a file, or use a pipe",
        ));
    }
    if output.is_stdout {
        // Redirect stdout to stderr, so that a password prompt can't end up in the backup. `output` has its own
        // descriptor, so it still writes to the original stdout.
        rustix::stdio::dup2_stdout(io::stderr()).map_err(|it| failed(it.into()))?;
    }
    write(session, worker, Sink::Stream(output), wanted).await
}

/// Downloads a backup. The file gets its final name only once it is complete and durable.
pub(super) async fn fetch(session: &Session, path: &Path, wanted: Wanted) -> Result<(), Failure> {
    let worker = session.env.threads.worker("snapshot").map_err(failed)?;
    let created = Partial::create(&session.env, path);
    let (mut partial, file) = created.map_err(|error| not_opened(&part(path, ""), &error))?;
    write(session, &worker, Sink::File(file), wanted).await?;
    let (path, env) = (path.to_owned(), session.env.clone());
    let rename = move || {
        replaced_backup::keep(&path, &partial.path, &env)?;
        partial.keep_as(&path).map_err(|error| {
            let (from, to, why) = (
                partial.path.display(),
                path.display(),
                go::system_error(&error),
            );
            Failure::interrupted(format!("could not rename {from} to {to} ({why})"))
        })
    };
    worker.run(rename).await.map_err(failed)?
}

enum Sink {
    File(Box<dyn DiskFile>),
    Stream(Output),
}

impl Sink {
    fn append(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match self {
            Self::File(file) => file.write_all_at(bytes, offset),
            Self::Stream(output) => output.write_all(bytes),
        }
    }

    fn sync(&self) -> io::Result<()> {
        match self {
            Self::File(file) => file.sync(),
            Self::Stream(output) => output.sync(),
        }
    }
}

fn not_opened(path: &Path, error: &io::Error) -> Failure {
    let (name, why) = (path.display(), go::system_error(error));
    Failure::interrupted(format!("could not open {name} (open {name}: {why})"))
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
fn failed(error: io::Error) -> Failure {
    Failure::interrupted(go::system_error(&error))
}

/// Downloads the backup to `sink`, verifies the backup's checksum, and syncs `sink`.
async fn write(
    session: &Session,
    worker: &Worker,
    sink: Sink,
    wanted: Wanted,
) -> Result<(), Failure> {
    let sink = Arc::new(sink);
    let client = session.client().await?;
    if wanted.consistency == Consistency::Linearizable
        && let Err(error) = catch_up(client).await
    {
        session.advise(
            "a backup needs a quorum, because it could otherwise lack acknowledged writes. To save what \
             the member has, add --consistency s and use a new file name.",
        );
        return Err(interrupted(error));
    }
    let is_own = wanted.format == SnapshotFormat::Quorate;
    let accepts_stale = wanted.consistency == Consistency::Serializable;
    let opened = client.backup(is_own, accepts_stale).await;
    let mut blobs = opened.map_err(interrupted)?;
    let mut check = Check::default();
    let mut length: u64 = 0;
    loop {
        let answer = blobs.message().await;
        let Some(answer) = answer.map_err(|status| interrupted(status.into()))? else {
            break;
        };
        let (offset, blob, sink) = (length, answer.blob, Arc::clone(&sink));
        length += blob.len() as u64;
        let add = move || {
            check.add(&blob);
            sink.append(&blob, offset).map(|()| check)
        };
        check = worker.run(add).await.map_err(failed)?.map_err(failed)?;
    }
    check.end().map_err(Failure::interrupted)?;
    worker
        .run(move || sink.sync())
        .await
        .map_err(failed)?
        .map_err(failed)
}

/// Returns once the member has every acknowledged write. This needs only etcd's API, so it works with any server.
async fn catch_up(client: &Client) -> Result<(), ClientError> {
    let read = RangeRequest {
        key: Bytes::from_static(&[0]),
        count_only: true,
        ..RangeRequest::default()
    };
    match client.range(read).await {
        // A learner serves no linearizable reads. If it has a leader, it catches up before a backup by itself.
        Err(error) if error.reason() == Reason::Learner => {
            match client.status(StatusRequest {}).await?.leader {
                0 => Err(tonic::Status::unavailable("etcdserver: no leader").into()),
                _ => Ok(()),
            }
        }
        // Ignore auth errors here, because the backup request will fail for the same reason and report it.
        Err(error)
            if error.reason() == Reason::PermissionDenied || error.reason().is_about_token() =>
        {
            Ok(())
        }
        read => read.map(drop),
    }
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
fn interrupted(error: ClientError) -> Failure {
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
