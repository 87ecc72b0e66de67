//! Checks the identity of callers on the peer port, so that no member ID ever votes from two data
//! directories.
//!
//! openraft assumes that a node always restarts with its persistent state. A member whose data
//! directory was wiped could vote twice in one term. So each data directory has a random number,
//! its *incarnation*, which is sent with every call. The receiver *pins* the first incarnation that
//! it sees for a node, makes the pin durable before it responds, and rejects any other incarnation.
//! It also rejects calls from another cluster, for another member, or with another protocol
//! version.
//!
//! Pins are local to each member, whereas *claims* are replicated. A claim is a log entry that
//! permanently binds a member ID to an incarnation, and the first claim wins ([`MemberRegistry`]).
//! A member that is added to a running cluster claims its ID before it starts. An initial member
//! claims its ID once it is running. A claim takes precedence over a pin.
//!
//! There are two more rules:
//!
//! * A caller sends the incarnation that it expects the receiver to have, if it knows one. So a
//!   receiver with the wrong data directory rejects the call itself, whatever ID it believes it
//!   has.
//! * An unknown caller is accepted if it sends the receiver's incarnation. This is needed because a
//!   member that was down while another was added doesn't know the new member, and couldn't learn
//!   about it if the new member is the leader. It is safe because the caller can only have got that
//!   random number from the replicated log or state, so members that know both nodes have already
//!   accepted it. A member with a wiped directory doesn't know the number.
//!
//! After a restore by hand, the rules in [`attempt`] apply too.

pub(crate) mod attempt;
mod joining;

use attempt::{RestoreAttempt, latecomer};
use parking_lot::Mutex;
use quorate_base::env::{Disk, Worker, mirrored_file};
use quorate_base::types::{ClusterId, HexId, NodeId};
use quorate_proto::peer::ChangingHeaders;
use quorate_store::history::{Account, History};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::{Request, Status};

/// The error that etcd returns to a removed member, which then logs it.
pub const REMOVED: &str = "the member has been permanently removed from the cluster";

/// The error for a replica that was removed only for its silence.
pub const LAPSED: &str =
    "the member was removed from the cluster because it was silent for too long";

/// Incremented when a change makes the peer protocol incompatible.
const PEER_PROTOCOL: u64 = 1;

const CLUSTER: &str = "quorate-cluster";
const FROM: &str = "quorate-from";
const TO: &str = "quorate-to";
const INCARNATION: &str = "quorate-incarnation";
/// The incarnation that the caller expects the receiver to have.
const TO_INCARNATION: &str = "quorate-to-incarnation";
const ATTEMPT: &str = "quorate-attempt";
const PROTOCOL: &str = "quorate-protocol";
const PROCESS: &str = "quorate-process";
/// The caller's new peer URLs, separated by commas.
const MOVED_TO: &str = "quorate-moved-to-bin";
/// A brief description of the caller's history.
const HISTORY: &str = "quorate-history-bin";
const MOVED_URLS_MAX: usize = 16;

/// The identity that this member sends with every call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SelfIdentity {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// A random number, generated when the data directory is created. Never 0.
    pub incarnation: u64,
}

/// Adds this member's identity to every call to one peer, along with the peer's incarnation if
/// known.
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

    /// The headers that never change, as [`Credentials::new`] takes them.
    pub(super) fn numbers(&self) -> [u64; 6] {
        let (me, process) = (self.pins.me(), self.pins.process());
        [
            PEER_PROTOCOL,
            me.cluster,
            self.to,
            me.node,
            me.incarnation,
            process,
        ]
    }

    /// For a stream of calls: returns the headers for the next call, unless they are those of the last.
    pub(super) fn into_changes(self) -> impl FnMut() -> Option<ChangingHeaders> + Send {
        let mut known = None;
        move || {
            let now = (self.with_history(None), self.pins.history());
            (known.as_ref() != Some(&now)).then(|| self.with_history(known.insert(now).1.brief()))
        }
    }

    fn with_history(&self, history: Option<History>) -> ChangingHeaders {
        let (attempt, moved_to) = (self.pins.attempt_id(), self.pins.moved_to());
        // The attempt's ID stands in for a latecomer's incarnation.
        let stand_in = attempt.filter(|_| self.pins.awaits(self.to));
        ChangingHeaders {
            attempt,
            to_incarnation: self.pins.known(self.to).or(stand_in),
            moved_to: (!moved_to.is_empty()).then(|| moved_to.join(",").into()),
            history: history.map(|it| it.encode().into()),
        }
    }
}

/// Marks the call that opens a stream of entries. Its headers describe more of the history than those of other calls.
///
/// If the description is too short, the follower loses two round trips asking for the rest, while the quorum may be
/// waiting for that follower.
#[derive(Clone)]
pub(super) struct OpensEntries;

impl tonic::service::Interceptor for IdentityHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let history = match request.extensions().get::<OpensEntries>() {
            Some(_) => self.pins.history().recent(),
            None => self.pins.history().brief(),
        };
        let metadata = request.metadata_mut();
        for (key, value) in self.headers.iter() {
            metadata.insert(*key, value.clone());
        }
        set_headers(metadata, &self.with_history(history));
        Ok(request)
    }
}

/// Replaces the headers that can change.
fn set_headers(metadata: &mut MetadataMap, headers: &ChangingHeaders) {
    for (key, number) in [
        (ATTEMPT, headers.attempt),
        (TO_INCARNATION, headers.to_incarnation),
    ] {
        match number {
            Some(number) => metadata.insert(key, MetadataValue::from(number)),
            None => metadata.remove(key),
        };
    }
    for (key, bytes) in [(MOVED_TO, &headers.moved_to), (HISTORY, &headers.history)] {
        match bytes {
            Some(bytes) => metadata.insert_bin(key, MetadataValue::from_bytes(bytes)),
            None => metadata.remove_bin(key),
        };
    }
}

/// Where a call comes from, for the [`locator`](super::locator).
#[derive(Clone, Default)]
pub(super) struct Source {
    /// Identifies the caller's process.
    pub process: u64,
    /// Empty unless the caller has moved.
    pub moved_to: Vec<String>,
    /// `None` for data that has no description yet.
    pub history: Option<History>,
}

impl Source {
    pub(super) fn of(metadata: &MetadataMap) -> Self {
        let bytes = |key| metadata.get_bin(key).and_then(|it| it.to_bytes().ok());
        let process = number(metadata, PROCESS).unwrap_or(0);
        Self::new(
            process,
            bytes(MOVED_TO).as_deref(),
            bytes(HISTORY).as_deref(),
        )
    }

    fn new(process: u64, moved_to: Option<&[u8]>, history: Option<&[u8]>) -> Self {
        let urls = moved_to.and_then(|it| str::from_utf8(it).ok());
        let urls = urls.into_iter().flat_map(|it| it.split(','));
        Self {
            process,
            moved_to: urls.take(MOVED_URLS_MAX).map(str::to_owned).collect(),
            history: history.and_then(History::decode),
        }
    }
}

/// What a caller says about itself. A stream of calls decodes this only when it changes, but checks it for every call.
#[derive(Clone, Default)]
pub(super) struct Credentials {
    cluster: ClusterId,
    to: NodeId,
    node: NodeId,
    incarnation: u64,
    attempt: Option<u64>,
    to_incarnation: Option<u64>,
    pub source: Source,
}

impl Credentials {
    pub(super) fn new(numbers: [u64; 6]) -> Result<Self, Status> {
        let [protocol, cluster, to, node, incarnation, process] = numbers;
        if protocol != PEER_PROTOCOL {
            return Err(Status::failed_precondition(format!(
                "unsupported peer protocol {protocol}: this member uses {PEER_PROTOCOL}"
            )));
        }
        Ok(Self {
            cluster,
            to,
            node,
            incarnation,
            source: Source::new(process, None, None),
            ..Self::default()
        })
    }

    pub(super) fn of(metadata: &MetadataMap) -> Result<Self, Status> {
        let mut numbers = [0; 6];
        for (value, key) in numbers
            .iter_mut()
            .zip([PROTOCOL, CLUSTER, TO, FROM, INCARNATION])
        {
            *value = number(metadata, key)?;
        }
        let optional = |key| metadata.get(key).map(|_| number(metadata, key)).transpose();
        Ok(Self {
            attempt: optional(ATTEMPT)?,
            to_incarnation: optional(TO_INCARNATION)?,
            source: Source::of(metadata),
            ..Self::new(numbers)?
        })
    }

    pub(super) fn update(&mut self, headers: &ChangingHeaders) {
        let (moved_to, history) = (headers.moved_to.as_deref(), headers.history.as_deref());
        (self.attempt, self.to_incarnation) = (headers.attempt, headers.to_incarnation);
        self.source = Source::new(self.source.process, moved_to, history);
    }
}

fn number(metadata: &MetadataMap, key: &'static str) -> Result<u64, Status> {
    let value = metadata.get(key).and_then(|value| value.to_str().ok());
    value.and_then(|text| text.parse().ok()).ok_or_else(|| {
        Status::failed_precondition(format!(
            "peer request has no {key}: the caller may not be a member"
        ))
    })
}

pub(super) const DUPLICATE: &str = "a copy of this data directory is already running";

/// The error for a second process that runs with a copy of a member's data directory.
pub(super) fn duplicate(node: NodeId, running_at: &[String]) -> Status {
    Status::failed_precondition(format!(
        "{DUPLICATE} as member {} at {}; two copies could vote twice, so delete this one and add a \
         new member instead",
        HexId(node),
        running_at.join(",")
    ))
}

/// Prefix of the error for a caller from another cluster.
pub(super) const OTHER_CLUSTER: &str = "cluster ID mismatch";
/// Prefix of the error for a caller whose history has forked from the receiver's.
pub(super) const OTHER_HISTORY: &str = "history mismatch";
/// Part of the error for a caller whose ID belongs to another data directory. The words are etcd's.
pub(super) const BOOTSTRAPPED: &str = "has already been bootstrapped";

/// A caller that has passed the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallingPeer {
    pub node: NodeId,
    pub incarnation: u64,
    /// The caller's claimed or pinned incarnation before this call, if any.
    pub known: Option<u64>,
}

/// The first incarnation that this member saw for each peer, stored durably in a small file.
#[derive(Clone)]
pub struct Pins {
    inner: Arc<Inner>,
}

struct Inner {
    me: SelfIdentity,
    initial_members: BTreeSet<NodeId>,
    /// Set once Raft is running, which is after the port opens.
    registry: OnceLock<Box<dyn MemberRegistry>>,
    origin: u64,
    process: u64,
    moved_to: OnceLock<Vec<String>>,
    may_found: AtomicBool,
    /// The history that was read from the member's files. It is used until the registry is set.
    stored_account: Mutex<Account>,
    file: Mutex<PinsFile>,
    /// Held during disk I/O on the pin file. It is separate from the lock of `file`, so that readers never wait for the
    /// disk.
    writing: Mutex<()>,
    disk: Arc<dyn Disk>,
    path: PathBuf,
    worker: Worker,
}

/// Access to the replicated membership data.
pub trait MemberRegistry: Send + Sync {
    /// Whether a node is in the current membership.
    fn is_member(&self, node: NodeId) -> bool;
    /// Whether a node was removed. Its ID is never reused.
    fn is_removed(&self, node: NodeId) -> bool;
    /// Whether a node was removed only for its silence.
    fn has_lapsed(&self, _: NodeId) -> bool {
        false
    }
    /// The incarnation that has claimed a node's ID.
    fn claim(&self, node: NodeId) -> Option<u64>;
    /// This member's applied history. `None` once consensus has stopped.
    fn history(&self) -> Option<History> {
        None
    }
    /// Like [`Self::history`], with the log. It takes longer.
    fn account(&self) -> Option<Account> {
        None
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct PinsFile {
    format_version: u32,
    incarnations: BTreeMap<NodeId, u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    attempt: Option<RestoreAttempt>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    supported: Option<RestoreAttempt>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copy_of: Option<NodeId>,
}

const PINS_FORMAT_VERSION: u32 = 1;

impl Default for PinsFile {
    fn default() -> Self {
        Self {
            format_version: PINS_FORMAT_VERSION,
            incarnations: BTreeMap::new(),
            attempt: None,
            supported: None,
            copy_of: None,
        }
    }
}

impl Pins {
    /// Reads the pins of a data directory; a missing file is an empty table.
    pub fn open(
        me: SelfIdentity,
        (origin, process): (u64, u64),
        initial_members: BTreeSet<NodeId>,
        disk: Arc<dyn Disk>,
        path: PathBuf,
        worker: Worker,
    ) -> io::Result<Self> {
        let read = mirrored_file::read::<PinsFile>(disk.as_ref(), &path);
        let file = match read
            .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?
        {
            None => PinsFile::default(),
            Some(bytes) => {
                let file: PinsFile = mirrored_file::parse(&bytes, &path)?;
                if file.format_version > PINS_FORMAT_VERSION {
                    return Err(io::Error::other(format!(
                        "{} has format {}, newer than this version supports (up to {PINS_FORMAT_VERSION})",
                        path.display(),
                        file.format_version
                    )));
                }
                file
            }
        };
        Ok(Self {
            inner: Arc::new(Inner {
                me,
                initial_members,
                registry: OnceLock::new(),
                origin,
                process,
                moved_to: OnceLock::new(),
                may_found: AtomicBool::new(false),
                stored_account: Mutex::default(),
                file: Mutex::new(file),
                writing: Mutex::default(),
                disk,
                path,
                worker,
            }),
        })
    }

    pub fn me(&self) -> SelfIdentity {
        self.inner.me
    }

    /// Sets the registry, whose claims take precedence over the pins from now on.
    pub fn set_registry(&self, registry: impl MemberRegistry + 'static) {
        // Called once; a second call would change nothing.
        self.inner.registry.set(Box::new(registry)).ok();
    }

    /// Sets the history that was read from the member's files. It is reported while consensus isn't running.
    pub fn set_account(&self, account: Account) {
        *self.inner.stored_account.lock() = account;
    }

    pub fn account(&self) -> Account {
        let running = self.inner.registry.get().and_then(|it| it.account());
        let account = running.unwrap_or_else(|| self.inner.stored_account.lock().clone());
        account.in_cluster(self.me().cluster, self.attempt_id().unwrap_or(0))
    }

    /// The committed part of [`Self::account`], without the cluster and the attempt, which have their own checks.
    pub(super) fn history(&self) -> History {
        let running = self.inner.registry.get().and_then(|it| it.history());
        running.unwrap_or_else(|| self.inner.stored_account.lock().committed.clone())
    }

    /// Identifies the backup that this member restored before it bootstrapped its cluster, or is 0.
    pub fn origin(&self) -> u64 {
        self.inner.origin
    }

    /// The random number that distinguishes this process from one that runs with a copy of its data directory.
    pub(crate) fn process(&self) -> u64 {
        self.inner.process
    }

    /// Announces these peer URLs with every call to a peer from now on. They can be set only once.
    pub(super) fn set_moved_to(&self, urls: &[String]) {
        self.inner.moved_to.set(urls.to_vec()).ok();
    }

    /// Empty unless this member has moved.
    pub(super) fn moved_to(&self) -> &[String] {
        self.inner.moved_to.get().map_or(&[], Vec::as_slice)
    }

    /// Whether a node is an initial or current member. An unknown node isn't pinned, because that would grow the pin
    /// file and could pin an ID that a member added later needs.
    fn may_be_pinned(&self, node: NodeId) -> bool {
        let registry = self.inner.registry.get();
        self.inner.initial_members.contains(&node)
            || registry.is_some_and(|registry| registry.is_member(node))
    }

    /// A node's claimed incarnation, which is the same on all members, or else its pinned one.
    pub fn known(&self, node: NodeId) -> Option<u64> {
        let registry = self.inner.registry.get();
        registry
            .and_then(|registry| registry.claim(node))
            .or_else(|| self.pinned(node))
    }

    fn pinned(&self, node: NodeId) -> Option<u64> {
        self.inner.file.lock().incarnations.get(&node).copied()
    }

    /// Pins a peer's incarnation, and returns the one known before. Fails if the two differ.
    pub async fn pin(&self, node: NodeId, incarnation: u64) -> Result<Option<u64>, Status> {
        self.admit(node, incarnation, false).await
    }

    /// Like [`Self::pin`], but if `vouched_for` is set, the caller doesn't have to be a known member.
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
                "member {} {BOOTSTRAPPED}: it is registered with data directory {}, not {}",
                HexId(node),
                HexId(known),
                HexId(incarnation)
            ))),
            known => Ok(known),
        }
    }

    /// Writes a pin durably. If another call has pinned an incarnation in the meantime, returns
    /// that one instead.
    async fn store(&self, node: NodeId, incarnation: u64) -> io::Result<Option<u64>> {
        self.change(move |file| {
            let known = file.incarnations.get(&node).copied();
            file.incarnations.entry(node).or_insert(incarnation);
            known
        })
        .await
    }

    /// The member that this member's state was copied from. It is cleared once another member has confirmed that state.
    pub fn copy_of(&self) -> Option<NodeId> {
        self.inner.file.lock().copy_of
    }

    pub async fn set_copy_of(&self, source: Option<NodeId>) -> io::Result<()> {
        self.change(move |file| file.copy_of = source).await
    }

    /// A change takes effect only once it is durable.
    async fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut PinsFile) -> T + Send + 'static,
    ) -> io::Result<T> {
        let inner = self.inner.clone();
        let write = move || {
            // Concurrent changes must not overwrite each other.
            let _writing = inner.writing.lock();
            let mut next = inner.file.lock().clone();
            let result = change(&mut next);
            if next != *inner.file.lock() {
                mirrored_file::write(inner.disk.as_ref(), &inner.path, &next)?;
                *inner.file.lock() = next;
            }
            Ok(result)
        };
        self.inner.worker.run(write).await?
    }

    /// The file that holds the pins, unless there are none yet. Blocks.
    pub fn file(&self) -> Option<&Path> {
        (!self.inner.file.lock().incarnations.is_empty()).then_some(&self.inner.path)
    }

    /// Rewrites the pin file. Blocks.
    pub fn save(&self) -> io::Result<()> {
        let _writing = self.inner.writing.lock();
        let file = self.inner.file.lock().clone();
        mirrored_file::write(self.inner.disk.as_ref(), &self.inner.path, &file)
    }

    /// Rewrites the pin file if either of its copies has changed. Returns whether the first copy was damaged. Blocks.
    pub fn mend(&self) -> io::Result<bool> {
        let _writing = self.inner.writing.lock();
        let file = self.inner.file.lock().clone();
        Ok(!file.incarnations.is_empty()
            && mirrored_file::mend(self.inner.disk.as_ref(), &self.inner.path, &file)?)
    }

    /// Checks a caller, and pins its incarnation. If `is_claim` is set, a latecomer is accepted too, but isn't pinned.
    ///
    /// A removed member gets `PERMISSION_DENIED`. Mismatched credentials get `FAILED_PRECONDITION`.
    pub(super) async fn check_call(
        &self,
        caller: &Credentials,
        is_claim: bool,
    ) -> Result<CallingPeer, Status> {
        let me = self.inner.me;
        let Credentials {
            cluster,
            to,
            node,
            incarnation,
            ..
        } = *caller;
        if cluster != me.cluster {
            return Err(Status::failed_precondition(format!(
                "{OTHER_CLUSTER}: got {}, but this member belongs to {}",
                HexId(cluster),
                HexId(me.cluster)
            )));
        }
        if to != me.node {
            return Err(Status::failed_precondition(format!(
                "a request for member {} reached member {}",
                HexId(to),
                HexId(me.node)
            )));
        }
        let has_joined = self.check_attempt(caller.attempt)?;
        let expected = caller.to_incarnation;
        if let Some(expected) = expected
            && expected != me.incarnation
            && Some(expected) != self.attempt_id()
        {
            return Err(Status::failed_precondition(format!(
                "a request for member {} with data directory {} reached data directory {}",
                HexId(me.node),
                HexId(expected),
                HexId(me.incarnation)
            )));
        }
        let registry = self.inner.registry.get();
        if let Some(registry) = registry.filter(|registry| registry.is_removed(node)) {
            let why = if registry.has_lapsed(node) {
                LAPSED
            } else {
                REMOVED
            };
            return Err(Status::permission_denied(why));
        }
        let known = match self.awaits(node) && !has_joined {
            true if is_claim => None,
            true => return Err(latecomer(node)),
            false => self.admit(node, incarnation, expected.is_some()).await?,
        };
        Ok(CallingPeer {
            node,
            incarnation,
            known,
        })
    }
}

#[cfg(test)]
mod tests;
