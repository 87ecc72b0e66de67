//! Detects which features a store supports, by trying the simplest use of each.
//!
//! Only `Unimplemented` means that a feature is missing. Any other wrong answer is a broken promise.

use super::Subject;
use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use lab_comparisons::requests::{
    Operation as _, compact, delete, get, grant, just, leased, put, range, value_is, watch, with,
};
use lab_comparisons::traps::listener::Listener;
use lab_judges::feature::Feature;
use lab_judges::judge::finding::{Finding, Verdict};
use lab_runs::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use lab_runs::member_client::MemberClient;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use std::time::Duration;

/// The timeout for probing one feature of an idle store.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A key that the first member leaves behind, to detect a store that keeps its data outside its data directory.
const MARK: &str = "/judge/mark";

/// Writes single keys in whichever way the store supports.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) client: MemberClient,
    is_guarded: bool,
}

impl Writer {
    pub(super) fn new(client: MemberClient, lacks: &[Feature]) -> Self {
        let is_guarded = lacks.contains(&Feature::Put) || lacks.contains(&Feature::Delete);
        Self { client, is_guarded }
    }

    /// Sets or deletes the key, and returns the revision.
    pub(super) async fn write(&mut self, key: &str, value: Option<&str>) -> Result<i64> {
        let key = key.to_owned();
        let set = value.map(|value| put(key.clone(), value.to_owned()));
        let kv = &mut self.client.kv;
        let header = match set {
            Some(set) if !self.is_guarded => kv.put(set).await?.into_inner().header,
            None if !self.is_guarded => kv.delete_range(delete(key, "")).await?.into_inner().header,
            _ => {
                let old = kv.range(get(key.clone())).await?.into_inner().kvs.pop();
                let unchanged = pb::Compare {
                    target: CompareTarget::Mod.into(),
                    key: key.clone().into(),
                    target_union: Some(TargetUnion::ModRevision(
                        old.map_or(0, |it| it.mod_revision),
                    )),
                    ..pb::Compare::default()
                };
                let txn = pb::TxnRequest {
                    compare: vec![unchanged],
                    success: vec![set.map_or_else(|| delete(key.clone(), "").op(), |it| it.op())],
                    failure: vec![get(key).op()],
                };
                let answer = kv.txn(txn).await?.into_inner();
                ensure!(
                    answer.succeeded,
                    "a comparison with a key's current mod revision failed"
                );
                answer.header
            }
        };
        Ok(header.context("the response has no header")?.revision)
    }

    async fn expect(&mut self, key: &'static str, value: Option<&str>) -> Result<()> {
        let found = self.client.get(key).await?.1.map(|pair| pair.value);
        let found = found.as_deref().map(String::from_utf8_lossy);
        ensure!(
            found.as_deref() == value,
            "a read returned {found:?} instead of {value:?}"
        );
        Ok(())
    }
}

/// The results of probing the store's features.
#[derive(Debug)]
pub struct Answers {
    pub findings: Vec<Finding>,
    /// The version from the store's status, or empty.
    pub version: String,
}

/// Starts one member on an empty directory, and waits until it answers a read.
async fn start(subject: &Subject, name: &str) -> Result<Cluster> {
    let mut cluster = Cluster::start(subject.store.spec(1, &subject.dir.join(name))?).await?;
    cluster.wait_serving(&[1], CLUSTER_TIMEOUT).await?;
    Ok(cluster)
}

/// Probes every feature, and fills in `subject.lacks`.
pub async fn ask(subject: &mut Subject, required: &[Feature]) -> Result<Answers> {
    let cluster = start(subject, "features").await?;
    let client = cluster.client(1, RESPONSE_TIMEOUT)?;
    let status = client.clone().status().await;
    let mut findings = Vec::new();
    for &feature in Feature::value_variants() {
        let mut writer = Writer::new(client.clone(), &subject.lacks);
        let asked = tokio::time::timeout(RESPONSE_TIMEOUT, Box::pin(probe(feature, &mut writer)));
        let answer = asked.await.context("no response within 10 s").flatten();
        let help = feature
            .to_possible_value()
            .and_then(|it| it.get_help().cloned());
        let judge = format!("feature-{}", feature.name());
        let mut finding = Finding::of_check(&judge, &help.unwrap_or_default().to_string(), answer);
        if finding.verdict != Verdict::Passed {
            subject.lacks.push(feature);
        }
        if finding.verdict == Verdict::NotApplicable && required.contains(&feature) {
            let missing = anyhow::anyhow!("it is required, but {}", finding.summary);
            finding = Finding::of_check(&judge, &finding.promise, Err(missing));
        }
        findings.push(finding);
    }
    let marked = Writer::new(client, &subject.lacks)
        .write(MARK, Some("x"))
        .await;
    drop(cluster);
    let second = start(subject, "second").await?;
    ensure!(
        marked.is_err()
            || second
                .client(1, RESPONSE_TIMEOUT)?
                .get(MARK)
                .await?
                .1
                .is_none(),
        "a new member has the keys of the one before; keep the store's data in {{data}}, or under a name with {{id}}"
    );
    let version = status.map(|status| status.version).unwrap_or_default();
    Ok(Answers { findings, version })
}

async fn probe(feature: Feature, writer: &mut Writer) -> Result<()> {
    match feature {
        Feature::Put => {
            writer.client.put("/judge/put", "x").await?;
            writer.expect("/judge/put", Some("x")).await
        }
        Feature::Delete => {
            writer.write("/judge/delete", Some("x")).await?;
            writer
                .client
                .kv
                .delete_range(delete("/judge/delete", ""))
                .await?;
            writer.expect("/judge/delete", None).await
        }
        Feature::GuardedWrites => {
            writer.is_guarded = true;
            for value in [Some("old"), Some("new"), None] {
                writer.write("/judge/guarded", value).await?;
                writer.expect("/judge/guarded", value).await?;
            }
            Ok(())
        }
        Feature::Transactions => transactions(writer).await,
        Feature::Ranges => ranges(writer).await,
        Feature::Versions | Feature::PreviousValues | Feature::History | Feature::Compaction => {
            past(feature, writer).await
        }
        Feature::Watch | Feature::Filters | Feature::Progress => watches(feature, writer).await,
        Feature::Leases => leases(writer).await,
        _ => service(feature, &mut writer.client).await,
    }
}

async fn transactions(writer: &mut Writer) -> Result<()> {
    writer.write("/judge/t1", Some("old")).await?;
    let mut both = just([put("/judge/t1", "new").op(), put("/judge/t2", "new").op()]);
    both.compare = vec![value_is("/judge/t1", CompareResult::Equal, "old")];
    writer.client.kv.txn(both).await?;
    writer.expect("/judge/t2", Some("new")).await
}

async fn ranges(writer: &mut Writer) -> Result<()> {
    for key in ["/judge/r/a", "/judge/r/b", "/judge/r/c", "/judge/s"] {
        writer.write(key, Some("x")).await?;
    }
    let page = with(range("/judge/r/", "/judge/r0"), |range| range.limit = 2);
    let page = writer.client.kv.range(page).await?.into_inner();
    let found = (page.kvs.len(), page.more, page.count);
    ensure!(
        found == (2, true, 3),
        "with 3 keys and a limit of 2, (pairs, more, count) is {found:?}"
    );
    Ok(())
}

async fn past(feature: Feature, writer: &mut Writer) -> Result<()> {
    let key = format!("/judge/{}", feature.name());
    let old = writer.write(&key, Some("old")).await?;
    let new = writer.write(&key, Some("new")).await?;
    let at = |revision| with(get(key.clone()), |range| range.revision = revision);
    let kv = &mut writer.client.kv;
    match feature {
        Feature::Versions => {
            let pair = kv
                .range(at(0))
                .await?
                .into_inner()
                .kvs
                .pop()
                .unwrap_or_default();
            let found = (pair.version, pair.create_revision, pair.mod_revision);
            let expected = (2, old, new);
            ensure!(
                found == expected,
                "(version, create revision, mod revision) is {found:?} instead of {expected:?}"
            );
        }
        Feature::PreviousValues => {
            let asking =
                |value: &'static str| with(put(key.clone(), value), |put| put.prev_kv = true);
            let previous = kv.put(asking("newer")).await?.into_inner().prev_kv;
            let previous = previous.map(|pair| pair.value);
            ensure!(
                previous == Some("new".into()),
                "a put's previous value is {previous:?}"
            );
            // Not every store supports these transactions, and that is probed separately. So an error ends this check
            // without failing it.
            let deleting = with(delete(key.clone(), ""), |it| it.prev_kv = true);
            for operation in [asking("newest").op(), deleting.op()] {
                let Ok(answer) = kv.txn(just([operation])).await else {
                    break;
                };
                let has_previous = match answer
                    .into_inner()
                    .responses
                    .pop()
                    .and_then(|it| it.response)
                {
                    Some(Response::ResponsePut(put)) => put.prev_kv.is_some(),
                    Some(Response::ResponseDeleteRange(delete)) => !delete.prev_kvs.is_empty(),
                    _ => false,
                };
                ensure!(
                    has_previous,
                    "a write in a transaction has no previous value"
                );
            }
        }
        Feature::History => {
            let pair = kv
                .range(at(old))
                .await?
                .into_inner()
                .kvs
                .pop()
                .unwrap_or_default();
            ensure!(
                pair.value == "old",
                "the value at the old revision is {:?}",
                pair.value
            );
        }
        _ => {
            kv.compact(compact(new)).await?;
            ensure!(
                kv.range(at(old)).await.is_err(),
                "a compacted revision can still be read"
            );
        }
    }
    Ok(())
}

async fn watches(feature: Feature, writer: &mut Writer) -> Result<()> {
    let start = writer.write("/judge/watch", Some("x")).await?;
    let deleted = writer.write("/judge/watch", None).await?;
    let mut create = watch("/judge/watch", "", start);
    let mut expected = (EventType::Put, start);
    if feature != Feature::Watch {
        expected = (EventType::Delete, deleted);
        match feature {
            Feature::Filters => {
                create.filters = vec![pb::watch_create_request::FilterType::Noput.into()];
            }
            _ => create.start_revision = deleted,
        }
    }
    let mut listener = Listener::open(&writer.client, create).await?;
    let first = listener.next_event().await?;
    ensure!(
        first == expected,
        "the first event is {first:?} instead of {expected:?}"
    );
    if feature == Feature::Progress {
        // A store may ignore the request while the watcher is catching up.
        listener.ask_progress().await?;
        while listener
            .next_within(Duration::from_millis(200))
            .await?
            .is_none()
        {
            listener.ask_progress().await?;
        }
    }
    Ok(())
}

async fn leases(writer: &mut Writer) -> Result<()> {
    let client = &mut writer.client;
    let id = client
        .lease
        .lease_grant(grant(7001, 600))
        .await?
        .into_inner()
        .id;
    let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let renewed = client
        .lease
        .lease_keep_alive(renewal)
        .await?
        .into_inner()
        .message()
        .await?;
    ensure!(
        renewed.is_some_and(|it| it.ttl > 0),
        "a new lease cannot be renewed"
    );
    client.kv.put(leased("/judge/leased", id)).await?;
    client
        .lease
        .lease_revoke(pb::LeaseRevokeRequest { id })
        .await?;
    writer.expect("/judge/leased", None).await
}

async fn service(feature: Feature, client: &mut MemberClient) -> Result<()> {
    match feature {
        Feature::LeaseList => drop(client.lease.lease_leases(pb::LeaseLeasesRequest {}).await?),
        Feature::Locks => {
            let lease = client
                .lease
                .lease_grant(grant(7002, 600))
                .await?
                .into_inner()
                .id;
            let name = "/judge/lock".into();
            let key = client
                .lock
                .lock(LockRequest { name, lease })
                .await?
                .into_inner()
                .key;
            client.lock.unlock(UnlockRequest { key }).await?;
        }
        Feature::Users => {
            let name = "judge".to_owned();
            client
                .auth
                .role_add(pb::AuthRoleAddRequest { name })
                .await?;
            let roles = client
                .auth
                .role_list(pb::AuthRoleListRequest {})
                .await?
                .into_inner()
                .roles;
            ensure!(
                roles.iter().any(|role| role == "judge"),
                "a new role is not listed"
            );
        }
        Feature::Members => {
            let list = client
                .cluster
                .member_list(pb::MemberListRequest::default())
                .await?;
            ensure!(!list.into_inner().members.is_empty(), "the list is empty");
        }
        Feature::Status => drop(client.status().await?),
        Feature::Hashes => drop(
            client
                .maintenance
                .hash_kv(pb::HashKvRequest::default())
                .await?,
        ),
        Feature::Defragmentation => drop(
            client
                .maintenance
                .defragment(pb::DefragmentRequest {})
                .await?,
        ),
        _ => ensure!(backup(client).await? > 0, "the snapshot is empty"),
    }
    Ok(())
}

/// Downloads a snapshot, and returns its size.
pub(super) async fn backup(client: &mut MemberClient) -> Result<usize> {
    let mut parts = client
        .maintenance
        .snapshot(pb::SnapshotRequest {})
        .await?
        .into_inner();
    let mut bytes = 0;
    while let Some(part) = parts.message().await? {
        bytes += part.blob.len();
    }
    Ok(bytes)
}
