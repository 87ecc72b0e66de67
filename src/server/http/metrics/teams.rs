//! The quotas of prefixes, and the busiest users.

use quorate_base::escape;
use quorate_base::telemetry::metrics::{Kind, Page};
use quorate_node::Node;
use quorate_proto::peer::ClientUse;
use quorate_store::mvcc::{Quota, Quotas};
use std::cmp::Reverse;

const PREFIXES_MAX: usize = 100;
const USERS_MAX: usize = 10;

/// A metric's name, its help text, and how to get its value.
type Series<T, V> = (&'static str, &'static str, fn(&T) -> V);

const OF_PREFIXES: [Series<Quota, u64>; 3] = [
    (
        "quorate_team_quota_limit_bytes",
        "The limits of the 100 fullest prefix quotas.",
        |it| it.limit,
    ),
    (
        "quorate_team_quota_live_bytes",
        "What live keys take of those quotas.",
        Quota::live_bytes,
    ),
    (
        "quorate_team_quota_old_bytes",
        "What old versions take of those quotas.",
        Quota::old_bytes,
    ),
];

const OF_USERS: [Series<ClientUse, f64>; 4] = [
    (
        "quorate_team_calls_per_second",
        "The calls of this member's ten most frequent callers, over the last ten seconds.",
        |it| it.calls,
    ),
    (
        "quorate_team_written_bytes_per_second",
        "The same for the ten users who write the most.",
        |it| it.written_bytes,
    ),
    (
        "quorate_team_returned_bytes_per_second",
        "The same for the ten users who read the most.",
        |it| it.returned_bytes,
    ),
    (
        "quorate_team_watchers",
        "The watchers of the ten users who have the most on this member.",
        |it| it.watchers as f64,
    ),
];

/// `/metrics` needs no login, so it includes prefixes and user names only if `shows_names` is set.
pub(super) fn write(page: &mut Page, node: &Node, shows_names: bool) {
    let quotas = node.replica.with_quotas(Quotas::clone);
    page.gauge(
        "quorate_prefix_quotas_nearly_full",
        "The number of prefixes that have used 80% of their quota.",
        quotas.iter().filter(|it| it.is_nearly_full()).count(),
    );
    if !shows_names {
        return;
    }
    let mut fullest = Vec::from_iter(quotas.iter());
    fullest.sort_by_key(|it| Reverse(it.percent()));
    for (name, help, value) in OF_PREFIXES {
        page.family(name, Kind::Gauge, help);
        for quota in fullest.iter().take(PREFIXES_MAX) {
            let prefix = escape::name(&quota.prefix);
            page.sample(name, &[("prefix", &prefix)], value(quota));
        }
    }
    // Addresses come and go, so clients without a name count together.
    let (mut users, mut unnamed) = (node.replica.accounts.report().clients, ClientUse::default());
    for client in users.extract_if(.., |it| it.user.is_empty()) {
        unnamed.calls += client.calls;
        unnamed.written_bytes += client.written_bytes;
        unnamed.returned_bytes += client.returned_bytes;
        unnamed.watchers += client.watchers;
    }
    users.push(unnamed);
    for (name, help, value) in OF_USERS {
        page.family(name, Kind::Gauge, help);
        users.sort_by(|a, b| value(b).total_cmp(&value(a)));
        for client in users.iter().take(USERS_MAX) {
            let user = escape::name(client.user.as_bytes());
            page.sample(name, &[("user", &user)], value(client));
        }
    }
}
