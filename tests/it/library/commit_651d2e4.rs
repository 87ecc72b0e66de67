//! Written against 651d2e4: reads the settings for scrubbing, runs a member, limits its client's messages, and asks who writes.

use anyhow::{Result, anyhow, bail};
use quorate::client::{Client, USER_AGENT};
use quorate::config::{self, Config, Start};
use quorate::env::Env;
use quorate::proto::etcdserverpb::PutRequest;
use quorate::proto::quorate::{DiffRequest, WritersRequest};
use quorate::server;
use std::path::Path;
use std::time::Duration;

pub async fn run(data_dir: &Path, endpoint: &str, peer_url: &str) -> Result<()> {
    assert_eq!(USER_AGENT, "quorate-client");
    let config = settings(data_dir, endpoint, peer_url)?;
    let (env, timeout) = (Env::real(), Duration::from_secs(60));
    let client = Client::new(&env.network, &[endpoint.to_owned()], timeout, timeout)
        .with_message_limits(1000, 1 << 20);
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let work = async {
        let put = |bytes| PutRequest {
            key: "k".into(),
            value: vec![7; bytes].into(),
            ..Default::default()
        };
        client.put(put(10)).await?;
        assert!(client.put(put(2000)).await.is_err());
        let diff = DiffRequest {
            key: "k".into(),
            from: 1,
            ..Default::default()
        };
        let diff = client.diff(diff).await?;
        assert!(diff.compares_leases && !diff.differences[0].same_value);
        let writers = client.writers(WritersRequest::default()).await?;
        assert!(writers.heaviest.iter().all(|it| it.listed_bytes == 0));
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
        "--scrub-interval=1h".to_owned(),
    ];
    let line = config::read(flags, []).map_err(|error| anyhow!(error.sentence))?;
    let Start::Serve(config) = line.start else {
        bail!("no settings");
    };
    assert_eq!(config.scrub_interval, Some(Duration::from_secs(3600)));
    assert_eq!(config.keep_own_data, Vec::<String>::new());
    Ok(*config)
}
