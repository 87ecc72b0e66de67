//! A running etcd or Quorate.
//!
//! Every certificate of a Kubernetes etcd can write, so nothing on the server would stop a mistake. Only this file of
//! `kubectl past` has a client, and it only reads. Tests check both.

use super::history::{Version, Versions};
use crate::client::{Client, ClientError, prefix_end};
use crate::ctl::outcome::Failure;
use crate::ctl::past::{is_foreign, watched};
use crate::ctl::session::Session;
use crate::kubernetes::{Location, Selection};
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::mvccpb::KeyValue;
use crate::proto::mvccpb::event::EventType;
use crate::proto::quorate::{ChangesRequest, Note, PastRequest};
use crate::types::Revision;
use bytes::Bytes;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The API server lists as many at a time.
const PAGE_KEYS: u32 = 500;
/// A page of large objects can take a busy etcd a while.
const TIMEOUT: Duration = Duration::from_secs(15);
const COMPACTED: &str = "required revision has been compacted";

/// A key and the end of its range.
type Range = (Bytes, Bytes);

pub(super) struct Live<'s> {
    client: Client,
    session: &'s Session,
    prefix: String,
    /// Quorate has calls for the past, which reach behind a compaction with `--undo-retention`.
    is_quorate: bool,
}

impl<'s> Live<'s> {
    /// Also returns the revisions that the server has.
    pub(super) async fn open(
        session: &'s Session,
        prefix: &str,
    ) -> Result<(Self, RangeInclusive<Revision>), Failure> {
        let global = &session.global;
        let timeout = global.command_timeout.unwrap_or(TIMEOUT);
        let client = session.client_with_timeout(&global.endpoints, timeout)?;
        let probe = RangeRequest {
            key: prefix.to_owned().into(),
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
            Err(error) if is_foreign(&error) => (oldest_in_etcd(&client, probe).await?, false),
            Err(error) => return Err(error.into()),
        };
        let newest = now.header.map_or(0, |header| header.revision).max(oldest);
        let live = Self {
            client,
            session,
            prefix: prefix.to_owned(),
            is_quorate,
        };
        Ok((live, oldest.max(1)..=newest))
    }

    pub(super) fn now(&self) -> u64 {
        self.session.env.clock.unix_ms()
    }

    /// Quorate records when revisions were written. etcd doesn't.
    pub(super) async fn notes(&self) -> Result<Option<Vec<Note>>, Failure> {
        match self.is_quorate {
            true => Ok(Some(self.client.times().await?.notes)),
            false => Ok(None),
        }
    }

    /// A namespace is one range in each folder, so this jumps from one folder's first key to the next one's.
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
        // A copy, so that the rest of the response can be freed.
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
    error.to_string().contains(COMPACTED)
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
