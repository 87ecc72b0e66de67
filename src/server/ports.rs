//! A member's ports and their TLS settings.

use anyhow::Context;
use quorate_base::config::{Config, TlsSettings};
use quorate_base::env::network::{BoxFuture, Handshake, without_security};
use quorate_base::env::{Env, Listener, Stream};
use quorate_base::layout::Layout;
use quorate_base::tls::{
    Callers, ClientTls, ClientTlsSettings, LiveTrust, OwnCertificate, RevocationRecord,
    SecureListener, ServerTls,
};
use quorate_diagnosis::Certificates;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::Mutex;

/// Client TLS handshakes are started on one thread per this many cores, and finished on one additional thread.
const CORES_PER_HANDSHAKE: usize = 4;

/// What a member's ports need for as long as its process runs.
pub(super) struct Ports {
    peer_tls: Option<ServerTls>,
    /// The environment for calls to other members.
    pub(super) peer_env: Env,
    pub(super) certificates: Certificates,
}

/// The ports for clients. They stay open when the member starts again, so that its probes keep getting answers.
#[derive(Clone)]
pub(super) struct ClientPorts {
    pub(super) grpc: SharedPorts,
    pub(super) http: SharedPorts,
    pub(super) metrics: SharedPorts,
}

impl ClientPorts {
    /// The limit for all these ports together, because they share the process's file descriptors.
    pub(super) fn connections_max(&self) -> usize {
        let all = [&self.grpc, &self.http, &self.metrics]
            .into_iter()
            .flat_map(|it| &it.0);
        all.map(|it| it.connections_max).min().unwrap_or(usize::MAX)
    }
}

/// Ports that outlast one attempt to start, so that the member can make another.
#[derive(Clone)]
pub(super) struct SharedPorts(Vec<SharedListener>);

#[derive(Clone)]
struct SharedListener {
    listener: Arc<Mutex<Box<dyn Listener>>>,
    local_address: String,
    connections_max: usize,
    handshake: Option<Handshake>,
}

impl SharedPorts {
    fn new(listeners: Vec<Box<dyn Listener>>) -> Self {
        let share = |listener: Box<dyn Listener>| SharedListener {
            local_address: listener.local_address(),
            connections_max: listener.connections_max(),
            handshake: listener.handshake(),
            listener: Arc::new(Mutex::new(listener)),
        };
        Self(listeners.into_iter().map(share).collect())
    }

    /// A port closes once this struct and all listeners from it have been dropped.
    pub(super) fn listeners(&self) -> Vec<Box<dyn Listener>> {
        let boxed = |shared: &SharedListener| -> Box<dyn Listener> { Box::new(shared.clone()) };
        self.0.iter().map(boxed).collect()
    }
}

impl Listener for SharedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            let mut listener = self.listener.lock().await;
            listener.accept().await
        })
    }

    fn handshake(&self) -> Option<Handshake> {
        self.handshake.clone()
    }

    fn local_address(&self) -> String {
        self.local_address.clone()
    }

    fn connections_max(&self) -> usize {
        self.connections_max
    }
}

impl Ports {
    /// Binds the client ports. Also generates self-signed certificates if the flags ask for them, and loads the configured
    /// ones.
    pub(super) async fn open(config: &Config, env: &Env) -> anyhow::Result<(Self, ClientPorts)> {
        let for_clients = [
            &config.listen_client,
            &config.listen_client_http,
            &config.listen_metrics,
        ];
        let for_clients: Vec<_> = for_clients.into_iter().flatten().cloned().collect();
        let own = |side| config.data_dir.join(Layout::Fixtures).join(side);
        let (client, for_client) =
            with_own_certificate(&config.client_tls, &own("client"), &for_clients, env)?;
        let (peer, for_peer) =
            with_own_certificate(&config.peer_tls, &own("peer"), &config.listen_peer, env)?;
        let threads = 1 + env.threads.cores().div_ceil(CORES_PER_HANDSHAKE);
        let client_trust = trust(&client, config, Layout::RevokedClients, env);
        let peer_trust = trust(&peer, config, Layout::RevokedPeers, env);
        let client_tls = server_tls(
            &for_clients,
            (&client, &client_trust),
            Callers::Clients,
            threads,
            env,
        )?;
        let peer_tls = server_tls(
            &config.listen_peer,
            (&peer, &peer_trust),
            Callers::Peers,
            1,
            env,
        )?;
        let (client_tls, peer_tls) = (client_tls.as_ref(), peer_tls.as_ref());
        let peer_calls = for_calls_to_peers(&peer, peer_trust, env)?;
        // Members don't verify the certificates that they generate for each other.
        let checked_peer_tls = peer_tls.filter(|_| !peer.makes_own);
        let clients = ClientPorts {
            grpc: listen(config, env, &config.listen_client, client_tls, "client").await?,
            http: listen(
                config,
                env,
                &config.listen_client_http,
                client_tls,
                "HTTP client",
            )
            .await?,
            metrics: listen(config, env, &config.listen_metrics, client_tls, "scraper").await?,
        };
        let ports = Self {
            peer_tls: peer_tls.cloned(),
            peer_env: Env {
                network: peer_calls.over(env.network.clone()),
                ..env.clone()
            },
            certificates: Certificates {
                own: for_client.into_iter().chain(for_peer).collect(),
                for_clients: client_tls.cloned(),
                for_peers: checked_peer_tls.map(|port| (port.clone(), peer_calls)),
            },
        };
        Ok((ports, clients))
    }

    pub(super) async fn open_for_peers(
        &self,
        config: &Config,
        env: &Env,
    ) -> anyhow::Result<SharedPorts> {
        listen(
            config,
            env,
            &config.listen_peer,
            self.peer_tls.as_ref(),
            "peer",
        )
        .await
    }
}

/// Whom a port trusts. `record` names the file with the revocations that it has seen in earlier runs.
fn trust(settings: &TlsSettings, config: &Config, record: Layout, env: &Env) -> LiveTrust {
    let path = record.under(&config.data_dir);
    let record = settings
        .checks_callers()
        .then(|| RevocationRecord::open(path, env.disk.clone()));
    LiveTrust::of_port(settings, record.unwrap_or_default())
}

/// The TLS server for these addresses, or `None` if none of them uses TLS.
fn server_tls(
    addresses: &[String],
    (settings, trust): (&TlsSettings, &LiveTrust),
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
    let tls = ServerTls::trusting(trust.clone(), settings.clone(), callers, workers);
    tls.check()?;
    Ok(Some(tls))
}

/// Binds the addresses. An address that is listed both with and without TLS accepts both.
async fn listen(
    config: &Config,
    env: &Env,
    addresses: &[String],
    tls: Option<&ServerTls>,
    whose: &str,
) -> anyhow::Result<SharedPorts> {
    let place = |address: &String| without_security(address).unwrap_or(address).to_owned();
    let mut bound = BTreeSet::new();
    let mut listeners = Vec::with_capacity(addresses.len());
    for place in addresses.iter().map(place) {
        if !bound.insert(place.clone()) {
            continue;
        }
        let listener = env.network.listen(&place).await;
        let listener = listener.map_err(|error| match overlapping(config, addresses, &place) {
            Some(other) if error.kind() == io::ErrorKind::AddrInUse => anyhow::anyhow!(
                "{error}; it overlaps with {other}, where this member listens too, so remove one of them, or change its port"
            ),
            _ => error.into(),
        });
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
    Ok(SharedPorts::new(listeners))
}

/// Finds another of the member's listen addresses that conflicts with `place`, which is one of `addresses`.
fn overlapping<'c>(config: &'c Config, addresses: &[String], place: &str) -> Option<&'c str> {
    let socket = |place: &str| {
        place
            .replace("localhost:", "127.0.0.1:")
            .parse::<SocketAddr>()
            .ok()
    };
    let wanted = socket(place)?;
    let lists = [
        &config.listen_client,
        &config.listen_client_http,
        &config.listen_metrics,
        &config.listen_peer,
    ];
    let mut others = lists.into_iter().flat_map(|list| {
        let places = list.iter().map(|it| without_security(it).unwrap_or(it));
        places.filter(move |it| *it != place || !std::ptr::eq(&list[..], addresses))
    });
    others.find(|other| {
        socket(other).is_some_and(|it| {
            it.port() == wanted.port()
                && (it.ip() == wanted.ip()
                    || it.ip().is_unspecified()
                    || wanted.ip().is_unspecified())
        })
    })
}

/// Returns the TLS settings, with a self-signed certificate from `dir` added if the settings request one.
fn with_own_certificate(
    settings: &TlsSettings,
    dir: &Path,
    addresses: &[String],
    env: &Env,
) -> anyhow::Result<(TlsSettings, Option<OwnCertificate>)> {
    let (mut settings, mut own) = (settings.clone(), None);
    if settings.makes_own {
        let made = OwnCertificate::open(dir, addresses, settings.own_valid_years, env);
        let made =
            made.with_context(|| format!("cannot create a certificate in {}", dir.display()))?;
        settings.certificate = Some(made.files.clone());
        own = Some(made);
    }
    Ok((settings, own))
}

/// The TLS client for peers whose URLs require it.
fn for_calls_to_peers(
    settings: &TlsSettings,
    trust: LiveTrust,
    env: &Env,
) -> anyhow::Result<ClientTls> {
    let settings = ClientTlsSettings::of_member(settings);
    let is_given = settings != ClientTlsSettings::default();
    let worker = env
        .threads
        .worker("tls-calls")
        .context("cannot start a TLS thread")?;
    let tls = ClientTls::trusting(trust, settings, worker);
    if is_given {
        tls.check()?;
    }
    Ok(tls)
}
