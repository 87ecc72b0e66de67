//! Advice about what this cluster's setup lacks for production use. Unlike a finding, advice doesn't affect exit codes
//! or metrics.

use super::frame::Frame;
use quorate_base::config::{Archive, AutoCompaction, Config};
use quorate_base::env::network::without_security;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

pub const PEER_PROXY: &str = "peer-proxy";
pub const OLD_CA: &str = "old-ca";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Advice {
    pub kind: String,
    pub text: String,
}

/// Returns advice about this member's setup.
pub(super) fn on_setup(config: &Config, frame: &Frame, has_users: bool) -> Vec<Advice> {
    let mut advice = on_omissions(config, frame, has_users);
    if config.archive_start_empty && matches!(config.archive, Archive::To(_)) {
        advice.push(Advice {
            kind: "start-empty-set".to_owned(),
            text: "--archive-start-empty is still set. Remove it from every member, or they will start empty if they lose \
                   their disks while the archive is unreachable."
                .to_owned(),
        });
    }
    advice
}

/// Returns no advice if the member listens only on local addresses, because such a member is usually an experiment.
fn on_omissions(config: &Config, frame: &Frame, has_users: bool) -> Vec<Advice> {
    let clients = [&config.listen_client[..], &config.listen_client_http].concat();
    let is_open = |addresses: &[String]| addresses.iter().any(|it| is_reachable(it));
    let is_plain = |it: &String| is_reachable(it) && without_security(it).is_none();
    if !is_open(&clients) && !is_open(&config.listen_peer) {
        return Vec::new();
    }
    let checks_peers =
        config.peer_tls.trusted_ca_file.is_some() || config.peer_tls.client_cert_auth;
    let rules = [
        (
            clients.iter().any(is_plain),
            "no-client-tls",
            "Clients can connect without TLS. Use https in --listen-client-urls; `quorate init` makes the certificates.",
        ),
        (
            config.listen_peer.iter().any(is_plain)
                || (is_open(&config.listen_peer) && !checks_peers),
            "no-peer-tls",
            "The peer port asks for no certificate, so anyone who reaches it can act as a member. Use https and --peer-trusted-ca-file.",
        ),
        (
            is_open(&clients) && !has_users,
            "no-users",
            "Users are off, so every client that can connect has full access. Create the user root with `user add`, then turn users on with `auth enable`.",
        ),
        (
            // Advise auto-compaction only if history has never been compacted. Some clients, such as Kubernetes, run
            // compactions themselves.
            config.auto_compaction == AutoCompaction::Off && frame.compacted == 0,
            "no-compaction",
            "History has never been compacted, so it keeps growing. Unless a client compacts it, set --auto-compaction-retention=1h. Deletions then become permanent after an hour.",
        ),
        (
            frame.archive.is_none() && !matches!(config.archive, Archive::To(_)),
            "no-archive",
            "There is no continuous backup. Set --archive, unless you run `quorate snapshot save` on a schedule.",
        ),
    ];
    let due = rules.into_iter().filter(|it| it.0);
    due.map(|(_, kind, text)| Advice {
        kind: kind.to_owned(),
        text: text.to_owned(),
    })
    .collect()
}

/// Whether other machines can reach this listen address. An address without an IP counts as local, because it can only
/// be `localhost` or a Unix socket.
fn is_reachable(address: &str) -> bool {
    let place = without_security(address).unwrap_or(address);
    place
        .parse::<SocketAddr>()
        .is_ok_and(|it| !it.ip().to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::ArchiveState;

    #[test]
    fn only_a_reachable_member_is_told_what_it_lacks() {
        let kinds = |client: &str, peer: &str, frame: &Frame, has_users| {
            let mut config = Config {
                listen_client: vec!["localhost:2379".to_owned(), client.to_owned()],
                listen_peer: vec![peer.to_owned()],
                ..Config::default()
            };
            config.peer_tls.client_cert_auth = !peer.ends_with(":3");
            let advice = on_setup(&config, frame, has_users).into_iter();
            Vec::from_iter(advice.map(|it| it.kind)).join(" ")
        };
        let bare = Frame::default();
        for local in ["127.0.0.2:1", "[::1]:1", "unix:socket", "tls://localhost:1"] {
            assert_eq!(kinds(local, local, &bare, false), "");
        }
        assert_eq!(
            kinds("0.0.0.0:1", "[::]:2", &bare, false),
            "no-client-tls no-peer-tls no-users no-compaction no-archive"
        );
        let kept = Frame {
            compacted: 7,
            archive: Some(ArchiveState::default()),
            ..bare
        };
        let secure = "tls://10.0.0.1:1";
        assert_eq!(kinds(secure, secure, &kept, false), "no-users");
        assert_eq!(kinds(secure, secure, &kept, true), "");
        let unchecked = "tls://10.0.0.1:3";
        assert_eq!(kinds(secure, unchecked, &kept, true), "no-peer-tls");
        assert_eq!(kinds("[::1]:1", "10.0.0.1:2", &kept, false), "no-peer-tls");
    }
}
