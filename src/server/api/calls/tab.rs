//! Charges a call to its client's [account](quorate_node::Accounts). Every kind of call is charged here, for the bytes
//! that its client has sent and received.

use super::rpc::{Kind, Rpc};
use super::service::EtcdService;
use parking_lot::Mutex;
use quorate_base::memory::SMALL_BYTES;
use quorate_node::{Client, ConnectionAccount, Load};
use quorate_store::state_machine::Caller;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

/// The queues count as long above these levels. `MANY_WRITES` is one full batch.
const MANY_WRITES: u64 = 1024;
const MANY_QUEUED_BYTES: usize = 1 << 20;
const MANY_LONG_READS: u64 = 8;

/// A connection's account, and whether it shows a flood of reads.
#[derive(Default)]
pub(super) struct Standing {
    /// Only this connection takes the lock, so it is never contended.
    account: Mutex<ConnectionAccount>,
    is_flood: AtomicBool,
}

impl Standing {
    /// Whether the connection's reads are a flood.
    pub(super) fn is_flood(&self) -> bool {
        self.is_flood.load(Ordering::Relaxed)
    }
}

/// Records what a call costs. A unary call is charged when this value is dropped, so it counts even if its client has
/// disconnected. A stream is charged as it runs.
pub(in crate::api) struct Tab {
    service: EtcdService,
    rpc: &'static Rpc,
    begun: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    caller: Caller,
    load: Load,
    /// A relayed call is charged by the member that answers it, not by this member.
    is_relayed: bool,
}

impl Tab {
    pub(super) fn new(service: &EtcdService, rpc: &'static Rpc, begun: Instant) -> Self {
        Self {
            service: service.clone(),
            rpc,
            begun,
            state: Mutex::default(),
        }
    }

    pub(super) fn set_caller(&self, caller: &Caller) {
        self.state.lock().caller.clone_from(caller);
    }

    pub(super) fn set_relayed(&self) {
        self.state.lock().is_relayed = true;
    }

    /// Notes that a unary call can change keys.
    pub(in crate::api) fn set_written(&self, bytes: usize) {
        let mut state = self.state.lock();
        (state.load.writes, state.load.written_bytes) = (1, bytes as u64);
    }

    /// Notes the response to a unary call.
    pub(super) fn set_returned(&self, bytes: usize) {
        let load = &mut self.state.lock().load;
        (load.returned_bytes, load.listed_bytes) = self.returned(bytes);
    }

    fn returned(&self, bytes: usize) -> (u64, u64) {
        let is_list = self.rpc.path.starts_with("/etcdserverpb.KV/");
        (bytes as u64, u64::from(is_list) * bytes as u64)
    }

    /// Charges a request on a stream, such as a renewal or a new watcher.
    pub(super) fn charge_request(&self) {
        let load = Load {
            calls: 1,
            ..Load::default()
        };
        self.charge(&self.state.lock(), load, Instant::now());
    }

    /// Charges a part of a stream's responses.
    pub(super) fn charge_sent(&self, bytes: usize) {
        let mut load = Load::default();
        (load.returned_bytes, load.listed_bytes) = self.returned(bytes);
        self.charge(&self.state.lock(), load, Instant::now());
    }

    /// The client that this call is charged to.
    pub(in crate::api) fn client(&self, caller: &Caller) -> Arc<Client> {
        let inner = &self.service.inner;
        let (remote, user) = self.service.names(caller);
        let (recent, own) = (
            &inner.node.replica.accounts.recent,
            &mut inner.standing.account.lock(),
        );
        let (client, _) = recent.count(own, remote, user, Load::default(), Instant::now());
        client.clone()
    }

    fn charge(&self, state: &State, load: Load, now: Instant) {
        if state.is_relayed {
            return;
        }
        let (node, standing) = (&self.service.inner.node, &self.service.inner.standing);
        let (remote, user) = self.service.names(&state.caller);
        let (recent, own) = (&node.replica.accounts.recent, &mut standing.account.lock());
        let (_, is_first) = recent.count(own, remote, user, load, now);
        if load.listed_bytes > 0 && !is_small_write(load) {
            let is_flood = own.is_flood(|| node.replica.live_bytes());
            standing.is_flood.store(is_flood, Ordering::Relaxed);
        }
        if is_first && self.has_long_queues() {
            recent.note_long_queues(now);
        }
    }

    fn has_long_queues(&self) -> bool {
        let node = &self.service.inner.node;
        let meters = &node.replica.meters;
        meters.proposals_pending.value() > MANY_WRITES
            || meters.long_reads_pending.value() > MANY_LONG_READS
            || node.writes.queued_bytes() > MANY_QUEUED_BYTES
    }
}

fn is_small_write(load: Load) -> bool {
    load.writes > 0 && load.listed_bytes <= SMALL_BYTES as u64
}

impl Drop for Tab {
    fn drop(&mut self) {
        if !matches!(self.rpc.kind, Kind::Hot | Kind::Unary) {
            return;
        }
        let state = std::mem::take(self.state.get_mut());
        let load = Load {
            calls: 1,
            ..state.load
        };
        // A small write reuses its start time, because reading the clock would add noticeably to its cost.
        let now = match is_small_write(load) {
            true => self.begun,
            false => Instant::now(),
        };
        self.charge(&state, load, now);
    }
}

impl EtcdService {
    /// The address and the user name that identify a caller's account.
    pub(super) fn names<'s>(&'s self, caller: &'s Caller) -> (&'s str, &'s str) {
        let user = caller.name().or(self.inner.common_name.as_deref());
        (
            self.inner.remote.as_deref().unwrap_or(""),
            user.unwrap_or(""),
        )
    }
}
