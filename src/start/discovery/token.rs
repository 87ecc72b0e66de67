//! Founders by a token: they meet at an etcd (or a Quorate) that runs already.
//!
//! Somebody writes there how many they are to be; each then writes itself and waits for the others. The first
//! ones to come are the cluster. The keys are those of etcd's third discovery:
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size        3
//! /_etcd/registry/TOKEN/members/HEX         infra0=http://10.0.0.1:2380     of a member; HEX: its peer URLs
//! ```

use super::InitialCluster;
use crate::client::{Client, ClientError, Credentials, Watch, prefix_end, with_scheme};
use crate::config::{Config, TokenDiscovery};
use crate::env::Env;
use crate::proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use crate::tls::{ClientTls, ClientTlsSettings};
use crate::types::Revision;
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use sha1::{Digest, Sha1};
use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;

/// Between two tries while the meeting place does not answer.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn find(
    config: &Config,
    discovery: &TokenDiscovery,
    env: &Env,
) -> anyhow::Result<InitialCluster> {
    let place = Place {
        client: client(discovery, env)?,
        root: format!("/_etcd/registry/{}", discovery.token),
    };
    let size = place.size().await?;
    let own = own_key(config);
    let (known, _) = place.members().await?;
    ensure!(
        known.len() < size || known.iter().take(size).any(|member| member.key == own),
        "the cluster for this --discovery-token is full: {size} members have already registered"
    );
    place.register(&own, config).await?;
    loop {
        let (mut members, revision) = place.members().await?;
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
        place.change_after(revision).await;
    }
}

/// A client of the etcd where they meet.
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
    );
    let user = discovery.user.as_ref();
    let credentials = user.and_then(|user| Credentials::password(&user.name, &user.password));
    Ok(match credentials {
        Some(credentials) => client.with_credentials(credentials),
        None => client,
    })
}

/// The same at every start, and nobody else's.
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

struct Founder {
    key: String,
    name: String,
    urls: Vec<String>,
}

/// Where founders meet.
struct Place {
    client: Client,
    root: String,
}

impl Place {
    fn members_prefix(&self) -> Bytes {
        format!("{}/members/", self.root).into()
    }

    async fn size(&self) -> anyhow::Result<usize> {
        let key = format!("{}/_config/size", self.root);
        let request = RangeRequest {
            key: key.clone().into(),
            ..RangeRequest::default()
        };
        let answer = patiently(|| self.client.range(request.clone())).await?;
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

    /// In the order in which they came, and the revision at which that is so.
    async fn members(&self) -> anyhow::Result<(Vec<Founder>, Revision)> {
        let prefix = self.members_prefix();
        let request = RangeRequest {
            key: prefix.clone(),
            range_end: prefix_end(&prefix),
            ..RangeRequest::default()
        };
        let answer = patiently(|| self.client.range(request.clone())).await?;
        let revision = answer.header.map_or(0, |header| header.revision);
        let mut found = answer.kvs;
        found.sort_by_key(|pair| pair.create_revision);
        let members = found.iter().filter_map(|pair| {
            let key = pair.key.strip_prefix(&prefix[..]).unwrap_or_default();
            let founder = read_founder(&String::from_utf8_lossy(key), &pair.value);
            if founder.is_none() {
                tracing::warn!(key = %pair.key.escape_ascii(), "ignoring discovery entry that is not name=URL");
            }
            founder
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
        // The same again is harmless.
        patiently(|| self.client.put(request.clone())).await?;
        Ok(())
    }

    /// Returns when somebody may have come.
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
        // The watch was lost: look again, but not at once.
        tokio::time::sleep(PAUSE).await;
    }
}

/// `name=URL,name=URL` with one name.
fn read_founder(key: &str, value: &[u8]) -> Option<Founder> {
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
    let urls = crate::config::check_peer_urls(&urls)?;
    Some(Founder {
        key: key.to_owned(),
        name: name.filter(|name| !name.is_empty())?.to_owned(),
        urls,
    })
}

/// Asks until there is an answer: founders are started together with what they meet at.
async fn patiently<A, Asked>(ask: impl Fn() -> Asked) -> anyhow::Result<A>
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
