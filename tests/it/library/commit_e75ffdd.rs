//! Written against e75ffdd: reads the archive's settings, runs a member, and inspects a mass deletion.

use anyhow::{Result, anyhow, bail};
use quorate::client::{Client, prefix_end};
use quorate::config::{self, Archive, BucketKind, BucketUrl, Config, Start};
use quorate::env::Env;
use quorate::proto::etcdserverpb::{self as pb, kv_client::KvClient};
use quorate::proto::quorate::{ChangesRequest, DeletionsRequest, DiffRequest};
use quorate::server;
use std::path::Path;
use std::time::Duration;

pub async fn run(data_dir: &Path, endpoint: &str, peer_url: &str) -> Result<()> {
    let config = settings(data_dir, endpoint, peer_url)?;
    let env = Env::real();
    let timeout = Duration::from_secs(60);
    let client = Client::new(&env.network, &[endpoint.to_owned()], timeout, timeout);
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let work = async {
        client.range(read("app/a")).await?;
        deletion(&client).await?;
        // The generated clients work without Quorate's own.
        let mut generated = KvClient::connect(format!("http://{endpoint}")).await?;
        assert_eq!(generated.range(read("app/a")).await?.into_inner().count, 0);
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
        "--archive=s3://backups/prod".to_owned(),
        "--archive-interval=5s".to_owned(),
    ];
    let line = config::read(flags, []).map_err(|error| anyhow!(error.sentence))?;
    let Start::Serve(config) = line.start else {
        bail!("no settings");
    };
    let Archive::To(archive) = &config.archive else {
        bail!("no archive");
    };
    assert_eq!(archive.interval, Duration::from_secs(5));
    assert!(archive.keep.is_some() && !archive.uses_machine_role);
    let url = &archive.url;
    assert_eq!((url.kind, url.bucket.as_str()), (BucketKind::S3, "backups"));
    assert_eq!(
        url.to_string().parse::<BucketUrl>().ok().as_ref(),
        Some(url)
    );
    Ok(Config {
        archive: Archive::default(),
        ..*config
    })
}

fn read(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    }
}

async fn deletion(client: &Client) -> Result<()> {
    for key in ["app/a", "app/b"] {
        let put = pb::PutRequest {
            key: key.into(),
            value: "value".into(),
            ..Default::default()
        };
        client.put(put).await?;
    }
    let delete = pb::DeleteRangeRequest {
        key: "app/".into(),
        range_end: prefix_end(b"app/"),
        ..Default::default()
    };
    client.delete_range(delete.clone()).await?;

    let request = DeletionsRequest {
        key: delete.key.clone(),
        range_end: delete.range_end.clone(),
        keys_min: 2,
        ..Default::default()
    };
    let found = client.deletions(request).await?.deletions;
    assert_eq!(found[0].keys, 2);
    let request = DiffRequest {
        key: delete.key,
        range_end: delete.range_end,
        from: found[0].revision - 1,
        ..Default::default()
    };
    let differences = client.diff(request).await?.differences;
    assert!(differences[1].then.is_some() && differences[1].now.is_none());
    let request = ChangesRequest {
        key: "app/a".into(),
        keys_only: true,
        ..Default::default()
    };
    let changes = client.changes(request).await?.changes;
    assert!(changes[0].deleted && changes[1].value_bytes == 5);
    Ok(())
}
