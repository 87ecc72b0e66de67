//! The text of a member's settings and of a client's variables.

use crate::member::Member;
use age::secrecy::ExposeSecret;
use anyhow::{Result, ensure};
use quorate_base::shell::{setting, word};

pub(crate) const INSTALL_SCRIPT: &str = include_str!("install.sh");
pub(crate) const SERVE_SCRIPT: &str = include_str!("serve.sh");

const HEADING: &str = "# Settings from `quorate init`. For other settings, see docs/flags.md.\n";

const TLS: &str = "
ETCD_CERT_FILE=/etc/quorate/server.crt
ETCD_KEY_FILE=/etc/quorate/server.key
ETCD_TRUSTED_CA_FILE=/etc/quorate/client-ca.crt
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_CERT_FILE=/etc/quorate/peer.crt
ETCD_PEER_KEY_FILE=/etc/quorate/peer.key
ETCD_PEER_TRUSTED_CA_FILE=/etc/quorate/peer-ca.crt
ETCD_PEER_CLIENT_CERT_AUTH=true
ETCD_CLIENT_CRL_FILE=/etc/quorate/client.crl
ETCD_PEER_CRL_FILE=/etc/quorate/peer.crl
";

const COMPACTION: &str = "
# How much history to keep for watches and `quorate revert`.
ETCD_AUTO_COMPACTION_MODE=periodic
ETCD_AUTO_COMPACTION_RETENTION=1h
";

/// Each scheme of an archive, and the usual variables for its credentials.
const SCHEMES: [(&str, &[&str]); 4] = [
    (
        "s3",
        &["AWS_REGION", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    ),
    ("gs", &["GOOGLE_APPLICATION_CREDENTIALS"]),
    (
        "az",
        &["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_KEY"],
    ),
    ("file", &[]),
];

pub(crate) struct Archive {
    pub(crate) url: String,
    /// Empty for a directory.
    pub(crate) credentials: &'static [&'static str],
}

impl Archive {
    /// Rejects the URLs that a member would reject (`src/base/config/archive.rs`).
    pub(crate) fn parse(url: &str) -> Result<Self> {
        let url = url.trim();
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
        let known = SCHEMES.iter().find(|it| it.0.eq_ignore_ascii_case(scheme));
        let credentials = known.map(|it| it.1).unwrap_or_default();
        // The errors don't repeat the URL, because it could contain a password.
        ensure!(
            known.is_some()
                && !rest.is_empty()
                && bucket.is_empty() == credentials.is_empty()
                && bucket.chars().all(is_name),
            "invalid --archive: expected s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY"
        );
        ensure!(
            !prefix.contains(|it: char| it.is_control() || "?#".contains(it))
                && !prefix.split('/').any(|part| matches!(part, "." | "..")),
            "invalid --archive: the path cannot contain '?', '#', '.', '..' or control characters"
        );
        Ok(Self {
            url: url.to_owned(),
            credentials,
        })
    }
}

/// A new key for the archive, as `age-keygen` writes it.
pub(crate) fn archive_key() -> String {
    #[expect(deprecated, reason = "a post-quantum key adds 1.6 kB to every upload")]
    let key = age::x25519::Identity::generate();
    let (public, secret) = (key.to_public(), key.to_string());
    format!("# public key: {public}\n{}\n", secret.expose_secret())
}

/// The settings that are the same on every member.
pub(crate) fn shared(token: &str, archive: Option<&Archive>) -> String {
    let mut text = setting("ETCD_INITIAL_CLUSTER_TOKEN", token) + TLS + COMPACTION;
    if let Some(archive) = archive {
        text += "\n";
        text += &setting("QUORATE_ARCHIVE", &archive.url);
        text += "QUORATE_ARCHIVE_KEY_FILE=/etc/quorate/archive.key\n";
        text.extend(archive.credentials.iter().map(|name| format!("#{name}=\n")));
    }
    text
}

/// The settings that differ between members.
const OWN: [&str; 7] = [
    "ETCD_NAME",
    "ETCD_LISTEN_CLIENT_URLS",
    "ETCD_ADVERTISE_CLIENT_URLS",
    "ETCD_LISTEN_PEER_URLS",
    "ETCD_INITIAL_ADVERTISE_PEER_URLS",
    "ETCD_INITIAL_CLUSTER",
    "ETCD_INITIAL_CLUSTER_STATE",
];

fn metrics(member: &Member) -> String {
    let url = member.metrics_port.map(|it| member.listen_url("http", it));
    url.map_or_else(String::new, |it| setting("ETCD_LISTEN_METRICS_URLS", &it))
}

/// Whether a member with these settings reads the revocation lists from its first start.
pub(crate) fn has_lists(settings: &str) -> bool {
    settings
        .lines()
        .any(|it| it.starts_with("ETCD_PEER_CRL_FILE="))
}

/// The part of a member's settings that a new member inherits, including any lines that the user has added.
pub(crate) fn inherited(source: &Member, settings: &str) -> String {
    let metrics = metrics(source);
    let is_shared = |line: &&str| {
        let name = line.split('=').next().unwrap_or_default().trim();
        // A joining member must never inherit `ETCD_FORCE_NEW_CLUSTER`, which a recovery can leave behind.
        !OWN.contains(&name)
            && name != "ETCD_FORCE_NEW_CLUSTER"
            && *line != HEADING.trim_end()
            && (line.is_empty() || *line != metrics.trim_end())
    };
    let lines = settings.lines().filter(is_shared);
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// `state` is `new` or `existing`.
pub(crate) fn for_member(member: &Member, all: &[Member], state: &str, shared: &str) -> String {
    let cluster = Vec::from_iter(
        all.iter()
            .map(|it| format!("{}={}", it.name, it.peer_url())),
    );
    let values: [String; OWN.len()] = [
        member.name.clone(),
        member.listen_url("https", member.client_port),
        member.client_url(),
        member.listen_url("https", member.peer_port),
        member.peer_url(),
        cluster.join(","),
        state.to_owned(),
    ];
    let own = OWN
        .iter()
        .zip(values)
        .map(|(name, value)| setting(name, &value));
    format!(
        "{HEADING}{}{}{shared}",
        own.collect::<String>(),
        metrics(member)
    )
}

const ENDPOINTS: &str = "export ETCDCTL_ENDPOINTS=";

fn endpoints(members: &[Member]) -> String {
    let urls = Vec::from_iter(members.iter().map(Member::client_url));
    format!("{ENDPOINTS}{}", word(&urls.join(",")))
}

/// Updates the endpoints in a client's variables to these members. An endpoints line that names none of them is left
/// alone, because the user wrote it, for example for a load balancer.
pub(crate) fn with_endpoints(variables: &str, members: &[Member]) -> String {
    let is_ours = |line: &str| {
        line.starts_with(ENDPOINTS) && members.iter().any(|it| line.contains(&it.client_url()))
    };
    let lines = variables.lines().map(|line| match is_ours(line) {
        true => endpoints(members) + "\n",
        false => format!("{line}\n"),
    });
    lines.collect()
}

/// `folder` is the absolute path of the client's folder.
pub(crate) fn for_client(folder: &str, members: &[Member]) -> String {
    let (folder, endpoints) = (word(folder), endpoints(members));
    format!(
        r#"# Variables for quorate and etcdctl. Load them with: . path/to/env
# bash and zsh find the folder by themselves. For other shells, change the next line if you move the folder.
quorate_folder={folder}
if [ -n "${{BASH_VERSION-}}${{ZSH_VERSION-}}" ]; then
    quorate_folder=$(CDPATH='' cd -- "$(dirname -- "${{BASH_SOURCE:-$0}}")" > /dev/null && pwd)
fi
{endpoints}
export ETCDCTL_CACERT="$quorate_folder/client-ca.crt"
export ETCDCTL_CERT="$quorate_folder/client.crt"
export ETCDCTL_KEY="$quorate_folder/client.key"
unset quorate_folder
"#
    )
}
