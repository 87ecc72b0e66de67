//! The destination's keys that the source doesn't have. The source may have deleted them while no mirror ran, or they may be
//! another program's. Only the user knows.

use super::Mirror;
use super::pages::Pages;
use crate::outcome::Failure;
use crate::print::counted;
use crate::terminal::word;
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_client::{Client, ClientError};
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use quorate_proto::mvccpb::KeyValue;

/// How many of them a message names.
const NAMED_MAX: usize = 3;

struct Extra<'m> {
    mirror: &'m Mirror,
    source: Pages<'m>,
    destination: Pages<'m>,
}

impl<'m> Extra<'m> {
    fn new(mirror: &'m Mirror, revision: Revision) -> Self {
        let keys = |prefix, revision| RangeRequest {
            keys_only: true,
            ..super::under(prefix, revision)
        };
        Self {
            mirror,
            source: Pages::new(&mirror.source, keys(&mirror.prefix, revision)),
            destination: Pages::new(&mirror.destination, keys(&mirror.new_prefix, 0)),
        }
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        let renamed = |pair: &KeyValue| self.mirror.renamed(&pair.key);
        while let Some(KeyValue { key, .. }) = self.destination.next().await? {
            while self
                .source
                .peek()
                .await?
                .is_some_and(|it| renamed(it) < key)
            {
                self.source.next().await?;
            }
            if self
                .source
                .peek()
                .await?
                .is_none_or(|it| renamed(it) != key)
            {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}

/// Describes the keys that the source doesn't have at `revision`, if there are any.
pub(super) async fn describe(
    mirror: &Mirror,
    revision: Revision,
) -> Result<Option<String>, ClientError> {
    let (mut extra, mut count, mut named) = (Extra::new(mirror, revision), 0, Vec::new());
    while let Some(key) = extra.next().await? {
        count += 1;
        if named.len() < NAMED_MAX {
            named.push(word(&key));
        }
    }
    let (keys, named) = (counted(count, "key"), named.join(", "));
    Ok((count > 0).then(|| {
        format!("the destination has {keys} that the source doesn't have, starting with {named}")
    }))
}

/// Deletes those keys, and returns their number.
pub(super) async fn prune(mirror: &Mirror, revision: Revision) -> Result<u64, Failure> {
    if contains_source(mirror).await? {
        return Err(Failure::error(
            "--prune would delete the source's own keys, because the destination is the same cluster: choose a \
             --dest-prefix that doesn't overlap with --prefix",
        ));
    }
    let (mut extra, mut count) = (Extra::new(mirror, revision), 0);
    while let Some(key) = extra.next().await? {
        let request = DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        };
        mirror.destination.delete_range(request).await?;
        count += 1;
    }
    Ok(count)
}

/// Whether one prefix contains the other, and both are in one cluster. All clusters with default flags have the same ID, so
/// this also compares a key in the overlap.
async fn contains_source(mirror: &Mirror) -> Result<bool, ClientError> {
    let mut prefixes = [&mirror.prefix, &mirror.new_prefix];
    prefixes.sort();
    let [outer, inner] = prefixes;
    if outer == inner || !inner.starts_with(outer) {
        return Ok(false);
    }
    let first = async |client: &Client| {
        let request = RangeRequest {
            limit: 1,
            ..super::under(inner, 0)
        };
        let answer = client.range(request).await?;
        let key = answer
            .kvs
            .first()
            .map(|it| (it.key.clone(), it.create_revision));
        Ok::<_, ClientError>(key.map(|key| (answer.header.map(|it| it.cluster_id), key)))
    };
    let there = first(&mirror.destination).await?;
    Ok(there.is_some() && there == first(&mirror.source).await?)
}
