//! The names and URLs of a set's pods, which differ only in their ordinals.

use anyhow::ensure;
use quorate_base::config::{Config, StatefulSet};
use quorate_directory::start::Peer;

#[derive(Clone, Debug)]
pub(super) struct Pods {
    set: String,
    pub(super) me: u32,
    /// The text before and after the ordinal in each peer URL.
    patterns: Vec<(String, String)>,
}

impl Pods {
    /// Fails unless this member's peer URLs contain its pod's name, because the other pods' URLs are derived from them.
    pub(super) fn of(set: &StatefulSet, config: &Config) -> anyhow::Result<Self> {
        let before = format!("://{}-", set.name);
        let pattern = |url: &String| {
            let (scheme, rest) = url.split_once(&before)?;
            let behind = rest.strip_prefix(&set.ordinal.to_string())?;
            let is_whole = behind.starts_with(['.', ':']);
            is_whole.then(|| (format!("{scheme}{before}"), behind.to_owned()))
        };
        let urls = &config.advertise_peer_urls;
        let patterns: Vec<_> = urls.iter().filter_map(pattern).collect();
        ensure!(
            patterns.len() == urls.len() && !urls.is_empty(),
            "the cluster cannot follow the size of StatefulSet {}: --initial-advertise-peer-urls \
             ({}) does not start with this pod's name, {}-{} (to use other names, list the \
             members in ETCD_INITIAL_CLUSTER; pods then do not join automatically)",
            set.name,
            urls.join(","),
            set.name,
            set.ordinal
        );
        Ok(Self {
            set: set.name.clone(),
            me: set.ordinal,
            patterns,
        })
    }

    pub(super) fn name(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}", self.set)
    }

    pub(super) fn peer_urls(&self, ordinal: u32) -> Vec<String> {
        let patterns = self.patterns.iter();
        let urls = patterns.map(|(before, behind)| format!("{before}{ordinal}{behind}"));
        urls.collect()
    }

    pub(super) fn peer(&self, ordinal: u32) -> Peer {
        Peer::new(&self.name(ordinal), &self.peer_urls(ordinal))
    }

    /// The ordinal of the pod with these peer URLs, or `None` if it isn't in this set.
    pub(super) fn ordinal(&self, peer_urls: &[String]) -> Option<u32> {
        peer_urls.iter().find_map(|url| {
            self.patterns.iter().find_map(|(before, behind)| {
                let ordinal = url.strip_prefix(before)?.strip_suffix(behind)?;
                ordinal.parse().ok()
            })
        })
    }
}

/// The URLs at which other members are likely to be: those in `--initial-cluster` and `--join`, and those of the set's first pods.
/// The latter are needed because the Helm chart lists no members.
pub(in crate::start) fn likely_peers(config: &Config) -> Vec<String> {
    const FIRST_PODS: u32 = 5;
    let pods = config
        .stateful_set
        .iter()
        .filter_map(|set| Pods::of(set, config).ok());
    let pods = pods.flat_map(|pods| (0..FIRST_PODS).flat_map(move |pod| pods.peer_urls(pod)));
    config
        .initial_cluster
        .iter()
        .flat_map(|it| it.1.clone())
        .chain(config.join.clone())
        .chain(pods)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pods(url: &str, ordinal: u32) -> anyhow::Result<Pods> {
        let set = StatefulSet {
            name: "my-etcd".to_owned(),
            ordinal,
            api_server: String::new(),
            service_account: "/".into(),
        };
        let config = Config {
            advertise_peer_urls: vec![url.to_owned()],
            ..Config::default()
        };
        Pods::of(&set, &config)
    }

    #[test]
    fn other_pod_urls_are_derived_from_this_pod_url() {
        let pods = pods("https://my-etcd-1.my-etcd-1-headless.ns:2380", 1).unwrap();
        assert_eq!(pods.name(12), "my-etcd-12");
        let twelfth = pods.peer_urls(12);
        assert_eq!(twelfth, ["https://my-etcd-12.my-etcd-1-headless.ns:2380"]);
        assert_eq!(pods.ordinal(&twelfth), Some(12));
        for stranger in [
            "https://10.0.0.1:2380",
            "http://my-etcd-2.my-etcd-1-headless.ns:2380",
            "https://my-etcd-x.my-etcd-1-headless.ns:2380",
        ] {
            assert_eq!(pods.ordinal(&[stranger.to_owned()]), None, "{stranger}");
        }
    }

    #[test]
    fn url_without_the_pod_name_is_rejected() {
        for url in [
            "http://10.0.0.1:2380",
            "http://my-etcd-11.a:2380",
            "http://my-etcd:2380",
        ] {
            let error = pods(url, 1).unwrap_err().to_string();
            assert!(
                error.contains(url) && error.contains("my-etcd-1"),
                "{error}"
            );
        }
    }
}
