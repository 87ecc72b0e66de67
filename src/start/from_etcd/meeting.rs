//! How founders meet that take over the folders of an etcd: at their peer ports, in the simplest HTTP, because an etcd answers
//! that as well.
//!
//! ```text
//! GET /quorate/founder/ID       where I stand; asked by the founder ID
//! GET /quorate/state            names of the new state's files
//! GET /quorate/state/FILE       its bytes, and their CRC-32C
//! GET /version                  what an etcd answers, and we never
//! ```

use crate::env::{Disk, DiskFile, Env, Listener, Stream, Worker};
use crate::node::Founding;
use crate::proto::peer::InspectRequest;
use crate::raft::MemberNode;
use crate::start::Start;
use crate::types::{ClusterId, HexId, NodeId};
use anyhow::{Context, ensure};
use crc_fast::{CrcAlgorithm, Digest};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::fmt;
use std::future::pending;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// For a connection, an answer, and each piece of a file.
const PATIENCE: Duration = Duration::from_secs(5);
/// After a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const CONNECTIONS_MAX: usize = 64;
/// No more is read of a request, or of the head of an answer.
const HEAD_BYTES_MAX: usize = 4096;
/// Nor of an answer that is no file.
const ANSWER_BYTES_MAX: u64 = 4 << 20;
const PIECE_BYTES: usize = 256 << 10;
const CRC_BYTES: u64 = 4;

/// Where a founder stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Standing {
    /// Which cluster it founds, by its flags.
    pub cluster: ClusterId,
    /// Of which cluster its etcd was.
    pub etcd: u64,
    /// Term and index of the last entry of that one's log.
    pub end: (u64, u64),
    /// Names the new state, once all of it is there.
    pub origin: Option<u64>,
}

/// Where this founder answers the others.
pub(super) struct Desk {
    standing: Mutex<Standing>,
    /// The directory of the new state, once all of it is there.
    state: Mutex<Option<PathBuf>>,
    disk: Arc<dyn Disk>,
    worker: Worker,
}

impl Desk {
    pub(super) fn new(standing: Standing, env: &Env) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            standing: Mutex::new(standing),
            state: Mutex::default(),
            disk: env.disk.clone(),
            worker: env.threads.worker("founders")?,
        }))
    }

    pub(super) fn standing(&self) -> Standing {
        *self.standing.lock()
    }

    /// Sets the origin and the directory of the state that the others can copy.
    pub(super) fn offer(&self, state: Option<(u64, PathBuf)>) {
        (self.standing.lock().origin, *self.state.lock()) = state.unzip();
    }

    fn state(&self) -> io::Result<PathBuf> {
        let state = self.state.lock().clone();
        state.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Answers until it is dropped.
    pub(super) async fn serve(self: &Arc<Self>, listeners: &mut [Box<dyn Listener>]) -> Infallible {
        join_all(
            listeners
                .iter_mut()
                .map(|listener| self.accept(listener.as_mut())),
        )
        .await;
        pending().await
    }

    async fn accept(self: &Arc<Self>, listener: &mut dyn Listener) {
        let mut visitors = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok(stream) if visitors.len() < CONNECTIONS_MAX => {
                        let desk = self.clone();
                        // Who goes away in the middle asks again.
                        visitors.spawn(async move { desk.answer(stream).await.ok() });
                    }
                    Ok(_) => {}
                    Err(_) => sleep(ACCEPT_PAUSE).await,
                },
                Some(_) = visitors.join_next() => {}
            }
        }
    }

    async fn answer(&self, mut stream: Stream) -> io::Result<()> {
        let (head, _) = timeout(PATIENCE, read_head(&mut stream)).await??;
        let path = head.split(' ').nth(1).unwrap_or_default();
        let asked: Vec<_> = path.split('/').skip(1).collect();
        match asked.as_slice() {
            ["quorate", "founder", _] => send_json(&mut stream, &self.standing()).await,
            ["quorate", "state"] => send_json(&mut stream, &self.files().await?).await,
            ["quorate", "state", name] => {
                match self.files().await?.iter().any(|file| file == name) {
                    true => self.send_file(&mut stream, name).await,
                    false => send_head(&mut stream, "404 Not Found", 0).await,
                }
            }
            _ => send_head(&mut stream, "404 Not Found", 0).await,
        }
    }

    /// The files of the new state.
    async fn files(&self) -> io::Result<Vec<String>> {
        let (disk, state) = (self.disk.clone(), self.state()?);
        self.worker.run(move || disk.list(&state)).await?
    }

    async fn send_file(&self, stream: &mut Stream, name: &str) -> io::Result<()> {
        let (disk, path) = (self.disk.clone(), self.state()?.join(name));
        let open = move || {
            let file = disk.open_to_read(&path)?;
            let bytes = file.len()?;
            Ok::<_, io::Error>((Arc::from(file), bytes))
        };
        let (file, bytes): (Arc<dyn DiskFile>, u64) = self.worker.run(open).await??;
        send_head(stream, "200 OK", bytes + CRC_BYTES).await?;
        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        let mut offset = 0;
        while offset < bytes {
            let piece = usize::try_from(bytes - offset).unwrap_or(PIECE_BYTES);
            let (file, piece) = (Arc::clone(&file), piece.min(PIECE_BYTES));
            let read = self.worker.run(move || file.read_vec_at(piece, offset));
            let read = read.await??;
            digest.update(&read);
            timeout(PATIENCE, stream.write_all(&read)).await??;
            offset += read.len() as u64;
        }
        stream.write_all(&crc(&digest)).await?;
        stream.shutdown().await
    }
}

fn crc(digest: &Digest) -> [u8; 4] {
    let sum = u32::try_from(digest.finalize()).unwrap_or_default();
    sum.to_le_bytes()
}

async fn send_json(stream: &mut Stream, answer: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(answer).map_err(io::Error::other)?;
    send_head(stream, "200 OK", json.len() as u64).await?;
    stream.write_all(&json).await?;
    stream.shutdown().await
}

async fn send_head(stream: &mut Stream, status: &str, bytes: u64) -> io::Result<()> {
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {bytes}\r\nConnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).await?;
    stream.flush().await
}

/// Reads up to the empty line, and what came with it.
async fn read_head(stream: &mut Stream) -> io::Result<(String, Vec<u8>)> {
    let mut read = Vec::new();
    loop {
        if let Some(end) = read.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
            let rest = read.split_off(end + 4);
            return Ok((String::from_utf8_lossy(&read).into_owned(), rest));
        }
        if read.len() > HEAD_BYTES_MAX || stream.read_buf(&mut read).await? == 0 {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "invalid HTTP request",
            ));
        }
    }
}

/// Another founder.
pub(super) struct Founder<'a> {
    pub id: NodeId,
    member: &'a MemberNode,
    founding: &'a Founding,
    start: &'a Start<'a>,
}

impl fmt::Display for Founder<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} at {}",
            self.member.name,
            self.member.peer_urls.join(",")
        )
    }
}

impl<'a> Founder<'a> {
    pub(super) fn new(start: &'a Start<'a>, founding: &'a Founding, id: NodeId) -> Self {
        Self {
            id,
            member: &founding.members[&id],
            founding,
            start,
        }
    }

    /// Asks where it stands.
    ///
    /// # Errors
    /// Why it does not say it, for people.
    pub(super) async fn ask(&self) -> Result<Standing, String> {
        let path = format!("/quorate/founder/{}", HexId(self.founding.node));
        let answer = self.get(&path).await?;
        if answer.is_ok {
            return answer.json().await.map_err(|error| error.to_string());
        }
        Err(match self.get("/version").await {
            Ok(version) if version.is_ok => {
                "etcd is still running there: stop it and start Quorate"
            }
            Ok(_) | Err(_) => "another service is responding there",
        }
        .to_owned())
    }

    /// Whether it has met everybody and founds the cluster: then it answers as members do.
    pub(super) async fn has_gone_on(&self) -> bool {
        let mut member = self.start.peer(&self.member.peer_urls);
        let seen = timeout(PATIENCE, member.inspect(InspectRequest::default())).await;
        matches!(seen, Ok(Ok(seen)) if seen.get_ref().cluster_id == self.founding.cluster)
    }

    /// Copies the files of its new state into a directory.
    pub(super) async fn copy_state(&self, into: &Path) -> anyhow::Result<()> {
        let (disk, worker) = (&self.start.env.disk, &self.start.worker);
        let names = self
            .get("/quorate/state")
            .await
            .map_err(anyhow::Error::msg)?;
        let names: Vec<String> = names.json().await?;
        ensure!(!names.is_empty(), "it has no data to copy");
        let mut report = self
            .start
            .reporter("copying etcd's data from the newest member");
        for (done, name) in (0..).zip(&names) {
            report(done * 1000 / names.len() as u64)?;
            ensure!(
                !name.contains('/') && name != "..",
                "it lists a file outside the state directory"
            );
            let copied = self.copy_file(name, into.join(name)).await;
            copied.with_context(|| format!("cannot copy {name}"))?;
        }
        let (disk, into) = (disk.clone(), into.to_owned());
        worker.run(move || disk.sync_dir(&into)).await??;
        Ok(())
    }

    async fn copy_file(&self, name: &str, path: PathBuf) -> anyhow::Result<()> {
        let (disk, worker) = (&self.start.env.disk, &self.start.worker);
        let answer = self.get(&format!("/quorate/state/{name}")).await;
        let mut answer = answer.map_err(anyhow::Error::msg)?;
        let bytes = answer.bytes.checked_sub(CRC_BYTES).filter(|_| answer.is_ok);
        let bytes = bytes.context("file not found")?;
        let disk = disk.clone();
        let file = worker.run(move || disk.create(&path)).await??;
        let file: Arc<dyn DiskFile> = Arc::from(file);
        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        let mut offset = 0;
        while offset < bytes {
            let piece = usize::try_from(bytes - offset).unwrap_or(PIECE_BYTES);
            let piece = answer.take(piece.min(PIECE_BYTES)).await?;
            digest.update(&piece);
            let (file, at) = (Arc::clone(&file), offset);
            offset += piece.len() as u64;
            worker.run(move || file.write_all_at(&piece, at)).await??;
        }
        ensure!(answer.take(4).await? == crc(&digest), "checksum mismatch");
        worker.run(move || file.sync()).await??;
        Ok(())
    }

    async fn get(&self, path: &str) -> Result<Answer, String> {
        let mut why = "it has no address".to_owned();
        for place in &self.start.addresses(&self.member.peer_urls) {
            match timeout(PATIENCE, self.get_from(place, path)).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => why = error.to_string(),
                Err(_) => "no response".clone_into(&mut why),
            }
        }
        Err(why)
    }

    async fn get_from(&self, place: &str, path: &str) -> io::Result<Answer> {
        let mut stream = self.start.peer_env.network.connect(place).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: quorate\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        let (head, read) = read_head(&mut stream).await?;
        let head = head.to_ascii_lowercase();
        let length = head
            .split("\r\n")
            .find_map(|line| line.strip_prefix("content-length:"));
        Ok(Answer {
            is_ok: head.split(' ').nth(1) == Some("200"),
            bytes: length
                .and_then(|length| length.trim().parse().ok())
                .unwrap_or(0),
            read,
            stream,
        })
    }
}

/// What is to be read of an answer.
struct Answer {
    is_ok: bool,
    bytes: u64,
    /// Came with its head.
    read: Vec<u8>,
    stream: Stream,
}

impl Answer {
    async fn take(&mut self, count: usize) -> io::Result<Vec<u8>> {
        let there = count.min(self.read.len());
        let mut taken: Vec<u8> = self.read.drain(..there).collect();
        taken.resize(count, 0);
        if let Some(missing) = taken.get_mut(there..).filter(|missing| !missing.is_empty()) {
            timeout(PATIENCE, self.stream.read_exact(missing)).await??;
        }
        Ok(taken)
    }

    async fn json<T: DeserializeOwned>(mut self) -> io::Result<T> {
        let length = usize::try_from(self.bytes.min(ANSWER_BYTES_MAX)).unwrap_or(0);
        let json = self.take(length).await?;
        serde_json::from_slice(&json).map_err(io::Error::other)
    }
}
