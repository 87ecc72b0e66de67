//! Copies the converted state between the members of a takeover, over HTTP/1.1 on their peer ports.
//!
//! ```text
//! GET /quorate/state?TICKET         the names of the new state's files
//! GET /quorate/state/FILE?TICKET    the file's bytes, then their CRC-32C
//! ```
//!
//! The ticket proves that the caller is a member, even without TLS. Each process draws a random one, and publishes its
//! hash with its progress. A member accepts only the tickets whose hashes it has fetched itself, from the peer URLs in
//! its own `--initial-cluster`. A secret from etcd's data wouldn't do, because a member that lags can lack it.

use crate::start::Start;
use crate::start::ask::{TIMEOUT, read_json};
use crate::start::fetch::Fetched;
use anyhow::{Context, ensure};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use futures_util::{TryStreamExt, stream};
use http::header::CONTENT_LENGTH;
use http::{Response, StatusCode, Uri};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, StreamBody};
use parking_lot::Mutex;
use quorate_base::env::{Disk, Worker};
use quorate_base::sha256::Sha256;
use quorate_directory::start::Peer;
use quorate_raft::{StateWriter, file_pieces, state_files};
use quorate_store::storage::StateFile;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::time::timeout;
use tonic::body::Body;

const CRC_BYTES: u64 = 4;

/// Serves the other initial members.
pub(super) struct TakeoverServer {
    /// The directory of the new state, once it is complete.
    pub state: Mutex<Option<PathBuf>>,
    /// The hashes of the other members' tickets, by the peer URLs from which this member has fetched them.
    pub admitted: Mutex<BTreeMap<Vec<String>, [u8; 32]>>,
    pub disk: Arc<dyn Disk>,
    pub worker: Worker,
}

impl TakeoverServer {
    fn is_admitted(&self, ticket: &str) -> bool {
        let hash = Sha256::digest(ticket.as_bytes());
        self.admitted.lock().values().any(|it| *it == hash)
    }

    pub(super) async fn page(self: Arc<Self>, uri: Uri) -> io::Result<Response<Body>> {
        let error = |status| {
            Response::builder()
                .status(status)
                .body(Body::empty())
                .map_err(io::Error::other)
        };
        if !uri.query().is_some_and(|it| self.is_admitted(it)) {
            return error(StatusCode::FORBIDDEN);
        }
        let state = self.state.lock().clone().ok_or(io::ErrorKind::NotFound)?;
        let files = state_files(self.disk.clone(), &self.worker, state).await?;
        let Some(name) = uri.path().strip_prefix("/quorate/state/") else {
            let names = Vec::from_iter(files.iter().map(|it| it.0.name()));
            return Ok(Response::new(Body::new(serde_json::to_string(&names)?)));
        };
        match files.into_iter().find(|it| it.0.name() == name) {
            Some((file, bytes)) => Ok(self.file(file, bytes)),
            None => error(StatusCode::NOT_FOUND),
        }
    }

    fn file(&self, file: StateFile, bytes: u64) -> Response<Body> {
        let pieces = Box::pin(file_pieces(file, self.worker.clone()));
        let start = Some((pieces, Digest::new(CrcAlgorithm::Crc32Iscsi)));
        let pieces = stream::try_unfold(start, |rest| async move {
            let Some((mut pieces, mut digest)) = rest else {
                return io::Result::Ok(None);
            };
            let Some(piece) = pieces.try_next().await? else {
                return Ok(Some((Bytes::copy_from_slice(&crc(&digest)), None)));
            };
            digest.update(&piece);
            Ok(Some((piece, Some((pieces, digest)))))
        });
        let mut reply = Response::new(Body::new(StreamBody::new(pieces.map_ok(Frame::data))));
        reply
            .headers_mut()
            .insert(CONTENT_LENGTH, (bytes + CRC_BYTES).into());
        reply
    }
}

fn at_most(bytes: u64, limit: usize) -> usize {
    usize::try_from(bytes).map_or(limit, |bytes| bytes.min(limit))
}

fn crc(digest: &Digest) -> [u8; 4] {
    let sum = u32::try_from(digest.finalize()).unwrap_or_default();
    sum.to_le_bytes()
}

/// Copies the files of a member's new state into a directory.
pub(super) async fn copy_state(
    start: &Start<'_>,
    from: &Peer,
    ticket: &str,
    into: &Path,
) -> anyhow::Result<()> {
    let mut writer = StateWriter::new(
        start.env.disk.clone(),
        start.worker.clone(),
        into.to_owned(),
    );
    let path = format!("/quorate/state?{ticket}");
    let names = start.asker.get(&from.urls, &path, TIMEOUT).await?;
    ensure!(
        names.status != StatusCode::FORBIDDEN,
        "it has not reached this member's peer URL yet"
    );
    let names: Vec<String> = read_json(names).await?;
    ensure!(!names.is_empty(), "it has no data to copy");
    let mut report = start.reporter("copying etcd's data from the newest member");
    for (done, name) in (0..).zip(&names) {
        report(done * 1000 / names.len() as u64)?;
        let copied = async {
            let path = format!("/quorate/state/{name}?{ticket}");
            let file = start.asker.get(&from.urls, &path, TIMEOUT).await?;
            copy_file(file, name, &mut writer).await
        };
        copied
            .await
            .with_context(|| format!("cannot copy {name}"))?;
    }
    writer.finish().await.context("cannot verify the copy")
}

async fn copy_file(
    mut answer: Fetched,
    name: &str,
    writer: &mut StateWriter,
) -> anyhow::Result<()> {
    let bytes = answer
        .body
        .size_hint()
        .exact()
        .filter(|_| answer.status == StatusCode::OK);
    let bytes = bytes.and_then(|bytes| bytes.checked_sub(CRC_BYTES));
    let bytes = bytes.context("file not found")?;
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    let (mut offset, mut checksum) = (0, Vec::new());
    while let Some(frame) = timeout(TIMEOUT, answer.body.frame()).await? {
        let mut piece = frame?.into_data().unwrap_or_default();
        checksum.extend(piece.split_off(at_most(bytes - offset, piece.len())));
        digest.update(&piece);
        offset += piece.len() as u64;
        writer.append(name.to_owned(), piece).await?;
    }
    ensure!(checksum == crc(&digest), "checksum mismatch");
    Ok(())
}
