//! A member's status for the judges, from Quorate's `Inspect` call or etcd's `Status`.
//!
//! etcd is supported so that the judges can be validated, by running them against a real etcd.

use crate::dial;
use crate::member_client::MemberClient;
use anyhow::{Context, Result};
use quorate_proto::etcdserverpb::{HashKvRequest, StatusResponse};
use quorate_proto::peer::condition::Service;
use quorate_proto::peer::peer_client::PeerClient;
use quorate_proto::peer::{InspectRequest, InspectResponse, Position};
use std::fmt;
use std::time::Duration;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

/// How long a status request can take. Computing the hash requires a full scan.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for frequent polling. A member that takes longer counts as stalled.
pub const POLL_TIMEOUT: Duration = Duration::from_millis(250);

/// One member at one moment.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub member_id: u64,
    pub term: u64,
    /// Whether `term` is the term of the last applied entry, in which case the member's current term may be higher.
    /// etcd reports only that term (`EtcdServer.setTerm`).
    pub term_lags: bool,
    /// The leader according to this member, or 0 for none.
    pub leader: u64,
    pub role: String,
    /// Whether the member is a learner.
    pub learner: bool,
    /// The voters, if the member reports them.
    pub voters: Vec<u64>,
    /// The number of members that aren't replicas, or 0 if not reported.
    pub votes: usize,
    /// Equals `committed_index` for etcd, which doesn't report uncommitted entries.
    pub last_log_index: u64,
    pub committed_index: u64,
    pub applied_index: u64,
    /// The index of the last snapshot. This and `purged_index` are 0 if not reported.
    pub snapshot_index: u64,
    pub purged_index: u64,
    pub revision: i64,
    /// The size in bytes, or 0 if not reported.
    pub db_size: u64,
    /// Log fsyncs since startup, or 0 if not reported. etcd has them in its metrics.
    pub log_fsyncs: u64,
    pub snapshots_installed: u64,
    pub repairs: u64,
    /// Whether it has found damage in its files, and hasn't repaired it yet.
    pub knows_damage: bool,
    /// Whether it has met a member with another history.
    pub knows_fork: bool,
    /// Whether it passes its clients' calls on to the leader, because it lags or its disk is full.
    pub relays: bool,
    pub is_cut_off: bool,
    /// Changes whenever a Quorate member starts, even within one process.
    pub process: u64,
    pub fingerprint: Option<Fingerprint>,
}

/// A hash of the state at a position. Members at the same position must have the same hash.
#[derive(Clone, PartialEq, Eq)]
pub struct Fingerprint {
    /// Applied log index (Quorate), or revision (etcd).
    pub at: u64,
    pub hash: Vec<u8>,
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{self}")
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.hash.iter().take(8) {
            write!(formatter, "{byte:02x}")?;
        }
        write!(formatter, "@{}", self.at)
    }
}

impl Observation {
    pub fn is_leader(&self) -> bool {
        self.leader != 0 && self.leader == self.member_id
    }
}

/// Polls one member over persistent connections.
#[derive(Debug)]
pub struct Observer {
    inspect: Option<PeerClient<Channel>>,
    client: MemberClient,
    wants_size: bool,
}

impl Observer {
    /// Creates an observer that connects on first use and reconnects automatically. `inspected_at` is a Quorate
    /// member's peer URL. Without it, only etcd's API is used.
    pub fn new(client_url: &str, inspected_at: Option<&str>) -> Result<Self> {
        let inspect = match inspected_at {
            None => None,
            Some(url) => {
                let endpoint = Endpoint::from_shared(url.to_owned()).context("endpoint")?;
                let endpoint = endpoint.connect_timeout(Duration::from_secs(1));
                Some(PeerClient::new(dial::lazily(&endpoint)))
            }
        };
        Ok(Self {
            inspect,
            client: MemberClient::open(client_url, STATUS_TIMEOUT)?,
            wants_size: true,
        })
    }

    /// Leaves out the database's size, which costs a Quorate member a second call.
    #[must_use]
    pub fn without_size(mut self) -> Self {
        self.wants_size = false;
        self
    }

    /// Fetches the member's status. The hash requires a full scan.
    pub async fn observe(&mut self, with_hash: bool, limit: Duration) -> Result<Observation> {
        let answer = match &mut self.inspect {
            Some(inspect) => {
                let client = self.wants_size.then_some(&mut self.client);
                timeout(limit, from_inspect(inspect, client, with_hash)).await
            }
            None => timeout(limit, from_status(&mut self.client, with_hash)).await,
        };
        answer.with_context(|| format!("no answer within {limit:?}"))?
    }
}

async fn from_inspect(
    inspect: &mut PeerClient<Channel>,
    client: Option<&mut MemberClient>,
    with_hash: bool,
) -> Result<Observation> {
    let index = |position: Option<Position>| position.map_or(0, |position| position.index);
    let (answer, status) = tokio::join!(inspect.inspect(InspectRequest { with_hash }), async {
        client?.status().await.ok()
    },);
    let answer: InspectResponse = answer.context("inspect")?.into_inner();
    let fingerprint = answer.hashed_at.map(|at| Fingerprint {
        at: at.index,
        hash: answer.state_hash.to_vec(),
    });
    let condition = answer.condition.unwrap_or_default();
    let repairs = answer.repairs.unwrap_or_default();
    let damage = [repairs.repairing, repairs.state_damage, repairs.log_damage];
    Ok(Observation {
        member_id: answer.member_id,
        term: answer.term,
        term_lags: false,
        repairs: repairs.total,
        knows_damage: damage.iter().any(|it| !it.is_empty()),
        knows_fork: condition.history_conflict.is_some(),
        relays: condition.service() == Service::Relaying,
        is_cut_off: condition.service() == Service::CutOff,
        process: answer.process,
        leader: answer.leader,
        role: answer.role,
        learner: answer.learners.contains(&answer.member_id),
        votes: (answer.voters.iter().chain(&answer.learners))
            .filter(|it| !answer.replicas.contains(it))
            .count(),
        voters: answer.voters,
        last_log_index: index(answer.last_log),
        committed_index: index(answer.committed),
        applied_index: index(answer.applied),
        snapshot_index: index(answer.snapshot),
        purged_index: index(answer.purged),
        revision: answer.revision,
        // The peer port may respond before the client port does.
        db_size: status.map_or(0, |status| db_size(&status)),
        log_fsyncs: answer.log_fsyncs,
        snapshots_installed: answer.snapshots_installed,
        fingerprint,
    })
}

async fn from_status(client: &mut MemberClient, with_hash: bool) -> Result<Observation> {
    let status = match client.status().await {
        // A store without Status reports no roles, so any member that answers a read is treated as the leader.
        Err(refusal) if refusal.code() == tonic::Code::Unimplemented => {
            let (revision, _) = client.get("/health").await?;
            let role = "leader".to_owned();
            return Ok(Observation {
                role,
                revision,
                ..Observation::default()
            });
        }
        status => status.context("status")?,
    };
    let header = status.header.unwrap_or_default();
    let fingerprint = if with_hash {
        let answer = client
            .maintenance
            .hash_kv(HashKvRequest { revision: 0 })
            .await;
        let answer = answer.context("hash")?.into_inner();
        let at = answer.header.as_ref().map_or(0, |header| header.revision);
        let at = u64::try_from(at).context("a negative revision")?;
        Some(Fingerprint {
            at,
            hash: answer.hash.to_be_bytes().to_vec(),
        })
    } else {
        None
    };
    let role = match (status.leader == header.member_id, status.is_learner) {
        (true, _) => "leader",
        (false, true) => "learner",
        (false, false) => "follower",
    };
    Ok(Observation {
        member_id: header.member_id,
        term: status.raft_term,
        term_lags: true,
        leader: status.leader,
        role: role.to_owned(),
        learner: status.is_learner,
        last_log_index: status.raft_index,
        committed_index: status.raft_index,
        applied_index: status.raft_applied_index,
        revision: header.revision,
        db_size: db_size(&status),
        fingerprint,
        ..Observation::default()
    })
}

fn db_size(status: &StatusResponse) -> u64 {
    u64::try_from(status.db_size).unwrap_or(0)
}
