//! The destination's keys that the source doesn't have. The source may have deleted them while no mirror ran, or they may be
//! another program's. Only the user knows.

use super::pages::Pages;
use super::sides::{Sides, under};
use crate::outcome::Failure;
use crate::print::counted;
use crate::terminal::word;
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_client::ClientError;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use quorate_proto::mvccpb::KeyValue;

/// How many of them a message names.
const NAMED_MAX: usize = 3;

struct Extra<'m> {
    sides: &'m Sides,
    source: Pages<'m>,
    destination: Pages<'m>,
}

impl<'m> Extra<'m> {
    fn new(sides: &'m Sides, revision: Revision) -> Self {
        let keys = |prefix, revision| RangeRequest {
            keys_only: true,
            ..under(prefix, revision)
        };
        Self {
            sides,
            source: Pages::new(&sides.source, keys(&sides.prefix, revision)),
            destination: Pages::new(&sides.destination, keys(&sides.new_prefix, 0)),
        }
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        let renamed = |pair: &KeyValue| self.sides.renamed(&pair.key);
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
    sides: &Sides,
    revision: Revision,
) -> Result<Option<String>, ClientError> {
    let (mut extra, mut count, mut named) = (Extra::new(sides, revision), 0, Vec::new());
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
pub(super) async fn prune(sides: &Sides, revision: Revision) -> Result<u64, Failure> {
    let (mut extra, mut count) = (Extra::new(sides, revision), 0);
    while let Some(key) = extra.next().await? {
        let request = DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        };
        sides.destination.delete_range(request).await?;
        count += 1;
    }
    Ok(count)
}
