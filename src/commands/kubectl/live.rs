//! Reads from a running etcd or Quorate.
//!
//! Every client certificate for a Kubernetes etcd grants write access, so the server would not stop an accidental
//! write. This is therefore the only file of `kubectl past` that has a client, and it only reads. Tests check both
//! rules.

use super::access::Access;
use super::history::{Version, Versions};
use crate::kubernetes::location::NAMESPACES;
use crate::kubernetes::{Location, Selection};
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_client::{Client, ClientError, Reason, prefix_end};
use quorate_ctl::outcome::Failure;
use quorate_ctl::past::{is_unimplemented, watched};
use quorate_ctl::session::Session;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::quorate::{ChangesRequest, LineageRequest, PastRequest, TimesResponse};
use quorate_store::history::History;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The number of keys per page, which is the page size that the API server uses.
const PAGE_KEYS: u32 = 500;
/// The request timeout. A busy etcd can take a while to return a page of large objects.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The limit on requests in the search for the API server's prefix.
const SEARCH_REQUESTS_MAX: usize = 200;

/// A key and the end of its range.
type Range = (Bytes, Bytes);

pub(super) struct Live<'s> {
    client: Client,
    session: &'s Session,
    prefix: String,
    /// Whether the server is Quorate, whose history calls can read compacted revisions that `--undo-retention` has
    /// kept.
    is_quorate: bool,
}

impl<'s> Live<'s> {
    /// Connects to the server. Also returns the range of revisions that it can serve.
    pub(super) async fn open(
        session: &'s Session,
        access: &mut Access,
    ) -> Result<(Self, RangeInclusive<Revision>), Failure> {
        let global = &session.global;
        let timeout = global.command_timeout.unwrap_or(TIMEOUT);
        let client = session.client_with_timeout(&global.endpoints, timeout)?;
        let probe = RangeRequest {
            key: access.prefix.clone().into(),
            ..RangeRequest::default()
        };
        let now = client.range(probe.clone()).await?;
        let request = ChangesRequest {
            key: probe.key.clone(),
            before: 1,
            ..ChangesRequest::default()
        };
        let (oldest, is_quorate) = match client.changes(request).await {
            Ok(answer) => (answer.compact_revision, true),
            Err(error) if is_unimplemented(&error) => {
                (oldest_in_etcd(&client, probe).await?, false)
            }
            Err(error) => return Err(error.into()),
        };
        let newest = now.header.map_or(0, |header| header.revision).max(oldest);
        let found = prefixes(&client, &access.prefix).await?;
        access.check_prefix(&found);
        let live = Self {
            client,
            session,
            prefix: access.prefix.clone(),
            is_quorate,
        };
        Ok((live, oldest.max(1)..=newest))
    }

    pub(super) fn now(&self) -> u64 {
        self.session.env.clock.unix_ms()
    }

    /// Quorate describes its history. etcd doesn't.
    pub(super) async fn lineage(&self) -> Result<Option<History>, Failure> {
        if !self.is_quorate {
            return Ok(None);
        }
        match self.client.lineage(LineageRequest {}).await {
            // This is a member of an older release.
            Err(error) if is_unimplemented(&error) => Ok(None),
            answer => Ok(History::decode(&answer?.history)),
        }
    }

    /// Quorate records when revisions were written. etcd doesn't.
    pub(super) async fn times(&self) -> Result<Option<TimesResponse>, Failure> {
        match self.is_quorate {
            true => Ok(Some(self.client.times().await?)),
            false => Ok(None),
        }
    }

    /// Reads the selected objects at a revision. A namespace's objects form one key range in each resource folder, so
    /// this skips from the first key of one folder to the first key of the next.
    pub(super) async fn state(
        &self,
        selection: &Selection,
        at: Revision,
    ) -> Result<Versions, Failure> {
        let (mut rest, mut versions) = (self.range_of(selection), Vec::new());
        while let Some(first) = self.page(&rest, at, 1).await?.0.pop() {
            let Some(sample) = Location::of(&first.key, &self.prefix) else {
                rest.0 = successor(&first.key);
                continue;
            };
            rest.0 = prefix_end(format!("{}{}/", self.prefix, sample.folder).as_bytes());
            let mut range = selection
                .key_prefix(&sample, &self.prefix)
                .map(prefix_range);
            while let Some((start, end)) = range {
                let (pairs, has_more) = self.page(&(start, end.clone()), at, PAGE_KEYS).await?;
                let last = pairs.last().filter(|_| has_more);
                range = last.map(|last| (successor(&last.key), end));
                versions.extend(pairs.into_iter().filter_map(|pair| {
                    self.select(selection, &pair.key, pair.mod_revision, Some(pair.value))
                }));
            }
        }
        Ok(versions)
    }

    pub(super) async fn changes(
        &self,
        selection: &Selection,
        after: Revision,
        until: Revision,
    ) -> Result<Versions, Failure> {
        let (range, mut versions) = (self.range_of(selection), Vec::new());
        if !self.is_quorate {
            let replay = watched::replay(&self.client, &range, after + 1..=until, |event| {
                let is_put = event.r#type() == EventType::Put;
                let pair = event.kv.unwrap_or_default();
                let value = is_put.then_some(pair.value);
                versions.extend(self.select(selection, &pair.key, pair.mod_revision, value));
            });
            return replay.await?.map_or(Ok(versions), |_| Err(compacted()));
        }
        let mut before = (until + 1, 0);
        while before > (after + 1, 0) {
            let request = ChangesRequest {
                key: range.0.clone(),
                range_end: range.1.clone(),
                before: before.0,
                before_part: before.1,
                ..ChangesRequest::default()
            };
            let page = self.client.changes(request).await?;
            if page.compact_revision > after {
                return Err(compacted());
            }
            before = (page.next, page.next_part);
            let changes = page.changes.into_iter().filter(|it| it.revision > after);
            versions.extend(changes.filter_map(|change| {
                let value = (!change.deleted).then_some(change.value);
                self.select(selection, &change.key, change.revision, value)
            }));
        }
        versions.reverse();
        Ok(versions)
    }

    fn range_of(&self, selection: &Selection) -> Range {
        let folder = selection.folder.as_ref().map(|it| format!("{it}/"));
        prefix_range(self.prefix.clone() + &folder.unwrap_or_default())
    }

    fn select(
        &self,
        selection: &Selection,
        key: &[u8],
        revision: Revision,
        value: Option<Bytes>,
    ) -> Option<(Location, Version)> {
        let location = Location::of(key, &self.prefix).filter(|it| selection.contains(it))?;
        // Copy the value, so that the rest of the response's buffer can be freed.
        let value = value.map(|value| Bytes::copy_from_slice(&value));
        Some((location, Version { revision, value }))
    }

    /// The first pairs of a range, and whether there are more.
    async fn page(
        &self,
        range: &Range,
        revision: Revision,
        limit: u32,
    ) -> Result<(Vec<KeyValue>, bool), Failure> {
        let (key, range_end) = range.clone();
        if key >= range_end {
            return Ok((Vec::new(), false));
        }
        let page = if self.is_quorate {
            let request = PastRequest {
                key,
                range_end,
                revision,
                limit,
            };
            self.client
                .past(request)
                .await
                .map(|it| (it.pairs, it.more))
        } else {
            let request = RangeRequest {
                key,
                range_end,
                revision,
                limit: limit.into(),
                ..RangeRequest::default()
            };
            self.client.range(request).await.map(|it| (it.kvs, it.more))
        };
        page.map_err(|error| match is_compacted(&error) {
            true => compacted(),
            false => error.into(),
        })
    }
}

/// The key prefixes under which there are namespaces. This searches for other prefixes only if `expected` has none.
async fn prefixes(client: &Client, expected: &str) -> Result<BTreeSet<String>, Failure> {
    let namespaces = |prefix: &str| prefix_range(format!("{prefix}{NAMESPACES}/"));
    if first_key(client, namespaces(expected)).await?.is_some() {
        return Ok(BTreeSet::from([expected.to_owned()]));
    }
    let (mut rest, mut found) = (prefix_range("/".to_owned()), BTreeSet::new());
    let mut requests = 0;
    // A user whose role covers only part of the keys can't search, and gets the advice to check the prefix.
    while let Ok(Some(key)) = first_key(client, rest.clone()).await {
        // Look for namespaces under each parent directory of the key. Then skip past the cluster that was found, or
        // else past the key's whole top-level directory.
        let text = str::from_utf8(&key).unwrap_or_default();
        let directories: Vec<&str> = text.match_indices('/').map(|it| &text[..=it.0]).collect();
        requests += 1 + directories.len();
        if requests > SEARCH_REQUESTS_MAX {
            return Ok(BTreeSet::new());
        }
        let mut skipped = directories.get(1).copied();
        for directory in directories {
            if first_key(client, namespaces(directory)).await?.is_some() {
                found.insert(directory.to_owned());
                skipped = Some(directory);
                break;
            }
        }
        rest.0 = skipped.map_or_else(|| successor(&key), |it| prefix_end(it.as_bytes()));
    }
    Ok(found)
}

async fn first_key(client: &Client, (key, range_end): Range) -> Result<Option<Bytes>, Failure> {
    if key >= range_end {
        return Ok(None);
    }
    let request = RangeRequest {
        key,
        range_end,
        limit: 1,
        keys_only: true,
        ..RangeRequest::default()
    };
    let mut pairs = client.range(request).await?.kvs;
    Ok(pairs.pop().map(|pair| pair.key))
}

async fn oldest_in_etcd(client: &Client, probe: RangeRequest) -> Result<Revision, Failure> {
    let first = RangeRequest {
        revision: 1,
        ..probe
    };
    match client.range(first.clone()).await {
        Ok(_) => Ok(1),
        Err(error) if is_compacted(&error) => {
            let oldest = watched::oldest_revision(client, &first).await;
            oldest.ok_or_else(|| Failure::error("etcd did not report its oldest revision in time"))
        }
        Err(error) => Err(error.into()),
    }
}

fn is_compacted(error: &ClientError) -> bool {
    error.reason() == Reason::Compacted
}

fn compacted() -> Failure {
    Failure::error("the history was compacted while it was being read. Run the command again")
}

fn prefix_range(prefix: String) -> Range {
    let end = prefix_end(prefix.as_bytes());
    (prefix.into(), end)
}

fn successor(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}
