//! Where a member listens, which URLs it advertises, and where its peers are.

use super::error::ConfigError;
use super::given::Given;
use super::joining::is_joining;
use super::tls::Listening;
use super::urls::{self, CheckedUrl};
use crate::tls::TlsSettings;
use std::collections::BTreeMap;

const CLIENT_URL: &str = "http://localhost:2379";
pub const PEER_URL: &str = "http://localhost:2380";

/// The fields of [`Config`](super::Config) that have to be checked together.
pub(super) struct Addresses {
    pub(super) listen_client: Vec<String>,
    pub(super) listen_client_http: Vec<String>,
    pub(super) listen_peer: Vec<String>,
    pub(super) listen_metrics: Vec<String>,
    pub(super) advertise_client: Vec<String>,
    pub(super) advertise_peer: Vec<String>,
    pub(super) initial_cluster: Vec<(String, Vec<String>)>,
}

impl Addresses {
    pub(super) fn read(
        given: &mut Given,
        name: &str,
        is_restart: bool,
        client_tls: &TlsSettings,
        peer_tls: &TlsSettings,
    ) -> Result<Self, ConfigError> {
        let is_given = |flag: &str| !given.text_or(flag, "").is_empty();
        // As in etcd, a config file can set the listen URLs and leave the advertised client URLs at their default.
        if is_given("listen-client-urls")
            && !is_given("advertise-client-urls")
            && !given.is_from_file
        {
            return Err(ConfigError::new(
                "--advertise-client-urls is required when --listen-client-urls is set explicitly",
            ));
        }
        let url_list = |flag, default| urls::list(flag, given.text_or(flag, default));
        let listen = |flag, default| urls::listen_list(flag, given.text_or(flag, default));
        let listen_client = listen("listen-client-urls", CLIENT_URL)?;
        let listen_peer = listen("listen-peer-urls", PEER_URL)?;
        let listen_more = |flag| match is_given(flag) {
            true => listen(flag, ""),
            false => Ok(Vec::new()),
        };
        let listen_client_http = listen_more("listen-client-http-urls")?;
        let listen_metrics = listen_more("listen-metrics-urls")?;
        let advertise_client = url_list("advertise-client-urls", CLIENT_URL)?;
        let mut advertise_peer = url_list("initial-advertise-peer-urls", PEER_URL)?;
        let mut initial_cluster = vec![(name.to_owned(), advertise_peer.clone())];
        let joins = is_restart
            || given
                .text_or("initial-cluster-state", "")
                .trim()
                .eq_ignore_ascii_case("existing");
        let mut outdated = None;
        if is_given("initial-cluster") && !is_joining(given) {
            let listed =
                parse_cluster(given.text_or("initial-cluster", ""), joins).and_then(|cluster| {
                    initial_cluster = cluster;
                    check_cluster(&initial_cluster, name, &advertise_peer)
                });
            match listed {
                // Spell this member's peer URLs as the initial cluster does.
                Ok(listed) => advertise_peer = listed,
                Err(error) if is_restart => outdated = Some(error),
                Err(error) => return Err(error),
            }
        }
        given.notes.extend(outdated.map(|error| {
            format!("--initial-cluster doesn't match this member; continuing because it already has data: {error}")
        }));
        let listening = Listening {
            client: &listen_client,
            client_http: &listen_client_http,
            metrics: &listen_metrics,
            peer: &listen_peer,
            advertised: &advertise_client,
        };
        listening.check(client_tls, peer_tls, given)?;
        let addresses = |urls: &[CheckedUrl]| urls.iter().map(CheckedUrl::address).collect();
        let members = initial_cluster.into_iter();
        Ok(Self {
            listen_client: addresses(&listen_client),
            listen_client_http: addresses(&listen_client_http),
            listen_peer: addresses(&listen_peer),
            listen_metrics: addresses(&listen_metrics),
            advertise_client: texts(&advertise_client),
            advertise_peer: texts(&advertise_peer),
            initial_cluster: members.map(|(name, urls)| (name, texts(&urls))).collect(),
        })
    }
}

fn texts(urls: &[CheckedUrl]) -> Vec<String> {
    urls.iter().map(CheckedUrl::text).collect()
}

type Cluster = Vec<(String, Vec<CheckedUrl>)>;

/// Parses `name=URL,name=URL,…`, where a name can appear several times. If this member `joins`, a name can be empty,
/// because `member add` prints no name for the other members that haven't started yet.
fn parse_cluster(text: &str, joins: bool) -> Result<Cluster, ConfigError> {
    let wrong = |reason: String| ConfigError::invalid("initial-cluster", text, reason);
    let mut cluster: Cluster = Vec::new();
    for part in urls::parts(text) {
        let (name, url) = part
            .split_once('=')
            .filter(|(name, url)| (joins || !name.is_empty()) && !url.is_empty())
            .ok_or_else(|| wrong(format!("{part:?} is not name=URL")))?;
        let urls = urls::list("initial-cluster", url)?;
        match cluster.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => known.extend(urls),
            None => cluster.push((name.to_owned(), urls)),
        }
    }
    if cluster.is_empty() {
        return Err(wrong("it lists no members".to_owned()));
    }
    let mut seen: Vec<&CheckedUrl> = cluster.iter().flat_map(|(_, urls)| urls).collect();
    seen.sort();
    if seen.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(ConfigError::new(format!(
            "initial cluster {text} has duplicate url"
        )));
    }
    for (_, urls) in &mut cluster {
        urls.sort();
    }
    Ok(cluster)
}

/// Checks that the initial cluster lists this member with the peer URLs that it advertises. One list can use a host
/// name where the other uses an IP address. Returns the URLs as the initial cluster spells them.
fn check_cluster(
    cluster: &Cluster,
    name: &str,
    advertised: &[CheckedUrl],
) -> Result<Vec<CheckedUrl>, ConfigError> {
    let Some((_, listed)) = cluster.iter().find(|(known, _)| known == name) else {
        return Err(ConfigError::new(format!(
            "couldn't find local name {name:?} in the initial cluster configuration"
        )));
    };
    let of = |urls: &[CheckedUrl]| texts(urls).join(",");
    let named = |urls: &[&CheckedUrl]| {
        urls.iter()
            .map(|url| format!("{name}={}", url.text()))
            .collect::<Vec<_>>()
            .join(",")
    };
    let missing = missing_from(advertised, listed);
    if !missing.is_empty() {
        return Err(ConfigError::new(format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
            named(&missing),
            of(advertised)
        )));
    }
    let surplus = missing_from(listed, advertised);
    if !surplus.is_empty() {
        return Err(ConfigError::new(format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={name}={}",
            named(&surplus),
            of(listed)
        )));
    }
    Ok(listed.clone())
}

/// The `urls` that don't resolve to any of the `known` ones.
fn missing_from<'u>(known: &[CheckedUrl], urls: &'u [CheckedUrl]) -> Vec<&'u CheckedUrl> {
    urls.iter()
        .filter(|url| !known.contains(url) && !known.iter().any(|known| url.leads_to(known)))
        .collect()
}

/// `URL=host:port,…`: addresses to dial instead of peer URLs, for tests and proxies.
pub(super) fn parse_peer_dial(text: &str) -> Result<BTreeMap<String, String>, ConfigError> {
    urls::parts(text)
        .map(|part| {
            let wrong = || {
                ConfigError::invalid("peer-dial", text, format!("{part:?} is not URL=host:port"))
            };
            let (url, address) = part.rsplit_once('=').ok_or_else(wrong)?;
            let url = urls::list("peer-dial", url)?.pop().ok_or_else(wrong)?;
            if address
                .rsplit_once(':')
                .is_none_or(|(_, port)| port.parse::<u16>().is_err())
            {
                return Err(wrong());
            }
            Ok((url.text(), address.to_owned()))
        })
        .collect()
}
