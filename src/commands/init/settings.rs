//! The text of a member's settings and of a client's variables.

use crate::member::Member;
use age::secrecy::ExposeSecret;
use anyhow::{Result, ensure};
use quorate_base::shell::{setting, word};
use std::collections::BTreeSet;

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

const LIST: &str = "ETCD_INITIAL_CLUSTER";
const STATE: &str = "ETCD_INITIAL_CLUSTER_STATE";
const JOIN: &str = "QUORATE_JOIN";
const ALLOW_JOIN: &str = "QUORATE_ALLOW_JOIN";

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
    let mut text = setting("ETCD_INITIAL_CLUSTER_TOKEN", token) + TLS;
    text += &(setting(ALLOW_JOIN, "true") + COMPACTION);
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
    LIST,
    STATE,
];

const METRICS: &str = "ETCD_LISTEN_METRICS_URLS";

fn metrics(member: &Member) -> String {
    let url = member.metrics_port.map(|it| member.listen_url("http", it));
    url.map_or_else(String::new, |it| setting(METRICS, &it))
}

/// The name and the unquoted value in a line of settings.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let line = line.trim();
    let (name, value) = line
        .strip_prefix("export ")
        .unwrap_or(line)
        .split_once('=')?;
    Some((name.trim(), value.trim().trim_matches(['"', '\''])))
}

/// The last line for a name is the one that counts.
fn value_of<'a>(settings: &'a str, name: &str) -> Option<&'a str> {
    let mut all = settings.lines().filter_map(assignment);
    all.rfind(|it| it.0 == name).map(|it| it.1)
}

/// Replaces the last line for this name and deletes the earlier ones, or else appends a line.
fn with_value(settings: &str, name: &str, value: &str) -> String {
    let is_it = |line: &String| assignment(line).is_some_and(|it| it.0 == name);
    let mut lines = Vec::from_iter(settings.lines().map(|it| format!("{it}\n")));
    let after = lines.split_off(
        lines
            .iter()
            .rposition(is_it)
            .map_or(lines.len(), |at| at + 1),
    );
    lines.retain(|it| !is_it(it));
    lines.concat() + &setting(name, value) + &after.concat()
}

const LISTS: [(&str, &str); 2] = [
    ("ETCD_CLIENT_CRL_FILE", "/etc/quorate/client.crl"),
    ("ETCD_PEER_CRL_FILE", "/etc/quorate/peer.crl"),
];

/// Whether a member with these settings reads revocation lists from its first start.
pub(crate) fn has_lists(settings: &str) -> bool {
    LISTS.iter().all(|it| value_of(settings, it.0).is_some())
}

pub(crate) fn has_own_list(settings: &str) -> bool {
    let is_own =
        |&(name, ours): &(&str, &str)| value_of(settings, name).is_some_and(|it| it != ours);
    LISTS.iter().any(is_own)
}

pub(crate) fn with_lists(settings: &str) -> String {
    let missing = LISTS.iter().filter(|it| value_of(settings, it.0).is_none());
    missing.fold(settings.to_owned(), |text, it| {
        with_value(&text, it.0, it.1)
    })
}

/// Updates the list of members, after the one named `changed` has joined `members` or left them. Other entries stay,
/// because a member's folder may have been moved away, or its URL edited.
///
/// With the state `new`, the list defines the cluster's ID, so an empty member with another list could found a second
/// cluster. Such a list therefore stays while all its members exist, and may still be needed for the first start. Once
/// one of them is gone, the list changes together with the state.
pub(crate) fn with_members(settings: &str, members: &[Member], changed: &str) -> String {
    let is_literal = |it: &&str| !it.is_empty() && !it.contains(['$', '`', '\\', '"', '\'', ' ']);
    let Some(before) = value_of(settings, LIST).filter(is_literal) else {
        return settings.to_owned();
    };
    let new_url = members
        .iter()
        .find(|it| it.name == changed)
        .map(Member::peer_url);
    // An entry has no name if `member add` printed it before that member's first start.
    let stays = |(name, url): &(&str, String)| {
        !name.is_empty() && (*name == changed) == (Some(url) == new_url.as_ref())
    };
    let entries = before.split(',').filter_map(|it| it.split_once('='));
    let (mut entries, gone): (Vec<_>, Vec<_>) =
        entries.map(|it| (it.0, it.1.to_owned())).partition(stays);
    let has_joined = value_of(settings, STATE) == Some("existing");
    for member in members {
        let url = member.peer_url();
        if !entries.iter().any(|it| it.0 == member.name || it.1 == url) {
            entries.push((&member.name, url));
        }
    }
    let after = Vec::from_iter(entries.iter().map(|(name, url)| format!("{name}={url}"))).join(",");
    match after == before || (gone.is_empty() && !has_joined) {
        true => settings.to_owned(),
        false => with_value(&with_value(settings, LIST, &after), STATE, "existing"),
    }
}

pub(crate) fn with_allow_join(settings: &str) -> String {
    match value_of(settings, ALLOW_JOIN) {
        Some(_) => settings.to_owned(),
        None => with_value(settings, ALLOW_JOIN, "true"),
    }
}

fn contacts(members: &[Member]) -> String {
    Vec::from_iter(members.iter().map(Member::peer_url)).join(",")
}

/// Updates the URLs at which a member joins. A list that names none of the members is left alone, because the user wrote it.
pub(crate) fn with_contacts(settings: &str, members: &[Member]) -> String {
    let is_ours = |list: &str| members.iter().any(|it| list.contains(&it.peer_url()));
    match value_of(settings, JOIN).is_some_and(is_ours) {
        true => with_value(settings, JOIN, &contacts(members)),
        false => settings.to_owned(),
    }
}

/// The settings of `old`, for an empty machine that joins `all` in its place.
pub(crate) fn replacing(settings: &str, old: &Member, new: &Member, all: &[Member]) -> String {
    let mut text = settings.to_owned();
    if old != new {
        for (name, value) in OWN.into_iter().zip(addresses(new)) {
            text = with_value(&text, name, &value);
        }
        let lines = text.lines().map(|it| format!("{it}\n"));
        text = lines.filter(|it| *it != metrics(old)).collect();
        if value_of(&text, METRICS).is_none() {
            text += &metrics(new);
        }
    }
    with_value(&text, JOIN, &contacts(all))
}

/// Flags that describe one member, or that were set for one event in its life. Quorate's own flags can have either
/// prefix, so these names have none.
const NOT_INHERITED: [&str; 7] = [
    "LEADER_PRIORITY",
    "ARCHIVE_START_EMPTY",
    "FORCE_NEW_CLUSTER",
    "KEEP_OWN_DATA",
    "TAKE_OVER_ETCD",
    "WAL_DIR",
    "PEER_DIAL",
];

/// The part of a member's settings that a new member inherits, including any lines that the user has added. Also
/// returns the names of the user's settings that it leaves out.
pub(crate) fn inherited(source: &Member, settings: &str) -> (String, BTreeSet<String>) {
    let (metrics, host) = (metrics(source), format!("//{}:", source.host));
    let (mut shared, mut left_out) = (String::new(), BTreeSet::new());
    for line in settings.lines() {
        let (name, value) = assignment(line).unwrap_or_default();
        let flag = name.strip_prefix("ETCD_").or(name.strip_prefix("QUORATE_"));
        let is_generated = OWN.contains(&name)
            || name == JOIN
            || line == HEADING.trim_end()
            || (!line.is_empty() && line == metrics.trim_end());
        if is_generated {
            continue;
        }
        // Discovery finds only the members that found a cluster.
        if flag.is_some_and(|it| {
            NOT_INHERITED.contains(&it)
                || it.starts_with("DISCOVERY")
                || (it.starts_with("LISTEN_") && value.contains(&host))
        }) {
            left_out.insert(name.to_owned());
        } else {
            shared.extend([line, "\n"]);
        }
    }
    (shared, left_out)
}

/// The values of the first settings in [`OWN`].
fn addresses(member: &Member) -> [String; 5] {
    [
        member.name.clone(),
        member.listen_url("https", member.client_port),
        member.client_url(),
        member.listen_url("https", member.peer_port),
        member.peer_url(),
    ]
}

/// `first_start` says how the member finds its cluster.
fn complete(member: &Member, first_start: &str, shared: &str) -> String {
    let own = OWN.iter().zip(addresses(member));
    let own = String::from_iter(own.map(|(name, value)| setting(name, &value)));
    format!("{HEADING}{own}{first_start}{}{shared}", metrics(member))
}

/// `state` is `new` or `existing`.
pub(crate) fn for_member(member: &Member, all: &[Member], state: &str, shared: &str) -> String {
    let entries = all
        .iter()
        .map(|it| format!("{}={}", it.name, it.peer_url()));
    let list = setting(LIST, &Vec::from_iter(entries).join(","));
    complete(member, &(list + &setting(STATE, state)), shared)
}

pub(crate) fn for_replica(member: &Member, all: &[Member], shared: &str) -> String {
    complete(member, &setting(JOIN, &contacts(all)), shared)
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
