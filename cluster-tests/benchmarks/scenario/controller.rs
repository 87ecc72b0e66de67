//! A closed loop like a Kubernetes controller's: guarded updates of 1 to 20 kB, and paged lists.

use crate::connection::Connection;
use crate::load::{Caller, Keys, put_op};
use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{Compare, RangeRequest, RequestOp, TxnRequest};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::BTreeMap;
use tonic::Status;

const PAGE_KEYS: i64 = 500;
const PAGES: usize = 4;
/// One update in this many is followed by a list.
const UPDATES_PER_LIST: u32 = 2_000;

/// Updates its own share of the objects. Each call is one successful update.
pub(super) struct Controller {
    kv: KvClient<Connection>,
    keys: Keys,
    share: std::ops::Range<u64>,
    revisions: BTreeMap<u64, i64>,
    random: StdRng,
}

impl Controller {
    pub(super) fn many(connections: &[Connection], keys: Keys, count: usize) -> Vec<Self> {
        let each = keys.count / count as u64;
        let numbered = (0..count as u64).zip(connections.iter().cycle());
        let controllers = numbered.map(|(number, connection)| Self {
            kv: connection.kv(),
            keys,
            share: number * each..(number + 1) * each,
            revisions: BTreeMap::new(),
            random: StdRng::seed_from_u64(number),
        });
        controllers.collect()
    }

    /// Updates the object unless it has changed since this client last saw it. Returns whether the update succeeded.
    /// Either way, records the object's current revision.
    async fn update(&mut self, number: u64, value: Bytes) -> Result<bool, Status> {
        let (key, known) = (
            self.keys.key(number),
            self.revisions.entry(number).or_default(),
        );
        let get = RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        };
        let request = TxnRequest {
            compare: vec![Compare {
                key: key.clone(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(*known)),
                ..Compare::default()
            }],
            success: vec![put_op(key, value)],
            failure: vec![RequestOp {
                request: Some(Request::RequestRange(get)),
            }],
        };
        let mut response = self.kv.txn(request).await?.into_inner();
        *known = match response.responses.pop().and_then(|it| it.response) {
            Some(Response::ResponseRange(range)) => {
                range.kvs.first().map_or(0, |kv| kv.mod_revision)
            }
            _ => response.header.unwrap_or_default().revision,
        };
        Ok(response.succeeded)
    }

    async fn list(&mut self) -> Result<(), Status> {
        let mut request = RangeRequest {
            key: "bench/".into(),
            range_end: "bench0".into(),
            limit: PAGE_KEYS,
            ..RangeRequest::default()
        };
        for _ in 0..PAGES {
            let page = self.kv.range(request.clone()).await?.into_inner();
            let last = page
                .kvs
                .last()
                .ok_or_else(|| Status::data_loss("a page is empty"))?;
            request.key = [&last.key[..], &[0]].concat().into();
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
        }
        Ok(())
    }
}

impl Caller for Controller {
    async fn call(&mut self) -> Result<(), Status> {
        let number = self.random.random_range(self.share.clone());
        let value_bytes = self.random.random_range(1_000..=20_000);
        let value = Keys {
            value_bytes,
            ..self.keys
        }
        .value(&mut self.random);
        while !self.update(number, value.clone()).await? {}
        if self.random.random_ratio(1, UPDATES_PER_LIST) {
            self.list().await?;
        }
        Ok(())
    }
}
