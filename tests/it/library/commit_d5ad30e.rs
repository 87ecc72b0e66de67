//! Written against d5ad30e: parses a member's flags, runs it, and uses keys, watches, leases and a lock.

use anyhow::{Context, Result, anyhow, bail};
use quorate::client::{Client, ClientError, KeepAlive, Place, Session, Watch, by_age, prefix_end};
use quorate::config::{self, AutoCompaction, ClusterState, Config, ConfigError, Start};
use quorate::env::Env;
use quorate::proto::etcdserverpb::{self as pb, range_request, request_op};
use quorate::types::{HexId, KeyRange, LeaseId, NodeId, RangeEnd, RangeQuery, Revision};
use quorate::{program, server};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

// These take over the process, so only their signatures are checked.
const _: fn() -> ExitCode = program::run;
const _: fn(&str, u8) -> ExitCode = program::fail;
const _: fn(Config, Env) -> Result<()> = server::run;

pub async fn run(data_dir: &Path, endpoint: &str, peer_url: &str) -> Result<()> {
    let config = settings(data_dir, endpoint, peer_url)?;
    let env = Env::real();
    let timeout = Duration::from_secs(60);
    let client = Client::new(&env.network, &[endpoint.to_owned()], timeout, timeout);
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let work = async {
        cluster(&client).await?;
        keys(&client).await?;
        leases(&client).await?;
        anyhow::Ok(stop.send(true)?)
    };
    tokio::try_join!(
        Box::pin(server::serve(config, env, stopping)),
        Box::pin(work)
    )?;
    Ok(())
}

fn settings(data_dir: &Path, endpoint: &str, peer_url: &str) -> Result<Config> {
    let flags = [
        format!("--data-dir={}", data_dir.display()),
        format!("--listen-client-urls=http://{endpoint}"),
        format!("--advertise-client-urls=http://{endpoint}"),
        format!("--listen-peer-urls={peer_url}"),
        format!("--initial-advertise-peer-urls={peer_url}"),
        format!("--initial-cluster=embedded={peer_url}"),
    ];
    let variables = [("ETCD_NAME".to_owned(), "embedded".to_owned())];
    let explain = |error: ConfigError| anyhow!("{} ({})", error.sentence, error.exit_code);
    let line = config::read(flags, variables).map_err(explain)?;
    let Start::Serve(mut config) = line.start else {
        bail!("no settings: {:?}", line.warnings);
    };
    assert_eq!(config.initial_cluster_state, ClusterState::New);
    assert!(config.max_request_bytes <= config::REQUEST_BYTES_MAX);
    assert!(config.request_timeout() > config.election_timeout);
    assert!(config::check_peer_urls(&config.advertise_peer_urls).is_some());
    config.auto_compaction = AutoCompaction::Revisions(1000);
    config.quota_bytes = Some(1 << 30);
    config.snapshot_count = 5000;
    Ok(*config)
}

async fn cluster(client: &Client) -> Result<()> {
    let read = pb::RangeRequest {
        key: "app/a".into(),
        ..Default::default()
    };
    assert_eq!(client.range(read).await?.count, 0);
    let members = client.member_list(Default::default()).await?.members;
    assert_eq!(members[0].name, "embedded");
    let status = client.status(pb::StatusRequest::default()).await?;
    let leader: NodeId = status.leader;
    assert_eq!(HexId(leader).to_string(), format!("{:x}", members[0].id));
    assert_eq!(status.version, config::ETCD_VERSION);
    let alarms = client.alarm(pb::AlarmRequest::default()).await?.alarms;
    assert!(alarms.is_empty());
    let mut backup = client.snapshot().await?;
    let mut bytes = 0;
    while let Some(part) = backup.message().await? {
        bytes += part.blob.len();
    }
    assert!(bytes > 0);
    Ok(())
}

async fn keys(client: &Client) -> Result<()> {
    let put = pb::PutRequest {
        key: "app/a".into(),
        value: "1".into(),
        ..Default::default()
    };
    let header = client.put(put.clone()).await?.header;
    let revision: Revision = header.context("no header")?.revision;
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp {
            request: Some(request_op::Request::RequestPut(put)),
            ..Default::default()
        }],
        ..Default::default()
    };
    assert!(client.txn(txn).await?.succeeded);

    let range = KeyRange::from_wire("app/".into(), prefix_end(b"app/"));
    assert_eq!(range.end, RangeEnd::Before("app0".into()));
    let mut read = by_age(&range.start, range_request::SortOrder::Ascend);
    let found = client.range(read.clone()).await?.kvs;
    assert!(RangeQuery::latest(range).range.contains(&found[0].key));

    let request = pb::WatchCreateRequest {
        key: "app/a".into(),
        start_revision: revision,
        ..Default::default()
    };
    let mut watch = Watch::new(client, request);
    while watch.next().await.context("no events")??.events.is_empty() {}

    let delete = pb::DeleteRangeRequest {
        key: "app/a".into(),
        ..Default::default()
    };
    assert_eq!(client.delete_range(delete).await?.deleted, 1);
    let compaction = pb::CompactionRequest {
        revision: revision + 1,
        ..Default::default()
    };
    client.compact(compaction).await?;
    read.revision = revision;
    let error = client.range(read).await.err().context("not compacted")?;
    assert!(!error.is_passing());
    assert!(matches!(error, ClientError::Status(status) if status.message().contains("compacted")));
    Ok(())
}

async fn leases(client: &Client) -> Result<()> {
    let grant = pb::LeaseGrantRequest {
        ttl: 600,
        ..Default::default()
    };
    let id: LeaseId = client.lease_grant(grant).await?.id;
    assert_eq!(client.lease_keep_alive_once(id).await?.ttl, 600);
    assert!(KeepAlive::new(client, id).next().await.is_some());
    assert_eq!(client.lease_leases().await?.leases.len(), 1);
    let revoke = pb::LeaseRevokeRequest {
        id,
        ..Default::default()
    };
    client.lease_revoke(revoke).await?;

    let session = Session::begin(client, 600).await?;
    let mut place = Place::join(&session, b"lock", "owner".into()).await?;
    place.wait_turn().await?;
    assert!(place.key.starts_with(b"lock") && place.held_since >= place.create_revision);
    place.leave().await?;
    Ok(session.end().await?)
}
