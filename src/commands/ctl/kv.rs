//! `get`, `put` and `compaction`, and the requests that options turn into.

use super::options::{Compaction, Del, Get, Put};
use super::outcome::{Done, Failure, complain};
use super::print::{Answer, Format};
use super::session::{Session, input};
use super::{go, terminal};
use bytes::Bytes;
use quorate_client::{ClientError, prefix_end};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest,
};
use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;
use tonic::Code;

const BOTH_RANGES: &str = "`--prefix` and `--from-key` cannot be set at the same time, choose one";
const TOO_MANY: &str =
    "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
const PUT_ARGUMENTS: &str = "put command needs 1 argument and input from stdin or 2 arguments";

pub(super) async fn get(session: &Session, options: &Get) -> Result<Done, Failure> {
    let request = range_request(options)?;
    if options.count_only && session.format != Format::Fields {
        return Err(Failure::bad_arguments(
            "--count-only is only for `--write-out=fields`",
        ));
    }
    let is_folder = request.range_end.is_empty() && request.key.ends_with(b"/");
    let response = match options.stream {
        true => session.client().await?.range_stream(request).await?,
        false => session.client().await?.range(request).await?,
    };
    if options.print_value_only && session.format != Format::Simple {
        return Err(Failure::bad_arguments(
            "print-value-only is only for `--write-out=simple`",
        ));
    }
    if is_folder && response.count == 0 && session.is_friendly() {
        session.advise("no key has exactly this name. Add --prefix to get the keys that start with it, or list them with `ls`.");
    }
    session.print(&Answer::Range(response, options.print_value_only))
}

pub(super) async fn put(session: &Session, options: &Put) -> Result<Done, Failure> {
    let mut request = put_request(options)?;
    let client = session.client().await?;
    let Some(ttl) = options.ttl else {
        return session.print(&Answer::Put(client.put(request).await?));
    };
    let lease = client.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?;
    request.lease = lease.id;
    let response = client.put(request).await;
    match &response {
        Ok(_) if lease.ttl > ttl => {
            session.advise(format!(
                "the key expires in {}s, which is this cluster's shortest TTL.",
                lease.ttl
            ));
        }
        Err(error) if is_rejection(error) => {
            // If this fails too, the lease expires by itself.
            client
                .lease_revoke(LeaseRevokeRequest { id: lease.id })
                .await
                .unwrap_or_default();
        }
        _ => {}
    }
    session.print(&Answer::Put(response?))
}

/// Whether a put certainly had no effect. Only then is it safe to revoke its lease, because that would delete the key
/// if it had been written.
fn is_rejection(error: &ClientError) -> bool {
    matches!(error, ClientError::Status(status) if matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied))
}

pub(super) async fn compaction(session: &Session, options: &Compaction) -> Result<Done, Failure> {
    let [revision] = options.arguments.as_slice() else {
        return Err(Failure::bad_arguments(
            "compaction command needs 1 argument",
        ));
    };
    let revision = go::parse_int(revision, 10).map_err(Failure::error)?;
    let request = CompactionRequest {
        revision,
        physical: options.physical,
    };
    session.client().await?.compact(request).await?;
    // etcdctl prints this line in every output format.
    let stdout = format!("compacted revision {revision}\n").into_bytes();
    Ok(Done::text(stdout))
}

pub(super) fn range_request(options: &Get) -> Result<RangeRequest, Failure> {
    let Some(key) = options.arguments.first() else {
        return Err(Failure::bad_arguments(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    };
    if options.prefix && options.from_key {
        return Err(Failure::bad_arguments(BOTH_RANGES));
    }
    if options.keys_only && options.count_only {
        return Err(Failure::bad_arguments(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        ));
    }
    let serializable = is_serializable(&options.consistency)?;
    let end = options.arguments.get(1);
    if end.is_some() && (options.prefix || options.from_key) {
        return Err(Failure::bad_arguments(TOO_MANY));
    }
    let order = match options.order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => {
            return Err(Failure::bad_feature(format!(
                "bad sort order {}",
                options.order
            )));
        }
    };
    let target = match options.sort_by.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => {
            return Err(Failure::bad_feature(format!(
                "bad sort target {}",
                options.sort_by
            )));
        }
    };
    check_bounds("Create", options.min_create_rev, options.max_create_rev)?;
    check_bounds("Mod", options.min_mod_rev, options.max_mod_rev)?;
    // The server returns keys in ascending order anyway, and an explicit sort would make it read the whole range.
    let is_default = order == SortOrder::Ascend && target == SortTarget::Key;
    let order = if is_default { SortOrder::None } else { order };
    let (key, range_end) = range(key, end, options.prefix, options.from_key);
    Ok(RangeRequest {
        key,
        range_end,
        limit: options.limit,
        revision: options.rev.max(0),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable,
        keys_only: options.keys_only,
        count_only: options.count_only,
        min_create_revision: options.min_create_rev.max(0),
        max_create_revision: options.max_create_rev.max(0),
        min_mod_revision: options.min_mod_rev.max(0),
        max_mod_revision: options.max_mod_rev.max(0),
    })
}

/// Rejects a revision filter that nothing can match, in etcdctl's wording.
fn check_bounds(kind: &str, min: i64, max: i64) -> Result<(), Failure> {
    match max > 0 && min > max {
        true => Err(Failure::bad_feature(format!(
            "getMin{kind}Rev(={min}) > getMax{kind}Rev(={max})"
        ))),
        false => Ok(()),
    }
}

/// Parses `--consistency`.
pub(super) fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(Failure::bad_feature(format!(
            "unknown consistency flag {}",
            go::quote(other.as_bytes())
        ))),
    }
}

pub(super) fn put_request(options: &Put) -> Result<PutRequest, Failure> {
    let Some(key) = options.arguments.first() else {
        return Err(Failure::bad_arguments(PUT_ARGUMENTS));
    };
    let given = options.arguments.get(1);
    let value = match given {
        Some(_) if options.ignore_value => {
            return Err(Failure::bad_arguments(
                "put command needs only 1 argument when 'ignore-value' is set",
            ));
        }
        Some(value) => bytes_of(value),
        None if options.ignore_value => Bytes::new(),
        None if input::is_shell() => {
            return Err(Failure::bad_arguments("put needs a key and a value"));
        }
        None => from_stdin()?,
    };
    let lease = go::parse_int(&options.lease, 16).map_err(|why| {
        Failure::bad_arguments(format!("bad lease ID ({why}), expecting ID in Hex"))
    })?;
    Ok(PutRequest {
        key: bytes_of(key),
        value,
        lease,
        prev_kv: options.prev_kv,
        ignore_value: options.ignore_value,
        ignore_lease: options.ignore_lease,
    })
}

fn from_stdin() -> Result<Bytes, Failure> {
    if terminal::is_stderr() && std::io::stdin().is_terminal() {
        complain("Reading the value from standard input. Press Ctrl-D to finish.");
    }
    let mut value = Vec::new();
    match std::io::stdin().read_to_end(&mut value) {
        Ok(length) if length > 0 => Ok(value.into()),
        _ => Err(Failure::bad_arguments(PUT_ARGUMENTS)),
    }
}

pub(super) fn delete_request(options: &Del) -> Result<DeleteRangeRequest, Failure> {
    let (key, end) = match options.arguments.as_slice() {
        [key] => (key, None),
        [key, end] => (key, Some(end)),
        _ => {
            return Err(Failure::bad_arguments(
                "del command needs one argument as key and an optional argument as range_end",
            ));
        }
    };
    if options.prefix && options.from_key {
        return Err(Failure::bad_arguments(BOTH_RANGES));
    }
    if end.is_some() && (options.prefix || options.from_key) {
        return Err(Failure::bad_arguments(TOO_MANY));
    }
    let (key, range_end) = range(key, end, options.prefix, options.from_key);
    Ok(DeleteRangeRequest {
        key,
        range_end,
        prev_kv: options.prev_kv,
    })
}

/// The raw bytes of an argument, which need not be UTF-8.
pub(super) fn bytes_of(word: &OsStr) -> Bytes {
    Bytes::copy_from_slice(word.as_bytes())
}

/// The key and the range end of a request. An empty key with `prefix` or `from_key` selects all keys.
pub(super) fn range(
    key: &OsStr,
    end: Option<&OsString>,
    prefix: bool,
    from_key: bool,
) -> (Bytes, Bytes) {
    const ZERO: Bytes = Bytes::from_static(b"\0");
    let key = bytes_of(key);
    match (prefix, from_key) {
        (false, false) => (key, end.map_or_else(Bytes::new, |end| bytes_of(end))),
        _ if key.is_empty() => (ZERO, ZERO),
        (true, _) => {
            let end = prefix_end(&key);
            (key, end)
        }
        (false, true) => (key, ZERO),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_prefix_selects_all_keys() {
        let all = (Bytes::from("\0"), Bytes::from("\0"));
        let word = OsStr::new;
        assert_eq!(range(word(""), None, true, false), all);
        assert_eq!(range(word(""), None, false, true), all);
        let from_k = ("k".into(), "\0".into());
        assert_eq!(range(word("k"), None, false, true), from_k);
        let end = OsString::from("m");
        assert_eq!(
            range(word("k"), Some(&end), false, false),
            ("k".into(), "m".into())
        );
    }
}
