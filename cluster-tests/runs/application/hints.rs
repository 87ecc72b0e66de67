//! The usual mistakes of etcd's clients, as far as the traffic shows them.

use super::traffic::Traffic;
use lab_judges::report::figures::SECOND;
use lab_judges::report::text::in_seconds;
use serde::Serialize;
use std::collections::BTreeSet;

/// After this much silence, a client with keep-alive would have sent a ping. It is ten seconds plus a margin, because
/// the Go and Java gRPC libraries allow no shorter interval.
const PING_DUE: u64 = 11 * SECOND + SECOND / 2;
const PING_FIX: &str = "In Go, set DialKeepAliveTime to 10 s and DialKeepAliveTimeout to 3 s. In other gRPC libraries, \
                        set grpc.keepalive_time_ms and grpc.keepalive_timeout_ms.";

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Hint {
    pub(super) name: &'static str,
    pub(super) seen: String,
    pub(super) fix: String,
}

pub(super) fn hints(traffic: &Traffic, members: usize) -> Vec<Hint> {
    let mut hints = Vec::new();
    let mut hint = |name, seen: String, fix: &str| {
        let fix = fix.to_owned();
        hints.push(Hint { name, seen, fix });
    };
    let connections = || traffic.connections.iter();
    let links = BTreeSet::from_iter(connections().map(|it| (it.copy, it.node)));
    let copies = BTreeSet::from_iter(links.iter().map(|it| it.0));
    if let Some((_, node)) = links.first()
        && links.len() == copies.len()
        && members > 1
    {
        hint(
            "one-endpoint",
            format!(
                "The program connected only to n{node}, so it stops working when that member does."
            ),
            "Give the client every endpoint in ETCDCTL_ENDPOINTS.",
        );
    }
    let unasked = connections().filter(|it| !it.has_pinged);
    match unasked.map(|it| it.longest_quiet).max().unwrap_or(0) {
        quiet @ PING_DUE.. => hint(
            "no-keep-alive",
            format!(
                "A connection was silent for {} without a keep-alive ping. If its member's machine dies, its calls and \
                 watches hang for many minutes.",
                in_seconds(quiet)
            ),
            PING_FIX,
        ),
        _ if !traffic.watchers.is_empty() && !connections().any(|it| it.has_pinged) => hint(
            "keep-alive-unseen",
            "No keep-alive ping was seen, but no connection was silent for long enough to be sure that there are none. \
             To find out, add --fault 'silence-leader for 15s'."
                .to_owned(),
            PING_FIX,
        ),
        _ => {}
    }
    if connections().any(|it| it.has_unguarded_watch) {
        hint(
            "no-require-leader",
            "A watch doesn't require a leader. At a member that is cut off, it can look healthy and get no events.".to_owned(),
            "In Go, watch with clientv3.WithRequireLeader(ctx), and watch again when it ends. In other libraries, send \
             the metadata hasleader: true.",
        );
    }
    if connections().any(|it| it.is_unreadable) {
        hint(
            "not-plain-http",
            "A connection could not be read, probably because the program tried TLS.".to_owned(),
            "Use TLS only when ETCDCTL_CACERT is set. To test with TLS, add --secure.",
        );
    }
    hints
}
