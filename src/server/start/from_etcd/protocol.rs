//! The protocol between initial members during a takeover from etcd. It uses HTTP/1.1 on the peer ports, because an
//! etcd that is still running there also responds to that.
//!
//! ```text
//! GET /quorate/founder/ID           this member's progress; ID is the caller's member ID
//! GET /quorate/state?TICKET         the names of the new state's files
//! GET /quorate/state/FILE?TICKET    the file's bytes, then their CRC-32C
//! GET /version                      only an etcd answers this
//! ```
//!
//! The ticket proves that the caller is a member, even without TLS. Each process draws a random one, and publishes its
//! hash with its progress. A member accepts only the tickets whose hashes it has fetched itself, from the peer URLs in
//! its own `--initial-cluster`. A secret from etcd's data wouldn't do, because a member that lags can lack it.

use crate::start::Start;
use crate::start::fetch::Fetched;
use crate::start::peer_http::{self, Pages, Reply, TIMEOUT, json, read_json};
use anyhow::{Context, ensure};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use futures_util::{TryStreamExt, stream};
use http::header::CONTENT_LENGTH;
use http::{Response, StatusCode, Uri};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, StreamBody};
use parking_lot::Mutex;
use quorate_base::env::{Disk, Env, Worker};
use quorate_base::sha256::Sha256;
use quorate_base::types::{ClusterId, HexId, NodeId};
use quorate_directory::NewCluster;
use quorate_proto::peer::InspectRequest;
use quorate_raft::{MemberNode, StateWriter, ask, file_pieces, state_files};
use quorate_store::storage::StateFile;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::time::timeout;

const CRC_BYTES: u64 = 4;

/// A member's progress in the takeover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TakeoverStatus {
    /// The ID of the new cluster, according to the member's flags.
    pub cluster: ClusterId,
    /// The ID of the etcd cluster that the member is taking over.
    pub etcd: u64,
    /// The term and index of the last entry in the member's etcd log.
    pub end: (u64, u64),
    /// Identifies the new state, once it is complete.
    pub origin: Option<u64>,
    /// The SHA-256 of the member's ticket.
    pub ticket_hash: Option<[u8; 32]>,
}

/// Serves the other initial members.
pub(super) struct TakeoverServer {
    standing: Mutex<TakeoverStatus>,
    /// The directory of the new state, once it is complete.
    state: Mutex<Option<PathBuf>>,
    /// This member's own ticket.
    pub ticket: String,
    /// The hashes of the other members' tickets.
    admitted: Mutex<BTreeMap<NodeId, [u8; 32]>>,
    disk: Arc<dyn Disk>,
    worker: Worker,
}

impl TakeoverServer {
    pub(super) fn new(standing: TakeoverStatus, env: &Env) -> io::Result<Arc<Self>> {
        let random = || env.randomness.next_u64();
        let ticket = format!("{:016x}{:016x}", random(), random());
        Ok(Arc::new(Self {
            standing: Mutex::new(TakeoverStatus {
                ticket_hash: Some(Sha256::digest(ticket.as_bytes())),
                ..standing
            }),
            ticket,
            admitted: Mutex::default(),
            state: Mutex::default(),
            disk: env.disk.clone(),
            worker: env.threads.worker("founders")?,
        }))
    }

    pub(super) fn standing(&self) -> TakeoverStatus {
        *self.standing.lock()
    }

    /// Sets the state that the other members can copy: the number that identifies it (its origin), and its directory.
    pub(super) fn offer(&self, state: Option<(u64, PathBuf)>) {
        (self.standing.lock().origin, *self.state.lock()) = state.unzip();
    }

    /// Lets a member copy the state. We must have fetched `ticket_hash` ourselves, from that member's peer URL.
    pub(super) fn admit(&self, member: NodeId, ticket_hash: [u8; 32]) {
        self.admitted.lock().insert(member, ticket_hash);
    }

    fn is_admitted(&self, ticket: &str) -> bool {
        let hash = Sha256::digest(ticket.as_bytes());
        self.admitted.lock().values().any(|it| *it == hash)
    }

    fn state(&self) -> io::Result<PathBuf> {
        let state = self.state.lock().clone();
        state.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// The files of the new state, each with its length.
    async fn files(&self) -> io::Result<Vec<(StateFile, u64)>> {
        state_files(self.disk.clone(), &self.worker, self.state()?).await
    }

    fn file(&self, file: StateFile, bytes: u64) -> Reply {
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
        let mut reply = Response::new(StreamBody::new(pieces.map_ok(Frame::data)).boxed_unsync());
        reply
            .headers_mut()
            .insert(CONTENT_LENGTH, (bytes + CRC_BYTES).into());
        reply
    }
}

impl Pages for TakeoverServer {
    async fn page(&self, uri: &Uri) -> io::Result<Option<Reply>> {
        let segments: Vec<_> = uri.path().split('/').skip(1).collect();
        Ok(Some(match segments[..] {
            ["quorate", "founder", _] => json(&self.standing())?,
            ["quorate", "state", ..] if !uri.query().is_some_and(|it| self.is_admitted(it)) => {
                peer_http::empty(StatusCode::FORBIDDEN)
            }
            ["quorate", "state"] => json(&Vec::from_iter(
                self.files().await?.iter().map(|it| it.0.name()),
            ))?,
            ["quorate", "state", name] => {
                let found = self
                    .files()
                    .await?
                    .into_iter()
                    .find(|it| it.0.name() == name);
                return Ok(found.map(|(file, bytes)| self.file(file, bytes)));
            }
            _ => return Ok(None),
        }))
    }
}

fn at_most(bytes: u64, limit: usize) -> usize {
    usize::try_from(bytes).map_or(limit, |bytes| bytes.min(limit))
}

fn crc(digest: &Digest) -> [u8; 4] {
    let sum = u32::try_from(digest.finalize()).unwrap_or_default();
    sum.to_le_bytes()
}

/// A client for another initial member.
pub(super) struct TakeoverPeer<'a> {
    pub id: NodeId,
    member: &'a MemberNode,
    new_cluster: &'a NewCluster,
    start: &'a Start<'a>,
}

impl fmt::Display for TakeoverPeer<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} at {}",
            self.member.name,
            self.member.peer_urls.join(",")
        )
    }
}

impl<'a> TakeoverPeer<'a> {
    pub(super) fn new(start: &'a Start<'a>, new_cluster: &'a NewCluster, id: NodeId) -> Self {
        Self {
            id,
            member: &new_cluster.members[&id],
            new_cluster,
            start,
        }
    }

    /// Fetches the other member's progress. The error is a message for the operator.
    pub(super) async fn ask(&self) -> Result<TakeoverStatus, String> {
        let path = format!("/quorate/founder/{}", HexId(self.new_cluster.node));
        let answer = self.get(&path).await?;
        if answer.status == StatusCode::OK {
            return read_json(answer).await.map_err(|error| error.to_string());
        }
        Err(match self.get("/version").await {
            Ok(version) if version.status == StatusCode::OK => {
                "etcd is still running there: stop it and start Quorate"
            }
            Ok(_) | Err(_) => "another service is responding there",
        }
        .to_owned())
    }

    /// Whether the other member has finished the takeover and is bootstrapping the cluster. At that point it responds
    /// to normal peer calls.
    pub(super) async fn has_finished(&self) -> bool {
        let mut member = self.start.peer(&self.member.peer_urls);
        let seen = ask(TIMEOUT, member.inspect(InspectRequest::default())).await;
        seen.answer()
            .is_some_and(|it| it.cluster_id == self.new_cluster.cluster)
    }

    /// Copies the files of its new state into a directory.
    pub(super) async fn copy_state(&self, into: &Path, ticket: &str) -> anyhow::Result<()> {
        let (disk, worker) = (self.start.env.disk.clone(), self.start.worker.clone());
        let mut writer = StateWriter::new(disk, worker, into.to_owned());
        let names = self
            .get(&format!("/quorate/state?{ticket}"))
            .await
            .map_err(anyhow::Error::msg)?;
        ensure!(
            names.status != StatusCode::FORBIDDEN,
            "it has not reached this member's peer URL yet"
        );
        let names: Vec<String> = read_json(names).await?;
        ensure!(!names.is_empty(), "it has no data to copy");
        let mut report = self
            .start
            .reporter("copying etcd's data from the newest member");
        for (done, name) in (0..).zip(&names) {
            report(done * 1000 / names.len() as u64)?;
            let copied = self.copy_file(name, ticket, &mut writer).await;
            copied.with_context(|| format!("cannot copy {name}"))?;
        }
        writer.finish().await.context("cannot verify the copy")
    }

    async fn copy_file(
        &self,
        name: &str,
        ticket: &str,
        writer: &mut StateWriter,
    ) -> anyhow::Result<()> {
        let answer = self.get(&format!("/quorate/state/{name}?{ticket}")).await;
        let mut answer = answer.map_err(anyhow::Error::msg)?;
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

    async fn get(&self, path: &str) -> Result<Fetched, String> {
        peer_http::get(self.start, &self.member.peer_urls, path).await
    }
}
