//! `quorate.adoption.v1.Adoption`: fills an empty cluster with another cluster's data.

use crate::api::calls::Call;
use crate::api::messages::{status, validate, written};
use crate::api::services::kv;
use quorate_etcd_files::auth::{AuthRows, Taken};
use quorate_proto::adoption::{FillRequest, FillResponse, Hash, Last, Row};
use quorate_store::auth::AuthStore;
use quorate_store::mvcc::feature_level;
use quorate_store::mvcc::hash::etcd_record::EtcdRecord;
use quorate_store::state_machine::command::Fill;
use quorate_store::state_machine::{Command, Outcome};
use tonic::Status;

pub(in crate::api) async fn fill(call: Call, request: FillRequest) -> Result<FillResponse, Status> {
    let rows = request.rows.into_iter().map(|row| {
        let read = EtcdRecord::read(&row.key, row.value.clone());
        read.map(|_| (row.key, row.value))
    });
    let mut rows: Vec<_> = rows.collect::<Result<_, _>>().map_err(malformed)?;
    let takes_leases = call.node().replica.head().level >= feature_level::IMPORTED_LEASES;
    for lease in request.leases.iter().filter(|_| takes_leases) {
        validate::lease_ttl(lease.ttl).map_err(status::invalid)?;
        if lease.id == 0 {
            return Err(malformed("an imported lease needs an ID"));
        }
        let ttl = lease.ttl.max(call.node().leases.ttl_min());
        rows.push(Fill::lease_row(lease.id, ttl));
    }
    let last = request.last.map(auth).transpose().map_err(malformed)?;
    let step = Fill {
        compacted: request.compacted,
        rows,
        last: last.map(Box::new),
    };
    let revision = match kv::propose(&call, Command::Fill(step)).await? {
        (revision, Outcome::Filled) => revision,
        (_, other) => return Err(written::wrong_outcome(&other)),
    };
    let hash = match request.with_hash {
        true => Some(hash(&call).await?),
        false => None,
    };
    Ok(FillResponse {
        revision,
        hash,
        takes_leases,
    })
}

async fn hash(call: &Call) -> Result<Hash, Status> {
    let (node, deadline) = (call.node(), call.next_deadline());
    let failed = |error| status::failed(error, deadline);
    node.reads.barrier(deadline.at).await.map_err(failed)?;
    let hash = node.hashes.hash_kv(0).await.map_err(failed)?;
    Ok(Hash {
        hash: hash.hash,
        revision: hash.revision,
        compacted: hash.compacted,
    })
}

fn malformed(what: &'static str) -> Status {
    Status::invalid_argument(format!("quorate: {what}"))
}

fn auth(last: Last) -> Result<AuthStore, &'static str> {
    let mut found = AuthRows::default();
    let mut take = |rows: Vec<Row>, take: fn(&mut AuthRows, &[u8], &[u8]) -> Taken| {
        let mut rows = rows.iter();
        rows.try_for_each(|row| take(&mut found, &row.key, &row.value))
    };
    take(last.auth, AuthRows::state)?;
    take(last.auth_users, AuthRows::user)?;
    take(last.auth_roles, AuthRows::role)?;
    Ok(found.finish().unwrap_or_default())
}
