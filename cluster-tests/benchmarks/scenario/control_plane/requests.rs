//! Kubernetes' objects, and the requests for them. The fields are those that kube-apiserver 1.38 sets.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use std::time::Duration;

pub(super) const PODS_PER_NODE: u32 = 10;
pub(super) const API_SERVERS: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Leases,
    Nodes,
    Pods,
    ConfigMaps,
    Events,
}

impl Resource {
    pub(super) const ALL: [Self; 5] = [
        Self::Leases,
        Self::Nodes,
        Self::Pods,
        Self::ConfigMaps,
        Self::Events,
    ];
    /// API servers neither list nor watch events.
    pub(super) const WATCHED: [Self; 4] = [Self::Leases, Self::Nodes, Self::Pods, Self::ConfigMaps];

    pub(super) fn folder(self) -> &'static str {
        match self {
            Self::Leases => "/registry/leases",
            Self::Nodes => "/registry/minions",
            Self::Pods => "/registry/pods",
            Self::ConfigMaps => "/registry/configmaps",
            Self::Events => "/registry/events",
        }
    }

    /// The number of objects at the start.
    pub(super) fn count(self, nodes: u32) -> u32 {
        match self {
            Self::Leases | Self::Nodes => nodes,
            Self::Pods => PODS_PER_NODE * nodes,
            Self::ConfigMaps => 10 * API_SERVERS,
            Self::Events => 0,
        }
    }

    /// The hash keeps consecutive writes apart in the store.
    pub(super) fn key(self, number: u32) -> Bytes {
        let hash = u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        format!("{}/namespace/object-{hash:016x}", self.folder()).into()
    }

    /// An object's value, half of which is random. The first eight bytes hold `due`, so that a watcher can tell how
    /// late the event is.
    pub(super) fn value(self, number: u32, due: Duration) -> Bytes {
        let bytes = match self {
            Self::Leases | Self::ConfigMaps => 900,
            Self::Nodes => 15_000,
            Self::Pods => 8000,
            Self::Events => 600,
        };
        let (mut value, micros) = (
            vec![b'v'; bytes],
            u64::try_from(due.as_micros()).unwrap_or(0),
        );
        let seed = (u64::from(number) << 34) ^ (micros << 3) ^ self as u64;
        SmallRng::seed_from_u64(seed).fill(&mut value[..bytes / 2]);
        value[..8].copy_from_slice(&micros.to_be_bytes());
        value.into()
    }
}

pub(super) fn due_of(value: &[u8]) -> Option<Duration> {
    Some(Duration::from_micros(u64::from_be_bytes(
        *value.first_chunk()?,
    )))
}

pub(super) fn get(key: Bytes) -> RangeRequest {
    RangeRequest {
        key,
        limit: 1,
        ..RangeRequest::default()
    }
}

pub(super) fn list(folder: &str) -> RangeRequest {
    RangeRequest {
        key: format!("{folder}/").into(),
        range_end: format!("{folder}0").into(),
        ..RangeRequest::default()
    }
}

/// Writes or deletes a key if it was last changed at `revision`. Revision 0 creates it. There is no failure branch,
/// because an API server resolves conflicts from its cache.
pub(super) fn guarded(key: Bytes, revision: i64, value: Option<Bytes>, lease: i64) -> TxnRequest {
    let change = match value {
        Some(value) => Request::RequestPut(PutRequest {
            key: key.clone(),
            value,
            lease,
            ..PutRequest::default()
        }),
        None => Request::RequestDeleteRange(DeleteRangeRequest {
            key: key.clone(),
            ..DeleteRangeRequest::default()
        }),
    };
    TxnRequest {
        compare: vec![Compare {
            key,
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        }],
        success: vec![RequestOp {
            request: Some(change),
        }],
        failure: Vec::new(),
    }
}
