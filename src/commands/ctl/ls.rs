//! `ls`: the keys and folders directly under a prefix. A folder is the part of a key up to the next `/`. For example,
//! under `a/`, the key `a/b/c` is in the folder `a/b/`.

use super::kv::{bytes_of, range};
use super::options::Ls;
use super::outcome::{Done, Failure};
use super::past::is_unimplemented;
use super::print::{Format, counted};
use super::session::Session;
use super::{go, terminal};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_client::{Client, ClientError, prefix_end};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::quorate::{Child, ChildrenRequest};
use serde_json::json;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

const PAGE_MAX: u32 = 1000;
/// The smallest page of a scan. A few unneeded keys cost less than another request.
const PAGE_MIN: i64 = 16;

pub(super) async fn run(session: &Session, options: &Ls) -> Result<Done, Failure> {
    let prefix = match options.arguments.as_slice() {
        [] => Bytes::new(),
        [prefix] => bytes_of(prefix),
        _ => return Err(Failure::bad_arguments("ls takes at most one prefix")),
    };
    if matches!(session.format, Format::Fields | Format::Protobuf) {
        return Err(Failure::bad_feature(
            "ls supports only the output formats simple, table and json",
        ));
    }
    let found = children(session.client().await?, &prefix, usize::MAX).await?;
    let in_hex = |key: &[u8]| String::from_iter(key.iter().map(|byte| format!("\\x{byte:02x}")));
    let hex = |child: &Child| session.global.hex.then(|| in_hex(&child.key));
    if session.format == Format::Json {
        let entry = |it: &Child| json!({"key": STANDARD.encode(&it.key), "folder": is_folder(&prefix, &it.key)});
        let all = json!({"children": Vec::from_iter(found.iter().map(entry))});
        return Ok(Done::text(format!("{all}\n")));
    }
    if session.format == Format::Table || session.is_friendly() {
        let row = |it: &Child| [hex(it).unwrap_or_else(|| terminal::word(&it.key)), size(it)];
        return Ok(Done::text(terminal::columns(
            ["KEY", "SIZE"],
            found.iter().map(row),
        )));
    }
    let mut lines = Vec::new();
    for child in &found {
        lines.extend(hex(child).map_or_else(|| child.key.to_vec(), String::into_bytes));
        lines.push(b'\n');
    }
    Ok(Done::text(lines))
}

/// A child's size or number of keys, as text. It is empty after a [`scan`], which finds only the names.
fn size(child: &Child) -> String {
    match (child.count, child.mod_revision) {
        (0, 0) => String::new(),
        (0, _) => go::size(child.value_bytes.cast_signed()),
        (keys, _) => counted(keys.cast_unsigned(), "key"),
    }
}

pub(super) fn is_folder(prefix: &[u8], child: &[u8]) -> bool {
    child.len() > prefix.len() && child.ends_with(b"/")
}

/// The children of `prefix` in order, reflecting every write that finished earlier. Stops once it has `enough`.
pub(super) async fn children(
    client: &Client,
    prefix: &Bytes,
    enough: usize,
) -> Result<Vec<Child>, ClientError> {
    let barrier = RangeRequest {
        key: all_under(prefix).key,
        count_only: true,
        ..RangeRequest::default()
    };
    let current = client
        .range(barrier)
        .await?
        .header
        .unwrap_or_default()
        .revision;
    let mut found: Vec<Child> = Vec::new();
    loop {
        let request = ChildrenRequest {
            prefix: prefix.clone(),
            after: found.last().map(|it| it.key.clone()).unwrap_or_default(),
            limit: PAGE_MAX,
        };
        match client.children(request).await {
            Ok(page) if page.revision >= current => {
                found.extend(page.children);
                if !page.more || found.len() >= enough {
                    return Ok(found);
                }
            }
            Err(error) if !is_unimplemented(&error) => return Err(error),
            // The server is etcd, or a member that is behind.
            _ => return scan(prefix, enough, async |request| client.range(request).await).await,
        }
    }
}

fn all_under(prefix: &[u8]) -> RangeRequest {
    let (key, range_end) = range(OsStr::from_bytes(prefix), None, true, false);
    RangeRequest {
        key,
        range_end,
        limit: PAGE_MIN,
        keys_only: true,
        ..RangeRequest::default()
    }
}

/// Finds the children with etcd's API. Each request starts after the last child, so it skips the rest of a folder. Pages
/// grow only while most of their keys are new children.
async fn scan(
    prefix: &[u8],
    enough: usize,
    mut read: impl AsyncFnMut(RangeRequest) -> Result<RangeResponse, ClientError>,
) -> Result<Vec<Child>, ClientError> {
    let (mut request, mut found) = (all_under(prefix), Vec::<Child>::new());
    loop {
        let page = read(request.clone()).await?;
        let mut added = 0;
        for pair in page.kvs {
            let slash = pair
                .key
                .iter()
                .skip(prefix.len())
                .position(|it| *it == b'/');
            let key = pair
                .key
                .slice(..slash.map_or(pair.key.len(), |at| prefix.len() + at + 1));
            if found.last().is_none_or(|last| last.key != key) {
                found.push(Child {
                    key,
                    ..Child::default()
                });
                added += 1;
            }
        }
        let continues = page.more && added > 0 && found.len() < enough;
        let Some(last) = found.last().filter(|_| continues) else {
            return Ok(found);
        };
        request.key = match is_folder(prefix, &last.key) {
            true => prefix_end(&last.key),
            false => [&last.key[..], b"\0"].concat().into(),
        };
        request.limit = i64::clamp(added * 2, PAGE_MIN, PAGE_MAX.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::mvccpb::KeyValue;
    use std::collections::BTreeSet;

    /// The children, the number of requests, and the number of keys that they returned.
    async fn scanned(keys: &BTreeSet<Bytes>, prefix: &str) -> (Vec<Bytes>, usize, usize) {
        let (mut requests, mut returned) = (0, 0);
        let read = async |request: RangeRequest| {
            let end = request.range_end;
            let rest = keys
                .range(request.key..)
                .take_while(|key| end == "\0" || **key < end);
            let mut rest = rest.map(|key| KeyValue {
                key: key.clone(),
                ..KeyValue::default()
            });
            let kvs = Vec::from_iter(rest.by_ref().take(request.limit.try_into().unwrap()));
            requests += 1;
            returned += kvs.len();
            Ok(RangeResponse {
                kvs,
                more: rest.next().is_some(),
                ..RangeResponse::default()
            })
        };
        let found = scan(prefix.as_bytes(), usize::MAX, read).await.unwrap();
        (
            found.into_iter().map(|it| it.key).collect(),
            requests,
            returned,
        )
    }

    #[tokio::test]
    async fn scan_skips_the_contents_of_folders() {
        let mut keys = BTreeSet::from(["/", "a", "a/", "a//", "a0", "b/c/d"].map(Bytes::from));
        keys.extend((0..5000).map(|number| Bytes::from(format!("a/big/{number}"))));
        let (found, requests, returned) = scanned(&keys, "").await;
        assert_eq!(found, ["/", "a", "a/", "a0", "b/"]);
        assert_eq!((requests, returned), (2, 18));
        assert_eq!(scanned(&keys, "a/").await.0, ["a/", "a//", "a/big/"]);
        assert!(scanned(&keys, "c").await.0.is_empty());
        let (found, requests, returned) = scanned(&keys, "a/big/").await;
        assert_eq!((found.len(), requests, returned), (5000, 10, 5000));
    }
}
