//! Discovery by token: the initial members register with an existing etcd or Quorate cluster.
//!
//! An operator stores the cluster size there. Each member then registers and waits for the others, and the first ones
//! to register form the cluster. The keys are those of etcd's v3 discovery:
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size        3
//! /_etcd/registry/TOKEN/members/HEX         infra0=http://10.0.0.1:2380     HEX is a hash of the member's peer URLs
//! ```

use super::members::Members;
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use quorate_base::config::{Config, TokenDiscovery};
use quorate_base::env::Env;
use quorate_base::tls::{ClientTls, ClientTlsSettings};
use quorate_base::types::Revision;
use quorate_client::{Client, ClientError, Credentials, Watch, prefix_end, with_scheme};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use sha1::{Digest, Sha1};
use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;

/// The pause between attempts while the discovery service isn't responding.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn find(
    config: &Config,
    discovery: &TokenDiscovery,
    env: &Env,
) -> anyhow::Result<Members> {
    let registry = Registry {
        client: client(discovery, env)?,
        root: format!("/_etcd/registry/{}", discovery.token),
    };
    let size = registry.size().await?;
    let own = own_key(config);
    let (known, _) = registry.members().await?;
    ensure!(
        known.len() < size || known.iter().take(size).any(|member| member.key == own),
        "the cluster for this --discovery-token is full: {size} members have already registered"
    );
    registry.register(&own, config).await?;
    loop {
        let (mut members, revision) = registry.members().await?;
        if members.len() >= size {
            members.truncate(size);
            ensure!(
                members.iter().any(|member| member.key == own),
                "the cluster for this --discovery-token is full: {size} members registered first"
            );
            let names: BTreeSet<_> = members.iter().map(|member| &member.name).collect();
            ensure!(
                names.len() == size,
                "two members with this --discovery-token have the same name: give each its own \
                 --name"
            );
            return Ok(members
                .into_iter()
                .map(|member| (member.name, member.urls))
                .collect());
        }
        tracing::info!(
            size,
            found = members.len(),
            "waiting for other members to register"
        );
        registry.change_after(revision).await;
    }
}

/// A client for the discovery service.
fn client(discovery: &TokenDiscovery, env: &Env) -> anyhow::Result<Client> {
    let settings = ClientTlsSettings {
        trusted_ca_file: discovery.trusted_ca_file.clone(),
        certificate: discovery.certificate.clone(),
        skips_verification: discovery.skips_verification,
        ..ClientTlsSettings::default()
    };
    let tls = ClientTls::new(settings, env.threads.worker("tls")?);
    if discovery.is_secure {
        tls.check()
            .context("cannot load the certificates for --discovery-endpoints")?;
    }
    let endpoints = discovery.endpoints.iter();
    let endpoints: Vec<_> = endpoints
        .map(|endpoint| with_scheme(endpoint, discovery.is_secure))
        .collect();
    let client = Client::new(
        &tls.over(env.network.clone()),
        &endpoints,
        discovery.dial_timeout,
        discovery.request_timeout,
    )
    .with_randomness(env.randomness.clone());
    let user = discovery.user.as_ref();
    let credentials = user.and_then(|user| Credentials::password(&user.name, &user.password));
    Ok(match credentials {
        Some(credentials) => client.with_credentials(credentials),
        None => client,
    })
}

/// This member's key in the registry. It is a hash of the peer URLs, so it is unique and stable across restarts.
fn own_key(config: &Config) -> String {
    let mut hash = Sha1::new();
    for url in &config.advertise_peer_urls {
        hash.update(url);
        hash.update([0]);
    }
    let hash = hash.finalize();
    hash.iter()
        .take(8)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

struct Registration {
    key: String,
    name: String,
    urls: Vec<String>,
}

/// One token's keys in the discovery service.
struct Registry {
    client: Client,
    root: String,
}

impl Registry {
    fn members_prefix(&self) -> Bytes {
        format!("{}/members/", self.root).into()
    }

    async fn size(&self) -> anyhow::Result<usize> {
        let key = format!("{}/_config/size", self.root);
        let request = RangeRequest {
            key: key.clone().into(),
            ..RangeRequest::default()
        };
        let answer = with_retries(|| self.client.range(request.clone())).await?;
        let Some(size) = answer.kvs.first() else {
            bail!(
                "the cluster size is not set in the discovery service: put the number of members \
                 at {key}"
            );
        };
        let size = std::str::from_utf8(&size.value)
            .ok()
            .and_then(|text| text.trim().parse().ok());
        size.filter(|size| *size > 0)
            .with_context(|| format!("{key} does not contain a valid number of members"))
    }

    /// The members in order of registration, and the revision of the read.
    async fn members(&self) -> anyhow::Result<(Vec<Registration>, Revision)> {
        let prefix = self.members_prefix();
        let request = RangeRequest {
            key: prefix.clone(),
            range_end: prefix_end(&prefix),
            ..RangeRequest::default()
        };
        let answer = with_retries(|| self.client.range(request.clone())).await?;
        let revision = answer.header.map_or(0, |header| header.revision);
        let mut found = answer.kvs;
        found.sort_by_key(|pair| pair.create_revision);
        let members = found.iter().filter_map(|pair| {
            let key = pair.key.strip_prefix(&prefix[..]).unwrap_or_default();
            let registration = parse_registration(&String::from_utf8_lossy(key), &pair.value);
            if registration.is_none() {
                tracing::warn!(
                    key = quorate_base::escape::name(&pair.key),
                    "ignoring discovery entry that is not name=URL"
                );
            }
            registration
        });
        Ok((members.collect(), revision))
    }

    async fn register(&self, own: &str, config: &Config) -> anyhow::Result<()> {
        let urls = config.advertise_peer_urls.iter();
        let urls: Vec<_> = urls.map(|url| format!("{}={url}", config.name)).collect();
        let request = PutRequest {
            key: format!("{}/members/{own}", self.root).into(),
            value: urls.join(",").into(),
            ..PutRequest::default()
        };
        // Retrying is safe, because the put is idempotent.
        with_retries(|| self.client.put(request.clone())).await?;
        Ok(())
    }

    /// Returns when another member may have registered.
    async fn change_after(&self, revision: Revision) {
        let prefix = self.members_prefix();
        let request = WatchCreateRequest {
            range_end: prefix_end(&prefix),
            key: prefix,
            start_revision: revision + 1,
            ..WatchCreateRequest::default()
        };
        let mut watch = Watch::new(&self.client, request);
        while let Some(Ok(answer)) = watch.next().await {
            if !answer.events.is_empty() || answer.canceled {
                return;
            }
        }
        // The watch was lost. Pause before the caller reads the list again.
        tokio::time::sleep(PAUSE).await;
    }
}

/// Parses `name=URL,name=URL`, in which all names must be equal.
fn parse_registration(key: &str, value: &[u8]) -> Option<Registration> {
    let text = std::str::from_utf8(value).ok()?;
    let mut name = None;
    let mut urls = Vec::new();
    for part in text.split(',') {
        let (part_name, url) = part.trim().split_once('=')?;
        if name.get_or_insert(part_name) != &part_name {
            return None;
        }
        urls.push(url.to_owned());
    }
    let urls = quorate_base::config::check_peer_urls(&urls)?;
    Some(Registration {
        key: key.to_owned(),
        name: name.filter(|name| !name.is_empty())?.to_owned(),
        urls,
    })
}

/// Retries transient errors indefinitely, because the discovery service can be starting at the same time as the
/// members.
async fn with_retries<A, Asked>(ask: impl Fn() -> Asked) -> anyhow::Result<A>
where
    Asked: Future<Output = Result<A, ClientError>>,
{
    loop {
        match ask().await {
            Err(error) if error.is_passing() => {
                tracing::warn!(%error, "--discovery-endpoints are not responding; retrying");
                tokio::time::sleep(PAUSE).await;
            }
            answered => return answered.context("--discovery-endpoints rejected this member"),
        }
    }
}
