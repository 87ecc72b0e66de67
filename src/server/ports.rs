//! A member's ports, and what protects them.

use crate::config::{Config, TlsSettings};
use crate::env::network::without_security;
use crate::env::{Env, Listener};
use crate::tls::{self, Callers, ClientTls, ClientTlsSettings, SecureListener, ServerTls};
use anyhow::Context;
use std::collections::BTreeSet;
use std::path::Path;

/// Of so many processors one may begin to agree with clients; one more thread finishes it.
const CORES_PER_HANDSHAKE: usize = 4;

/// All of a member's listeners.
pub(super) struct Ports {
    pub(super) clients: ClientPorts,
    pub(super) peers: Vec<Box<dyn Listener>>,
    /// For calls to other members.
    pub(super) peer_env: Env,
}

pub(super) struct ClientPorts {
    pub(super) grpc: Vec<Box<dyn Listener>>,
    pub(super) http: Vec<Box<dyn Listener>>,
    pub(super) metrics: Vec<Box<dyn Listener>>,
}

impl Ports {
    /// Binds them. Certificates that the flags ask for are made now, and those that they name are read.
    pub(super) async fn open(config: &Config, env: &Env) -> anyhow::Result<Self> {
        let for_clients = [
            &config.listen_client,
            &config.listen_client_http,
            &config.listen_metrics,
        ];
        let for_clients: Vec<_> = for_clients.into_iter().flatten().cloned().collect();
        let own = |side| config.data_dir.join("fixtures").join(side);
        let client = with_own_certificate(&config.client_tls, &own("client"), &for_clients, env)?;
        let peer = with_own_certificate(&config.peer_tls, &own("peer"), &config.listen_peer, env)?;
        let threads = 1 + env.threads.cores().div_ceil(CORES_PER_HANDSHAKE);
        let client_tls = protection(&for_clients, &client, Callers::Clients, threads, env)?;
        let peer_tls = protection(&config.listen_peer, &peer, Callers::Peers, 1, env)?;
        let (client_tls, peer_tls) = (client_tls.as_ref(), peer_tls.as_ref());
        Ok(Self {
            clients: ClientPorts {
                grpc: listen(env, &config.listen_client, client_tls, "client").await?,
                http: listen(env, &config.listen_client_http, client_tls, "HTTP client").await?,
                metrics: listen(env, &config.listen_metrics, client_tls, "scraper").await?,
            },
            peers: listen(env, &config.listen_peer, peer_tls, "peer").await?,
            peer_env: for_calls_to_peers(&peer, env)?,
        })
    }
}

/// What the ports of these addresses need, if one of them is to speak TLS.
fn protection(
    addresses: &[String],
    settings: &TlsSettings,
    callers: Callers,
    threads: usize,
    env: &Env,
) -> anyhow::Result<Option<ServerTls>> {
    if addresses
        .iter()
        .all(|address| without_security(address).is_none())
    {
        return Ok(None);
    }
    let worker = |_| {
        env.threads
            .worker("tls")
            .context("cannot start a TLS thread")
    };
    let workers = (0..threads).map(worker).collect::<Result<_, _>>()?;
    let tls = ServerTls::new(settings.clone(), callers, workers);
    tls.check()?;
    Ok(Some(tls))
}

/// Addresses may be there in both ways; then the port takes both.
async fn listen(
    env: &Env,
    addresses: &[String],
    tls: Option<&ServerTls>,
    whose: &str,
) -> anyhow::Result<Vec<Box<dyn Listener>>> {
    let place = |address: &String| without_security(address).unwrap_or(address).to_owned();
    let mut bound = BTreeSet::new();
    let mut listeners = Vec::with_capacity(addresses.len());
    for place in addresses.iter().map(place) {
        if !bound.insert(place.clone()) {
            continue;
        }
        let listener = env.network.listen(&place).await;
        let listener =
            listener.with_context(|| format!("cannot listen for {whose}s on {place}"))?;
        let is_secure = addresses
            .iter()
            .any(|address| without_security(address) == Some(&place));
        listeners.push(match tls.filter(|_| is_secure) {
            None => listener,
            Some(tls) => {
                let takes_plain = addresses.contains(&place);
                Box::new(SecureListener::new(listener, tls.clone(), takes_plain))
            }
        });
    }
    Ok(listeners)
}

/// The settings with a self-signed certificate in `dir`, if they ask for one.
fn with_own_certificate(
    settings: &TlsSettings,
    dir: &Path,
    addresses: &[String],
    env: &Env,
) -> anyhow::Result<TlsSettings> {
    let mut settings = settings.clone();
    if settings.makes_own {
        let files = tls::own_certificate(dir, addresses, settings.own_valid_years, env);
        let files =
            files.with_context(|| format!("cannot create a certificate in {}", dir.display()))?;
        settings.certificate = Some(files);
    }
    Ok(settings)
}

/// The same outside world, in which other members are called by TLS where their URLs ask for it.
fn for_calls_to_peers(settings: &TlsSettings, env: &Env) -> anyhow::Result<Env> {
    let settings = ClientTlsSettings::of_member(settings);
    let is_given = settings != ClientTlsSettings::default();
    let worker = env
        .threads
        .worker("tls-calls")
        .context("cannot start a TLS thread")?;
    let tls = ClientTls::new(settings, worker);
    if is_given {
        tls.check()?;
    }
    Ok(Env {
        network: tls.over(env.network.clone()),
        ..env.clone()
    })
}
