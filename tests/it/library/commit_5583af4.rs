//! Written against 5583af4: reads the settings for memory and an encrypted archive, runs a member, and diagnoses it.

use anyhow::{Result, anyhow, bail};
use quorate::client::Client;
use quorate::config::{self, Archive, Config, MemoryLimit, Start};
use quorate::env::Env;
use quorate::proto::etcdserverpb::PutRequest;
use quorate::proto::quorate::{DiagnoseRequest, DiffRequest};
use quorate::server;
use std::path::Path;
use std::time::Duration;

pub async fn run(data_dir: &Path, endpoint: &str, peer_url: &str) -> Result<()> {
    let config = settings(data_dir, endpoint, peer_url)?;
    let (env, timeout) = (Env::real(), Duration::from_secs(60));
    let client = Client::new(&env.network, &[endpoint.to_owned()], timeout, timeout);
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let work = async {
        let diff = DiffRequest {
            key: "k".into(),
            from: 1,
            ..Default::default()
        };
        assert!(client.diff(diff.clone()).await?.differences.is_empty());
        client
            .put(PutRequest {
                key: "k".into(),
                ..Default::default()
            })
            .await?;
        assert!(!client.diff(diff).await?.differences[0].lease_ended);
        let diagnosis = client.diagnose(DiagnoseRequest::default()).await?;
        assert!(diagnosis.json.contains("\"findings\""));
        anyhow::Ok(stop.send(true)?)
    };
    let member = Box::pin(server::serve(config, env, stopping));
    tokio::try_join!(member, Box::pin(work)).map(drop)
}

fn settings(data_dir: &Path, endpoint: &str, peer_url: &str) -> Result<Config> {
    let flags = [
        format!("--data-dir={}", data_dir.display()),
        format!("--listen-client-urls=http://{endpoint}"),
        format!("--advertise-client-urls=http://{endpoint}"),
        format!("--listen-peer-urls={peer_url}"),
        format!("--initial-advertise-peer-urls={peer_url}"),
        "--archive=file:///backups".to_owned(),
        "--archive-key-file=/etc/archive.key".to_owned(),
        "--archive-auto-restore".to_owned(),
        "--memory-limit-bytes=1073741824".to_owned(),
    ];
    let line = config::read(flags, []).map_err(|error| anyhow!(error.sentence))?;
    let Start::Serve(config) = line.start else {
        bail!("no settings");
    };
    assert!(config.archive_auto_restore);
    assert_eq!(config.archive_key_file, Some("/etc/archive.key".into()));
    assert_eq!(config.memory_limit, MemoryLimit::Bytes(1 << 30));
    Ok(Config {
        archive: Archive::default(),
        archive_key_file: None,
        archive_auto_restore: false,
        memory_limit: MemoryLimit::Cgroup,
        ..*config
    })
}
