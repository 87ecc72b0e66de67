//! The responses of `quorate.v1.Insight` as JSON for the page, with numbers as numbers and bytes as base64.

use super::super::gateway;
use super::super::query::Query;
use crate::api::EtcdService;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures_util::future::try_join_all;
use http::header::{AUTHORIZATION, HeaderMap};
use quorate_base::types::KeyRange;
use quorate_proto::quorate as wire;
use serde_json::{Value, json};
use tonic::Status;

/// The maximum number of keys in one `past` request. Each key needs a separate read.
const KEYS_MAX: usize = 128;
const DELETIONS_MAX: u32 = 200;

/// A request from the page.
pub(super) struct PageRequest<'q> {
    pub(super) service: EtcdService,
    pub(super) headers: &'q HeaderMap,
    pub(super) query: Query,
}

pub(super) fn text(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Accepts both base64 alphabets, with or without padding, because the text comes from a URL.
pub(super) fn decoded(name: &str, text: &str) -> Result<Bytes, Status> {
    let text = text.replace(' ', "+");
    let bare = text.trim_end_matches('=');
    let decoded = STANDARD_NO_PAD
        .decode(bare)
        .or_else(|_| URL_SAFE_NO_PAD.decode(bare));
    let wrong = |_| Status::invalid_argument(format!("{name} is not valid base64: {text:?}"));
    decoded.map(Bytes::from).map_err(wrong)
}

impl PageRequest<'_> {
    fn bytes(&self, name: &str) -> Result<Bytes, Status> {
        decoded(name, self.query.first(name).unwrap_or(""))
    }

    pub(super) fn number<N: std::str::FromStr + Default>(&self, name: &str) -> Result<N, Status> {
        match self.query.first(name) {
            None | Some("") => Ok(N::default()),
            Some(text) => text.parse().map_err(|_| {
                Status::invalid_argument(format!("{name} is not a valid number: {text:?}"))
            }),
        }
    }

    /// Ends the token that came with this request.
    pub(super) async fn log_out(self) -> Result<Value, Status> {
        let path = "/quorate.v1.Session/LogOut";
        let token = self
            .headers
            .get(AUTHORIZATION)
            .and_then(|it| it.to_str().ok());
        let question = wire::LogOutRequest {
            token: token.unwrap_or("").to_owned(),
        };
        let asked = gateway::ask(self.service, path, self.headers, &question).await?;
        let answer: wire::LogOutResponse = asked.0;
        Ok(json!({"ended": answer.ended}))
    }

    pub(super) async fn times(self) -> Result<Value, Status> {
        let path = "/quorate.v1.Insight/Times";
        let question = wire::TimesRequest::default();
        let asked = gateway::ask(self.service, path, self.headers, &question).await?;
        let answer: wire::TimesResponse = asked.0;
        let notes = answer.notes.iter();
        let notes: Vec<_> = notes
            .map(|note| json!([note.revision, note.unix_ms]))
            .collect();
        Ok(json!({"times": notes}))
    }

    pub(super) async fn children(self) -> Result<Value, Status> {
        let path = "/quorate.v1.Insight/Children";
        let question = wire::ChildrenRequest {
            prefix: self.bytes("prefix")?,
            after: self.bytes("after")?,
            limit: self.number("limit")?,
        };
        let asked = gateway::ask(self.service, path, self.headers, &question).await?;
        let answer: wire::ChildrenResponse = asked.0;
        let child = |child: &wire::Child| match child.count {
            0 => json!({
                "key": text(&child.key), "folder": false, "value_bytes": child.value_bytes, "mod": child.mod_revision,
            }),
            count => json!({"key": text(&child.key), "folder": true, "count": count}),
        };
        let children: Vec<_> = answer.children.iter().map(child).collect();
        Ok(json!({"revision": answer.revision, "children": children, "more": answer.more}))
    }

    /// The range that the query selects: by default, the keys under `prefix`. With `one`, `prefix` is a single key
    /// instead. With `end`, it is the start of a range.
    pub(super) fn range(&self) -> Result<KeyRange, Status> {
        let (prefix, end) = (self.bytes("prefix")?, self.bytes("end")?);
        Ok(match self.query.is_true("one") {
            true => KeyRange::single(prefix),
            false if end.is_empty() => KeyRange::prefix(prefix),
            false => KeyRange::from_wire(prefix, end),
        })
    }

    /// One page of a comparison. With `preview=N` it counts the whole page, but lists only N keys and no values.
    pub(super) async fn diff(self) -> Result<Value, Status> {
        let path = "/quorate.v1.Insight/Diff";
        let range = self.range()?;
        let keys_only = self.query.first("preview").is_some();
        let listed = match keys_only {
            true => self.number("preview")?,
            false => usize::MAX,
        };
        let question = wire::DiffRequest {
            range_end: range.wire_end(),
            key: range.start.max(self.bytes("next")?),
            from: self.number("from")?,
            to: self.number("to")?,
            keys_only,
        };
        let asked = gateway::ask(self.service, path, self.headers, &question).await?;
        let answer: wire::DiffResponse = asked.0;
        let (mut rows, mut gone, mut changed, mut new) = (Vec::new(), 0, 0, 0);
        for difference in &answer.differences {
            let (then, now) = (difference.then.as_ref(), difference.now.as_ref());
            let (kind, count, key) = match (then, now) {
                (Some(pair), None) => ("gone", &mut gone, &pair.key),
                (Some(pair), Some(_)) => ("changed", &mut changed, &pair.key),
                (None, Some(pair)) => ("new", &mut new, &pair.key),
                (None, None) => continue,
            };
            *count += 1;
            if rows.len() < listed {
                let leased = then.filter(|_| !difference.lease_ended);
                rows.push(json!({
                    "key": text(key),
                    "kind": kind,
                    "mod": now.map_or(0, |pair| pair.mod_revision),
                    "value": then.map_or_else(String::new, |pair| text(&pair.value)),
                    "lease": lease_text(leased.map_or(0, |pair| pair.lease)),
                }));
            }
        }
        Ok(json!({
            "rows": rows,
            "counts": {"gone": gone, "changed": changed, "new": new},
            "next": text(&answer.next),
            "to": answer.to,
        }))
    }

    pub(super) async fn changes(self) -> Result<Value, Status> {
        let path = "/quorate.v1.Insight/Changes";
        let below = self.range()?;
        let question = wire::ChangesRequest {
            range_end: below.wire_end(),
            key: below.start,
            before: self.number("before")?,
            before_part: self.number("part")?,
            limit: self.number("limit")?,
            keys_only: self.query.is_true("keys_only"),
            deletes_only: false,
        };
        let asked = gateway::ask(self.service, path, self.headers, &question).await?;
        let answer: wire::ChangesResponse = asked.0;
        let change = |change: &wire::Change| {
            json!({
                "key": text(&change.key),
                "revision": change.revision,
                "kind": if change.deleted { "delete" } else { "put" },
                "value": (!change.deleted && !question.keys_only).then(|| text(&change.value)),
                "value_bytes": change.value_bytes,
                "version": change.version,
                "lease": lease_text(change.lease),
                "previous": change.previous,
                "by": change.user,
            })
        };
        let changes: Vec<_> = answer.changes.iter().map(change).collect();
        Ok(json!({
            "changes": changes,
            "next": answer.next,
            "part": answer.next_part,
            "oldest": answer.compact_revision,
        }))
    }

    pub(super) async fn deletions(self) -> Result<Value, Status> {
        let path = "/quorate.v1.Insight/Deletions";
        let range = self.range()?;
        let question = wire::DeletionsRequest {
            range_end: range.wire_end(),
            key: range.start,
            keys_min: self.number("min")?,
            after: self.number("after")?,
            until: 0,
            limit: DELETIONS_MAX,
        };
        let asked = gateway::ask(self.service, path, self.headers, &question).await?;
        let answer: wire::DeletionsResponse = asked.0;
        let deletion = |deletion: &wire::Deletion| {
            json!({
                "revision": deletion.revision,
                "last_revision": deletion.last_revision,
                "keys": deletion.keys,
                "requests": deletion.requests,
                "prefix": text(&deletion.prefix),
                "by": deletion.user,
            })
        };
        let with_burst = |found: &wire::Deletion| {
            let mut value = deletion(found);
            value["burst"] = found.burst.as_deref().map(deletion).into();
            value
        };
        Ok(json!({
            "deletions": answer.deletions.iter().map(with_burst).collect::<Vec<_>>(),
            "revision": answer.revision,
            "complete": answer.next == 0,
        }))
    }

    pub(super) async fn usage(self) -> Result<Value, Status> {
        let path = "/quorate.v1.Insight/Usage";
        let question = wire::UsageRequest {
            limit: 0,
            prefix: self.bytes("prefix")?,
        };
        let asked = gateway::ask(self.service, path, self.headers, &question).await?;
        let answer: wire::UsageResponse = asked.0;
        let child = |child: &wire::ChildUsage| {
            json!({
                "key": text(&child.key),
                "folder": child.folder,
                "keys": child.keys,
                "bytes": child.bytes,
            })
        };
        Ok(json!({
            "keys": answer.keys,
            "bytes": answer.bytes,
            "complete": answer.complete,
            "children": answer.children.iter().map(child).collect::<Vec<_>>(),
            "history_bytes": answer.history_bytes,
        }))
    }

    pub(super) async fn writers(self) -> Result<Value, Status> {
        let path = "/quorate.v1.Insight/Writers";
        let question = wire::WritersRequest::default();
        let asked = gateway::ask(self.service, path, self.headers, &question).await?;
        let answer: wire::WritersResponse = asked.0;
        let writers = answer.writers.iter();
        let writers: Vec<_> = writers
            .map(|it| json!({"address": it.address, "user": it.user, "writes": it.writes}))
            .collect();
        let heaviest = Vec::from_iter(answer.heaviest.iter().map(|it| {
            json!({"address": it.address, "user": it.user, "written": it.written_bytes, "listed": it.listed_bytes})
}));
        Ok(json!({"seconds": answer.seconds, "writers": writers, "heaviest": heaviest}))
    }

    /// The values of some keys at a revision. Keys that didn't exist then are omitted.
    pub(super) async fn past(self) -> Result<Value, Status> {
        let path = "/quorate.v1.Insight/Past";
        let revision = self.number("revision")?;
        let keys = self.query.all("key").map(|text| decoded("key", text));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        if keys.len() > KEYS_MAX {
            let text = format!("too many keys: the limit is {KEYS_MAX} per request");
            return Err(Status::invalid_argument(text));
        }
        let asked = keys.into_iter().map(|key| {
            let (service, headers) = (self.service.clone(), self.headers);
            async move {
                let question = wire::PastRequest {
                    key,
                    revision,
                    ..wire::PastRequest::default()
                };
                let asked = gateway::ask(service, path, headers, &question).await?;
                let answer: wire::PastResponse = asked.0;
                Ok::<_, Status>(answer.pairs)
            }
        });
        let found = try_join_all(asked).await?;
        let pairs = found.iter().flatten();
        let pairs = pairs.map(|pair| json!({"key": text(&pair.key), "value": text(&pair.value)}));
        Ok(json!({"pairs": pairs.collect::<Vec<_>>()}))
    }

    pub(super) async fn leases(self) -> Result<Value, Status> {
        let path = "/quorate.v1.Insight/Leases";
        let question = wire::LeasesRequest {
            limit: self.number("limit")?,
        };
        let asked = gateway::ask(self.service, path, self.headers, &question).await?;
        let answer: wire::LeasesResponse = asked.0;
        let lease = |lease: &wire::Lease| {
            json!({
                "id": lease_text(lease.id),
                "ttl": lease.ttl,
                "remaining": lease.remaining,
                "keys": lease.keys.iter().map(|key| text(key)).collect::<Vec<_>>(),
                "more": lease.more,
            })
        };
        let waiter = |waiter: &wire::Waiter| {
            json!({
                "key": text(&waiter.key),
                "lease": lease_text(waiter.lease),
                "value": text(&waiter.value),
                "create": waiter.create_revision,
            })
        };
        let held = answer.queues.iter().filter_map(|queue| {
            let (holder, waiting) = queue.waiters.split_first()?;
            Some(json!({
                "name": text(&queue.name),
                "election": !holder.value.is_empty(),
                "holder": waiter(holder),
                "waiting": waiting.iter().map(waiter).collect::<Vec<_>>(),
            }))
        });
        Ok(json!({
            "now": answer.unix_ms,
            "total": answer.total,
            "leases": answer.leases.iter().map(lease).collect::<Vec<_>>(),
            "held": held.collect::<Vec<_>>(),
        }))
    }
}

/// A lease ID as 16 hex digits, because it doesn't fit in a JavaScript number. Empty if there is no lease.
fn lease_text(id: i64) -> String {
    match id {
        0 => String::new(),
        id => quorate_diagnosis::frame::id_text(id.cast_unsigned()),
    }
}
