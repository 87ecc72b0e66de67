//! Names the busiest client and the largest prefix, if space is short or a client causes much load. The calls for this
//! need the root role.

use super::sources::Source;
use crate::teams::prefixes::{self, Sizes};
use crate::teams::quota::percent;
use crate::teams::top::{name, rate_text};
use crate::terminal::word;
use bytes::Bytes;
use quorate_base::types::KeyRange;
use quorate_client::Client;
use quorate_diagnosis::report::Report;
use quorate_diagnosis::text::bytes_text;
use quorate_diagnosis::verdict::Kind;
use quorate_proto::quorate::{ChangesRequest, QuotaListRequest, TopClient, TopRequest};

const ABOUT_SPACE: [Kind; 5] = [
    Kind::QuotaExceeded,
    Kind::QuotaHistory,
    Kind::QuotaLow,
    Kind::DiskFull,
    Kind::DiskLow,
];
/// A client with this many watchers or leases, calls a second or bytes a second is worth a note on a healthy cluster.
const MANY_HELD: u64 = 10_000;
const MANY_CALLS: f64 = 10_000.0;
const MANY_BYTES: f64 = 20e6;

/// Extends each finding about space with the largest prefix and the client that writes the most. Returns a note about
/// the busiest client, if its load matters. Failed calls are ignored.
pub(super) async fn describe(source: &Source, report: &mut Report) -> Option<String> {
    let (client, verdict) = (&source.client, &mut report.verdict);
    let is_about_space = |kind: &str| ABOUT_SPACE.iter().any(|it| it.name() == kind);
    let is_about_quota = |kind: &str| kind == Kind::PrefixQuotaLow.name();
    let has = |is: &dyn Fn(&str) -> bool| verdict.findings.iter().any(|it| is(&it.kind));
    let (lacks_space, has_full_prefix) = (has(&is_about_space), has(&is_about_quota));
    // The `top` call below would wait for an unresponsive member, and delay the diagnosis. So if a member is unhealthy,
    // go on only if space is short.
    if !source.shows_clients || !(lacks_space || has_full_prefix || verdict.unhealthy.is_empty()) {
        return None;
    }
    let clients = client.top(TopRequest {}).await.unwrap_or_default().clients;
    let heavy = clients.iter().find(|it| is_heavy(it));
    let sizes = match lacks_space || heavy.is_some() || source.is_saturated {
        true => prefixes::measure(client, Bytes::new(), 0)
            .await
            .unwrap_or_default(),
        false => Sizes::default(),
    };
    for finding in &mut verdict.findings {
        let (named, prefix) = if is_about_space(&finding.kind) {
            (
                largest_prefix(&sizes),
                sizes.largest.as_ref().map(|it| it.key.clone()),
            )
        } else if is_about_quota(&finding.kind) {
            fullest_quota(client).await.unzip()
        } else {
            continue;
        };
        let writer = largest_writer(client, &clients, prefix).await;
        for sentence in named.into_iter().chain(writer) {
            finding.evidence = format!("{} {sentence}", finding.evidence);
        }
    }
    let heavy = heavy.or(clients.first().filter(|_| source.is_saturated))?;
    let text = format!(
        "The busiest client is {}. Each second, it makes {:.0} calls, writes {} and reads {}. It has {} watchers and {} leases. {}",
        name(heavy),
        heavy.calls,
        rate_text(heavy.written_bytes),
        rate_text(heavy.returned_bytes),
        heavy.watchers,
        heavy.leases,
        largest_prefix(&sizes).unwrap_or_default()
    );
    Some(text.trim_end().to_owned())
}

fn is_heavy(client: &TopClient) -> bool {
    client.watchers.max(client.leases) >= MANY_HELD
        || client.calls >= MANY_CALLS
        || client.written_bytes + client.returned_bytes >= MANY_BYTES
}

fn largest_prefix(sizes: &Sizes) -> Option<String> {
    let largest = sizes.largest.as_ref()?;
    let (prefix, bytes) = (word(&largest.key), bytes_text(largest.bytes));
    Some(match sizes.is_complete {
        true => format!("The largest prefix is {prefix}, with {bytes} of live keys."),
        false => {
            format!("Among the first keys, the largest prefix is {prefix}, with at least {bytes}.")
        }
    })
}

async fn fullest_quota(client: &Client) -> Option<(String, Bytes)> {
    let quotas = client.quota_list(QuotaListRequest {}).await.ok()?.quotas;
    let fullest = quotas.into_iter().max_by_key(percent)?;
    let [limit, live, old] =
        [fullest.limit_bytes, fullest.live_bytes, fullest.old_bytes].map(bytes_text);
    let prefix = word(&fullest.prefix);
    let text =
        format!("Of its {limit}, {prefix} uses {live} for live keys and {old} for old versions.");
    Some((text, fullest.prefix))
}

/// The client that writes the most now. If none writes, the user who last wrote under `prefix`.
async fn largest_writer(
    client: &Client,
    clients: &[TopClient],
    prefix: Option<Bytes>,
) -> Option<String> {
    let writers = clients.iter().filter(|it| it.written_bytes > 0.0);
    if let Some(writer) = writers.max_by(|a, b| a.written_bytes.total_cmp(&b.written_bytes)) {
        let rate = rate_text(writer.written_bytes);
        return Some(format!(
            "The client that writes the most is {}, with {rate} a second.",
            name(writer)
        ));
    }
    let range = KeyRange::prefix(prefix?);
    let request = ChangesRequest {
        range_end: range.wire_end(),
        key: range.start,
        limit: 1,
        keys_only: true,
        ..ChangesRequest::default()
    };
    let changes = client.changes(request).await.ok()?.changes;
    let user = &changes.first().filter(|it| !it.user.is_empty())?.user;
    Some(format!(
        "Its last change was made by {}.",
        word(user.as_bytes())
    ))
}
