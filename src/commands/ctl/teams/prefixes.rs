//! Finds the largest folders.

use bytes::Bytes;
use quorate_client::{Client, ClientError};
use quorate_proto::quorate::{ChildUsage, UsageRequest};
use std::cmp::Reverse;

/// A folder with at least this share of its parent's bytes is expanded too, because listing only `/` or `/registry/`
/// would tell the user nothing.
const DOMINANT_PERCENT: u64 = 90;
const DEPTH_MAX: usize = 4;

#[derive(Default)]
pub(crate) struct Sizes {
    /// Largest first. A folder that was opened appears beside its children.
    pub(crate) rows: Vec<ChildUsage>,
    /// The deepest folder found by following the largest child at each level. It is a key only if the largest child at
    /// the top level is one.
    pub(crate) largest: Option<ChildUsage>,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// False if the member has stopped counting before the last key.
    pub(crate) is_complete: bool,
}

/// Lists up to `limit` children at each level.
pub(crate) async fn measure(
    client: &Client,
    mut prefix: Bytes,
    limit: u32,
) -> Result<Sizes, ClientError> {
    let mut sizes = Sizes::default();
    for depth in 0..DEPTH_MAX {
        let usage = client.usage(UsageRequest { prefix, limit }).await?;
        if depth == 0 {
            (sizes.keys, sizes.bytes, sizes.is_complete) =
                (usage.keys, usage.bytes, usage.complete);
        }
        let first = usage.children.first().filter(|it| it.folder || depth == 0);
        // Below the top level, stop if the largest child is a key. `largest` then remains the enclosing folder, and
        // only its subfolders are listed.
        let Some(first) = first.cloned() else {
            sizes
                .rows
                .extend(usage.children.into_iter().filter(|it| it.folder));
            break;
        };
        let is_dominant = first.folder && first.bytes * 100 >= usage.bytes * DOMINANT_PERCENT;
        prefix = first.key.clone();
        sizes.largest = Some(first);
        sizes.is_complete &= usage.complete;
        sizes.rows.extend(usage.children);
        if !is_dominant || !usage.complete {
            break;
        }
    }
    sizes.rows.sort_by_key(|it| Reverse(it.bytes));
    Ok(sizes)
}
