//! `--chaos`: a proxy between clients and members that makes rare failures common.
//!
//! Requests are numbered as they arrive, and [`dice`] picks each one's fate from the seed and that number. A test that
//! sends the same requests in the same order therefore gets the same failures. Requests that clients send on a timer
//! (keep-alives, member lists, health checks) are forwarded without being counted. The built-in load bypasses the
//! proxy.
//!
//! | file | idea |
//! |---|---|
//! | [`dice`] | picks each request's fault |
//! | [`proxy`] | the proxy that forwards requests and injects the faults |

mod dice;
mod proxy;

pub(super) use proxy::ChaosProxy;

use bytes::Bytes;
use dice::InjectedFault;
use parking_lot::Mutex;
use quorate_client::{Client, ClientError};
use quorate_proto::etcdserverpb::{
    CompactionRequest, LeaseRevokeRequest, MoveLeaderRequest, RangeRequest, StatusRequest,
};
use std::sync::atomic::{AtomicU64, Ordering};

/// State shared by the proxies of all members.
pub(super) struct Chaos {
    seed: u64,
    requests: AtomicU64,
    /// One client per initial voter, bypassing the proxy.
    clients: Vec<Client>,
    /// The leases granted to clients, oldest first.
    leases: Mutex<Vec<i64>>,
    /// Serializes faults, because two concurrent leader changes would have the effect of one.
    turn: tokio::sync::Mutex<()>,
    report: Box<dyn Fn(String) + Send + Sync>,
}

impl Chaos {
    /// `report` is called with a description of each injected fault.
    pub(super) fn new(
        seed: u64,
        clients: Vec<Client>,
        report: impl Fn(String) + Send + Sync + 'static,
    ) -> Self {
        Self {
            seed,
            requests: AtomicU64::new(0),
            clients,
            leases: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            report: Box::new(report),
        }
    }

    /// Injects a fault. Returns `false` if it had no effect, for example because the cluster rejected it.
    async fn befall(&self, fault: InjectedFault) -> bool {
        let _turn = self.turn.lock().await;
        let done = match fault {
            InjectedFault::TimedOutAfterwards => Ok(true),
            InjectedFault::LeaderChange => self.change_leader().await,
            InjectedFault::LostLease => Ok(self.lose_lease().await),
            InjectedFault::Compaction => self.compact().await,
        };
        done.unwrap_or(false)
    }

    /// Moves the leadership to the next member in name order.
    async fn change_leader(&self) -> Result<bool, ClientError> {
        let mut ids = Vec::new();
        let mut leader = 0;
        for client in &self.clients {
            let status = client.status(StatusRequest {}).await?;
            ids.push(status.header.map_or(0, |header| header.member_id));
            leader = status.leader;
        }
        let Some(at) = ids.iter().position(|id| *id == leader) else {
            return Ok(false);
        };
        let target_id = ids[(at + 1) % ids.len()];
        self.clients[at]
            .move_leader(MoveLeaderRequest { target_id })
            .await?;
        Ok(true)
    }

    /// Revokes the newest lease that still exists.
    async fn lose_lease(&self) -> bool {
        loop {
            let Some(id) = self.leases.lock().pop() else {
                return false;
            };
            if self.clients[0]
                .lease_revoke(LeaseRevokeRequest { id })
                .await
                .is_ok()
            {
                return true;
            }
        }
    }

    async fn compact(&self) -> Result<bool, ClientError> {
        let any = RangeRequest {
            key: Bytes::from_static(b"\0"),
            ..RangeRequest::default()
        };
        let header = self.clients[0].range(any).await?.header;
        let revision = header.map_or(0, |header| header.revision);
        let request = CompactionRequest {
            revision,
            ..CompactionRequest::default()
        };
        self.clients[0].compact(request).await?;
        Ok(true)
    }

    /// Numbers the next request and picks its fault.
    fn next(&self) -> (u64, Option<InjectedFault>) {
        let number = self.requests.fetch_add(1, Ordering::Relaxed) + 1;
        (number, dice::fault(self.seed, number))
    }

    /// Records a lease that was granted to a client.
    fn note_lease(&self, id: i64) {
        self.leases.lock().push(id);
    }
}
