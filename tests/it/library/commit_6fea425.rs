//! Written against 6fea425: parses a size, runs a member, and passes a lock from one session to another.

use anyhow::{Result, anyhow, bail};
use quorate::client::{Client, Place, Session};
use quorate::config::{self, Config, Start};
use quorate::env::Env;
use quorate::server;
use std::path::Path;
use std::time::Duration;

pub async fn run(data_dir: &Path, endpoint: &str, peer_url: &str) -> Result<()> {
    assert_eq!(config::parse_size("2MiB"), Ok(2 << 20));
    let config = settings(data_dir, endpoint, peer_url)?;
    let (env, timeout) = (Env::real(), Duration::from_secs(60));
    let client = Client::new(&env.network, &[endpoint.to_owned()], timeout, timeout);
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let work = async {
        let first = Session::begin(&client, 600).await?;
        let second = Session::begin(&client, 600).await?;
        let mut holder = Place::join(&first, b"job", "one".into()).await?;
        let mut waiter = Place::join(&second, b"job", "two".into()).await?;
        holder.wait_turn().await?;
        holder.leave().await?;
        waiter.wait_turn().await?;
        assert!(waiter.key.starts_with(b"job/"));
        assert!(waiter.create_revision > holder.create_revision);
        assert!(waiter.held_since >= waiter.create_revision);
        second.end().await?;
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
    ];
    let line = config::read(flags, []).map_err(|error| anyhow!(error.sentence))?;
    let Start::Serve(config) = line.start else {
        bail!("no settings");
    };
    Ok(*config)
}
