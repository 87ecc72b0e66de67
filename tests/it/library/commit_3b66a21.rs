//! Written against 3b66a21: builds a member's settings from `Default`, runs it, reads its history and adds users.

use anyhow::{Context, Result, anyhow};
use quorate::client::{self, Client, Credentials};
use quorate::config::{
    Allowed, AuthToken, CertificateFiles, Config, LogFormat, LogOutput, TlsProtocol, TlsSettings,
    TlsVersions, UiMode,
};
use quorate::env::Env;
use quorate::proto::etcdserverpb as pb;
use quorate::proto::quorate::{ChangesRequest, PastRequest};
use quorate::server;
use quorate::types::{KeyRange, prefix_end};
use std::path::Path;
use std::time::Duration;

pub async fn run(data_dir: &Path, endpoint: &str, peer_url: &str) -> Result<()> {
    let config = settings(data_dir, endpoint, peer_url)?;
    let env = Env::real();
    let (network, timeout) = (env.network.clone(), Duration::from_secs(60));
    let endpoints = [client::with_scheme(endpoint, false)];
    let connect = || Client::new(&network, &endpoints, timeout, timeout);
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let work = async {
        history(&connect()).await?;
        let root = Credentials::password("root", "secret").context("no credentials")?;
        users(&connect(), &connect().with_credentials(root)).await?;
        anyhow::Ok(stop.send(true)?)
    };
    tokio::try_join!(
        Box::pin(server::serve(config, env, stopping)),
        Box::pin(work)
    )?;
    Ok(())
}

fn settings(data_dir: &Path, endpoint: &str, peer_url: &str) -> Result<Config> {
    let client_tls = TlsSettings {
        certificate: CertificateFiles::of_flags(None, None).map_err(|text| anyhow!(text))?,
        allowed: Allowed::Everybody,
        protocol: TlsProtocol {
            versions: TlsVersions::Only13,
            ..Default::default()
        },
        ..Default::default()
    };
    assert!(!client_tls.has_certificate());
    Ok(Config {
        name: "embedded".to_owned(),
        data_dir: data_dir.to_owned(),
        listen_client: vec![endpoint.to_owned()],
        listen_peer: vec![client::address(peer_url).map_err(|text| anyhow!(text))?],
        advertise_client_urls: vec![format!("http://{endpoint}")],
        advertise_peer_urls: vec![peer_url.to_owned()],
        initial_cluster: vec![("embedded".to_owned(), vec![peer_url.to_owned()])],
        client_tls,
        undo_retention: Some(Duration::from_secs(3600)),
        max_concurrent_streams: Some(100),
        auth_token: AuthToken::Simple,
        bcrypt_cost: 4,
        ui: UiMode::Off,
        log_format: LogFormat::Json,
        log_outputs: vec![LogOutput::Stderr],
        ..Config::default()
    })
}

async fn history(client: &Client) -> Result<()> {
    let range = KeyRange::prefix("app/".into());
    assert_eq!(range.wire_end(), prefix_end(b"app/"));
    let read = pb::RangeRequest {
        key: range.start.clone(),
        range_end: range.wire_end(),
        ..Default::default()
    };
    assert_eq!(client.range(read.clone()).await?.count, 0);
    for value in ["old", "new"] {
        let put = pb::PutRequest {
            key: "app/a".into(),
            value: value.into(),
            ..Default::default()
        };
        client.put(put).await?;
    }
    assert_eq!(client.range_stream(read).await?.kvs[0].value, "new");
    let request = ChangesRequest {
        key: "app/a".into(),
        limit: 10,
        ..Default::default()
    };
    let changes = client.changes(request).await?.changes;
    let request = PastRequest {
        key: "app/a".into(),
        revision: changes[1].revision,
        ..Default::default()
    };
    assert_eq!(client.past(request).await?.pairs[0].value, "old");
    assert!(client.times().await?.unix_ms > 0);
    Ok(())
}

async fn users(anonymous: &Client, root: &Client) -> Result<()> {
    let user = pb::AuthUserAddRequest {
        name: "root".to_owned(),
        password: "secret".to_owned(),
        ..Default::default()
    };
    anonymous.user_add(user).await?;
    let grant = pb::AuthUserGrantRoleRequest {
        user: "root".to_owned(),
        role: "root".to_owned(),
        ..Default::default()
    };
    anonymous.user_grant_role(grant).await?;
    anonymous.auth_enable(Default::default()).await?;
    let refused = anonymous.user_list(Default::default()).await;
    assert!(refused.is_err_and(|error| error.endpoint().is_some()));
    root.authenticate().await?;
    assert!(root.auth_status(Default::default()).await?.enabled);
    assert_eq!(root.user_list(Default::default()).await?.users, ["root"]);
    Ok(())
}
