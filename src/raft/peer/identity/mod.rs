//! Checks who calls on the peer port, so that no member id ever votes from two data directories.
//!
//! openraft assumes that a node id always comes back with its disk. A member whose directory was
//! wiped could vote twice in a term. So each data directory has a random number, its *incarnation*,
//! which is sent with every call. The receiver *pins* the first incarnation that it sees of a node
//! (durably, before it answers) and refuses any other. Calls of another cluster, for another member
//! or of another protocol are refused here too.
//!
//! Each member has its own pins. All agree on the *claims*: a claim is a log entry that binds a
//! member's id to one incarnation for ever, the first that claims it ([`MemberRegistry`]). A member
//! added to a running cluster claims its id before it starts, a founding member once it runs. A
//! claim takes precedence over a pin. Also,
//!
//! * a caller names the incarnation that it expects of the receiver. So a wrong directory refuses
//!   to answer by itself, whatever id it believes to have;
//! * an unknown caller is let in if it names the receiver's incarnation. A member that was away
//!   while another was added does not know the new one, and cannot learn of it if the new one
//!   leads. But that random number stands only in the replicated log and state, so the caller was
//!   let in before by members that know both. A wiped directory does not know the number.

use crate::env::disk::{read_file, write_file_durably};
use crate::env::{Disk, Worker};
use crate::types::{ClusterId, HexId, NodeId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::{Request, Status};

/// What etcd answers to a removed member, and logs there.
pub const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Raised when peers of two builds can no longer talk.
const PEER_PROTOCOL: u64 = 1;

const CLUSTER: &str = "quorate-cluster";
const FROM: &str = "quorate-from";
const TO: &str = "quorate-to";
const INCARNATION: &str = "quorate-incarnation";
/// The incarnation that the caller expects at the other end.
const TO_INCARNATION: &str = "quorate-to-incarnation";
const PROTOCOL: &str = "quorate-protocol";
const PROCESS: &str = "quorate-process";
/// The caller's new peer URLs, separated by commas.
const MOVED_TO: &str = "quorate-moved-to-bin";
const MOVED_URLS_MAX: usize = 16;

/// What this member says of itself in every call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SelfIdentity {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Random, made with the data directory; never 0.
    pub incarnation: u64,
}

/// Adds the caller's identity to every call to one peer, and the incarnation that it expects there,
/// if it knows.
#[derive(Clone)]
pub struct IdentityHeaders {
    headers: Arc<[(&'static str, MetadataValue<Ascii>); 6]>,
    to: NodeId,
    pins: Pins,
}

impl IdentityHeaders {
    pub fn new(pins: Pins, to: NodeId) -> Self {
        let header = |key, value: u64| (key, MetadataValue::from(value));
        let me = pins.me();
        Self {
            headers: Arc::new([
                header(CLUSTER, me.cluster),
                header(FROM, me.node),
                header(TO, to),
                header(INCARNATION, me.incarnation),
                header(PROTOCOL, PEER_PROTOCOL),
                header(PROCESS, pins.process()),
            ]),
            to,
            pins,
        }
    }
}

impl tonic::service::Interceptor for IdentityHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        for (key, value) in self.headers.iter() {
            metadata.insert(*key, value.clone());
        }
        if let Some(incarnation) = self.pins.known(self.to) {
            metadata.insert(TO_INCARNATION, MetadataValue::from(incarnation));
        }
        let moved_to = self.pins.moved_to();
        if !moved_to.is_empty() {
            let urls = MetadataValue::from_bytes(moved_to.join(",").as_bytes());
            metadata.insert_bin(MOVED_TO, urls);
        }
        Ok(request)
    }
}

/// Where a call comes from, for the [`locator`](super::locator).
pub(super) struct Source {
    /// 0 for older releases.
    pub process: u64,
    /// Empty unless the caller has moved.
    pub moved_to: Vec<String>,
}

impl Source {
    pub(super) fn of(metadata: &MetadataMap) -> Self {
        let process = metadata.get(PROCESS);
        let process = process.and_then(|value| value.to_str().ok()?.parse().ok());
        let moved_to = metadata.get_bin(MOVED_TO).and_then(|value| {
            let bytes = value.to_bytes().ok()?;
            let urls = str::from_utf8(&bytes).ok()?.split(',');
            Some(urls.take(MOVED_URLS_MAX).map(str::to_owned).collect())
        });
        Self {
            process: process.unwrap_or(0),
            moved_to: moved_to.unwrap_or_default(),
        }
    }
}

const DUPLICATE: &str = "a copy of this data directory is already running";

/// The response to a second process with a member's data directory.
pub(super) fn duplicate(node: NodeId, running_at: &[String]) -> Status {
    Status::failed_precondition(format!(
        "{DUPLICATE} as member {} at {}; two copies could vote twice, so delete this one and add a \
         new member instead",
        HexId(node),
        running_at.join(",")
    ))
}

/// Whether a peer answered that another process is running as this member.
pub fn tells_duplicate(status: &Status) -> bool {
    status.code() == tonic::Code::FailedPrecondition && status.message().starts_with(DUPLICATE)
}

/// Whether a peer answered that this member was removed from the cluster. The message must match,
/// not just the code: a proxy may deny permission too, and a member that believes it was removed
/// never starts again.
pub fn tells_removal(status: &Status) -> bool {
    status.code() == tonic::Code::PermissionDenied && status.message() == REMOVED
}

/// What a peer answers to a caller of another cluster.
const OTHER_CLUSTER: &str = "cluster ID mismatch";

/// Whether a peer answered that it is of another cluster than the caller.
pub fn is_of_another_cluster(status: &Status) -> bool {
    status.code() == tonic::Code::FailedPrecondition && status.message().starts_with(OTHER_CLUSTER)
}

/// The caller, after the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    pub node: NodeId,
    pub incarnation: u64,
    /// The incarnation that was known of it before this call.
    pub known: Option<u64>,
}

/// The incarnations that this member has seen of each peer, in a small durable file.
#[derive(Clone)]
pub struct Pins {
    inner: Arc<Inner>,
}

struct Inner {
    me: SelfIdentity,
    founders: BTreeSet<NodeId>,
    /// Set once consensus runs, which is after the port opens.
    registry: OnceLock<Box<dyn MemberRegistry>>,
    origin: OnceLock<u64>,
    process: OnceLock<u64>,
    moved_to: OnceLock<Vec<String>>,
    table: Mutex<BTreeMap<NodeId, u64>>,
    disk: Arc<dyn Disk>,
    path: PathBuf,
    worker: Worker,
}

/// The replicated facts about members.
pub trait MemberRegistry: Send + Sync {
    /// Whether the membership in force names a node.
    fn is_member(&self, node: NodeId) -> bool;
    /// Whether a node was removed. Its id never comes back.
    fn is_removed(&self, node: NodeId) -> bool;
    /// The incarnation that a node's id is bound to.
    fn claim(&self, node: NodeId) -> Option<u64>;
}

#[derive(Serialize, Deserialize, Default)]
struct PinsFile {
    format_version: u32,
    incarnations: BTreeMap<NodeId, u64>,
}

const PINS_FORMAT_VERSION: u32 = 1;

impl Pins {
    /// Reads the pins of a data directory; a missing file is an empty table.
    pub fn open(
        me: SelfIdentity,
        founders: BTreeSet<NodeId>,
        disk: Arc<dyn Disk>,
        path: PathBuf,
        worker: Worker,
    ) -> io::Result<Self> {
        let table = match read_file(disk.as_ref(), &path)? {
            None => BTreeMap::new(),
            Some(bytes) => {
                let file: PinsFile = serde_json::from_slice(&bytes)
                    .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
                if file.format_version > PINS_FORMAT_VERSION {
                    return Err(io::Error::other(format!(
                        "{} has format {}, newer than this version supports (up to {PINS_FORMAT_VERSION})",
                        path.display(),
                        file.format_version
                    )));
                }
                file.incarnations
            }
        };
        let table = Mutex::new(table);
        Ok(Self {
            inner: Arc::new(Inner {
                me,
                founders,
                registry: OnceLock::new(),
                origin: OnceLock::new(),
                process: OnceLock::new(),
                moved_to: OnceLock::new(),
                table,
                disk,
                path,
                worker,
            }),
        })
    }

    pub fn me(&self) -> SelfIdentity {
        self.inner.me
    }

    /// From now on the replicated facts take precedence over the pins.
    pub fn set_registry(&self, registry: impl MemberRegistry + 'static) {
        // Called once; a second call would change nothing.
        self.inner.registry.set(Box::new(registry)).ok();
    }

    /// The backup from which this member restored the state that it founds its cluster with.
    pub fn set_origin(&self, origin: u64) {
        // Called once; a second call would change nothing.
        self.inner.origin.set(origin).ok();
    }

    /// [`Self::set_origin`]; 0 without a backup.
    pub fn origin(&self) -> u64 {
        self.inner.origin.get().copied().unwrap_or(0)
    }

    /// Sets the random number that tells this process from one with a copy of its directory. Only the first call counts.
    pub fn set_process(&self, process: u64) {
        self.inner.process.set(process).ok();
    }

    pub(super) fn process(&self) -> u64 {
        self.inner.process.get().copied().unwrap_or(0)
    }

    /// Announces these peer URLs with every call from now on. Only the first call counts.
    pub(super) fn set_moved_to(&self, urls: &[String]) {
        self.inner.moved_to.set(urls.to_vec()).ok();
    }

    /// Empty unless this member has moved.
    pub(super) fn moved_to(&self) -> &[String] {
        self.inner.moved_to.get().map_or(&[], Vec::as_slice)
    }

    /// An unknown node must neither make the file grow nor take the id of a later member.
    fn may_be_pinned(&self, node: NodeId) -> bool {
        let registry = self.inner.registry.get();
        self.inner.founders.contains(&node)
            || registry.is_some_and(|registry| registry.is_member(node))
    }

    /// The known incarnation of a node: the claimed one, which is the same for all members, or else
    /// the pinned one.
    pub fn known(&self, node: NodeId) -> Option<u64> {
        let registry = self.inner.registry.get();
        registry
            .and_then(|registry| registry.claim(node))
            .or_else(|| self.pinned(node))
    }

    fn pinned(&self, node: NodeId) -> Option<u64> {
        self.inner.table.lock().get(&node).copied()
    }

    /// Pins the incarnation of a peer. `Err` if another one is known.
    pub async fn pin(&self, node: NodeId, incarnation: u64) -> Result<Option<u64>, Status> {
        self.admit(node, incarnation, false).await
    }

    /// [`Self::pin`]; a caller that is `vouched_for` need not be known as a member.
    async fn admit(
        &self,
        node: NodeId,
        incarnation: u64,
        vouched_for: bool,
    ) -> Result<Option<u64>, Status> {
        let known = match self.known(node) {
            Some(known) => Some(known),
            None if vouched_for || self.may_be_pinned(node) => {
                self.store(node, incarnation).await.map_err(|error| {
                    Status::internal(format!("cannot record the peer's identity: {error}"))
                })?
            }
            None => {
                return Err(Status::failed_precondition(format!(
                    "member {} does not belong to this cluster",
                    HexId(node)
                )));
            }
        };
        match known {
            Some(known) if known != incarnation => Err(Status::failed_precondition(format!(
                "member {} has already been bootstrapped: it is registered with data directory \
                 {}, not {}",
                HexId(node),
                HexId(known),
                HexId(incarnation)
            ))),
            known => Ok(known),
        }
    }

    /// Pins durably. If another call has pinned an incarnation meanwhile, returns that one.
    async fn store(&self, node: NodeId, incarnation: u64) -> io::Result<Option<u64>> {
        let inner = self.inner.clone();
        self.inner
            .worker
            .run(move || {
                // The lock is held during the write: two pins must not overwrite each other's file,
                // and of two directories of one node only the first may be pinned.
                let mut table = inner.table.lock();
                if let Some(known) = table.get(&node) {
                    return Ok(Some(*known));
                }
                let mut next = table.clone();
                next.insert(node, incarnation);
                let file = PinsFile {
                    format_version: PINS_FORMAT_VERSION,
                    incarnations: next.clone(),
                };
                let bytes = serde_json::to_vec_pretty(&file).map_err(io::Error::other)?;
                write_file_durably(inner.disk.as_ref(), &inner.path, &bytes)?;
                *table = next;
                Ok(None)
            })
            .await?
    }

    /// Checks the headers of a call, and pins the caller's incarnation.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` with what is wrong; `PERMISSION_DENIED` to a removed member.
    pub async fn check(&self, metadata: &MetadataMap) -> Result<Caller, Status> {
        let me = self.inner.me;
        let number = |key: &'static str| -> Result<u64, Status> {
            let value = metadata.get(key).and_then(|value| value.to_str().ok());
            value.and_then(|text| text.parse().ok()).ok_or_else(|| {
                Status::failed_precondition(format!(
                    "peer request has no {key}: the caller may not be a member"
                ))
            })
        };
        let protocol = number(PROTOCOL)?;
        if protocol != PEER_PROTOCOL {
            return Err(Status::failed_precondition(format!(
                "unsupported peer protocol {protocol}: this member uses {PEER_PROTOCOL}"
            )));
        }
        let cluster = number(CLUSTER)?;
        if cluster != me.cluster {
            return Err(Status::failed_precondition(format!(
                "{OTHER_CLUSTER}: got {}, but this member belongs to {}",
                HexId(cluster),
                HexId(me.cluster)
            )));
        }
        let to = number(TO)?;
        if to != me.node {
            return Err(Status::failed_precondition(format!(
                "a request for member {} reached member {}",
                HexId(to),
                HexId(me.node)
            )));
        }
        let node = number(FROM)?;
        let incarnation = number(INCARNATION)?;
        let expected = metadata.get(TO_INCARNATION).map(|_| number(TO_INCARNATION));
        let expected = expected.transpose()?;
        if let Some(expected) = expected
            && expected != me.incarnation
        {
            return Err(Status::failed_precondition(format!(
                "a request for member {} with data directory {} reached data directory {}",
                HexId(me.node),
                HexId(expected),
                HexId(me.incarnation)
            )));
        }
        let registry = self.inner.registry.get();
        if registry.is_some_and(|registry| registry.is_removed(node)) {
            return Err(Status::permission_denied(REMOVED));
        }
        let known = self.admit(node, incarnation, expected.is_some()).await?;
        Ok(Caller {
            node,
            incarnation,
            known,
        })
    }
}

#[cfg(test)]
mod tests;
