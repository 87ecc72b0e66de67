//! Random calls of the lease, lock, election, cluster and maintenance services.

use super::generate::Generator;
use crate::call::{Answer, Call, ITSELF, lock_key};
use bytes::Bytes;
use quorate_proto::etcdserverpb::{
    AlarmRequest, DefragmentRequest, HashRequest, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberAddRequest, MemberListRequest,
    MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest, StatusRequest,
};
use quorate_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use std::collections::BTreeSet;

/// A small pool, so that requests use the same leases.
const LEASES: &[i64] = &[1, 2, 3, 4, 5, 7, 0x1234_5678_9abc, -2, i64::MAX, i64::MIN];
/// A TTL range in seconds. These leases outlast any run, because the timing of expiry can't be compared.
const LONG_TTL: std::ops::Range<i64> = 10_000..20_000;
/// The longest TTL that etcd grants, in seconds.
const TTL_MAX: i64 = 9_000_000_000;
const LOCKS: [&str; 2] = ["l/a", "l/b"];
const ELECTIONS: [&str; 2] = ["e/a", "e/b"];
/// While an alarm is active, each step disarms it with a probability of one in this number.
const ALARM_STEPS: u32 = 12;
/// The ID of a member that doesn't exist.
const UNKNOWN_MEMBER: u64 = 7;

/// The existing leases and the election leaders.
#[derive(Debug, Default)]
pub(super) struct Services {
    leases: BTreeSet<i64>,
    leaders: Vec<LeaderKey>,
}

impl Services {
    pub(super) fn learn(&mut self, call: &Call, answer: &Answer) {
        if answer.is_error() {
            return;
        }
        match call {
            Call::LeaseGrant(grant) => {
                self.leases.insert(grant.id);
            }
            Call::LeaseRevoke(revoke) => {
                self.leases.remove(&revoke.id);
            }
            Call::Campaign(campaign) => {
                let CampaignRequest { name, lease, .. } = campaign.clone();
                let key = lock_key(&name, lease);
                self.leaders.retain(|known| known.key != key);
                // The response's revision is the key's creation revision or later.
                let rev = answer.revision().unwrap_or(1);
                self.leaders.push(LeaderKey {
                    name,
                    key,
                    rev,
                    lease,
                });
            }
            _ => {}
        }
    }
}

impl Generator {
    /// Usually no lease, sometimes a live one.
    pub(super) fn lease_of_a_put(&mut self) -> i64 {
        match self.below(100) {
            0..12 => {
                let lives = self.services.leases.iter().choose(&mut self.random);
                lives.copied().unwrap_or(0)
            }
            12..16 => self.random.random_range(-3..3),
            _ => 0,
        }
    }

    fn some_lease(&mut self) -> i64 {
        LEASES.choose(&mut self.random).copied().unwrap_or(1)
    }

    /// Usually a live lease.
    fn known_lease(&mut self) -> i64 {
        let lives = self
            .services
            .leases
            .iter()
            .choose(&mut self.random)
            .copied();
        match lives {
            Some(id) if !self.one_in(8) => id,
            _ => self.some_lease(),
        }
    }

    pub(super) fn lease_call(&mut self) -> Call {
        match self.below(100) {
            0..30 => Call::LeaseGrant(LeaseGrantRequest {
                id: self.some_lease(),
                ttl: self.random.random_range(LONG_TTL),
            }),
            30..42 => Call::LeaseGrantAndRevoke(LeaseGrantRequest {
                id: if self.one_in(2) { 0 } else { self.some_lease() },
                ttl: self.some_ttl(),
            }),
            42..60 => {
                let id = if self.one_in(20) {
                    0
                } else {
                    self.known_lease()
                };
                Call::LeaseRevoke(LeaseRevokeRequest { id })
            }
            60..72 => {
                let count = self.random.random_range(1..4);
                Call::LeaseKeepAlive((0..count).map(|_| self.known_lease()).collect())
            }
            72..92 => Call::LeaseTimeToLive(LeaseTimeToLiveRequest {
                id: self.known_lease(),
                keys: self.one_in(2),
            }),
            _ => Call::LeaseLeases(LeaseLeasesRequest {}),
        }
    }

    /// A TTL that is too short, too long or near a limit.
    fn some_ttl(&mut self) -> i64 {
        match self.below(10) {
            0 => 0,
            1 => self.random.random_range(-5..0),
            2 => i64::MIN,
            3 => i64::MAX,
            4..6 => TTL_MAX + self.random.random_range(-1..3),
            6..8 => self.random.random_range(1..10),
            _ => self.random.random_range(LONG_TTL),
        }
    }

    pub(super) fn lock_call(&mut self) -> Call {
        let some = |names: [&'static str; 2], nth: bool| Bytes::from(names[usize::from(nth)]);
        let nth = self.one_in(2);
        let (name, election) = (some(LOCKS, nth), some(ELECTIONS, nth));
        let lease = self.known_lease();
        match self.below(100) {
            0..20 => Call::Lock(LockRequest { name, lease }),
            20..38 => {
                let key = if self.one_in(10) {
                    self.key()
                } else {
                    lock_key(&name, lease)
                };
                Call::Unlock(UnlockRequest { key })
            }
            38..50 => match self.known_lease() {
                waiter if waiter != lease => Call::ContendedLock {
                    name,
                    holder: lease,
                    waiter,
                },
                _ => Call::Lock(LockRequest { name, lease }),
            },
            50..65 => {
                let value = self.value();
                Call::Campaign(CampaignRequest {
                    name: election,
                    lease,
                    value,
                })
            }
            65..77 => {
                let leader = self.some_leader();
                Call::Proclaim(ProclaimRequest {
                    leader,
                    value: self.value(),
                })
            }
            77..88 => Call::Leader(LeaderRequest { name: election }),
            _ => Call::Resign(ResignRequest {
                leader: self.some_leader(),
            }),
        }
    }

    /// The key of a current or former election leader. Occasionally it has the wrong revision or is missing.
    fn some_leader(&mut self) -> Option<LeaderKey> {
        if self.one_in(15) {
            return None;
        }
        let mut leader = self.services.leaders.choose(&mut self.random).cloned()?;
        if self.one_in(8) {
            leader.rev = self.some_revision();
        }
        Some(leader)
    }

    pub(super) fn maintenance_call(&mut self) -> Call {
        match self.below(1_000) {
            0..150 => Call::Status(StatusRequest {}),
            150..200 => Call::Hash(HashRequest {}),
            200..400 => Call::Alarm(self.alarm(0)),
            400..550 => Call::Alarm(self.alarm(2)),
            550..600 => Call::Alarm(self.alarm(1)),
            600..800 => {
                let target_id = if self.one_in(2) {
                    ITSELF
                } else {
                    UNKNOWN_MEMBER
                };
                Call::MoveLeader(MoveLeaderRequest { target_id })
            }
            _ => Call::Defragment(DefragmentRequest {}),
        }
    }

    fn alarm(&mut self, action: i32) -> AlarmRequest {
        AlarmRequest {
            action,
            member_id: match self.random.random_range(u64::from(action != 0)..4) {
                // Avoid member ID 2, which `quorate adopt` uses. A CORRUPT alarm with that ID blocks reads as well as
                // writes.
                2 => 4,
                id => id,
            },
            alarm: self.random.random_range(0..3),
        }
    }

    /// Disarms an active alarm soon, because most requests are rejected during one.
    pub(super) fn end_of_an_alarm(&mut self) -> Option<Call> {
        let raised = *self.stores.alarms.first()?;
        let lowered = AlarmRequest {
            action: 2,
            ..raised
        };
        self.one_in(ALARM_STEPS).then_some(Call::Alarm(lowered))
    }

    pub(super) fn cluster_call(&mut self) -> Call {
        let urls: &[&str] = match self.below(5) {
            0 => &[],
            1 => &[""],
            2 => &["127.0.0.1:2380"],
            3 => &["http://127.0.0.1"],
            _ => &["ftp://127.0.0.1:1", "http://127.0.0.1:1/path"],
        };
        let peer_ur_ls = urls.iter().map(|url| (*url).to_owned()).collect();
        match self.below(10) {
            0..4 => Call::MemberList(MemberListRequest {
                linearizable: self.one_in(2),
            }),
            4..6 => Call::MemberAdd(MemberAddRequest {
                peer_ur_ls,
                is_learner: self.one_in(2),
            }),
            6..8 => Call::MemberRemove(MemberRemoveRequest { id: UNKNOWN_MEMBER }),
            _ => Call::MemberUpdate(MemberUpdateRequest {
                id: UNKNOWN_MEMBER,
                peer_ur_ls,
            }),
        }
    }
}
