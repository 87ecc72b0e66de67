//! The output of `history` and `diff` with `-w json`. As in etcdctl, keys and values are in base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_base::types::Revision;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate::{Change, Difference};
use serde_json::{Value, json};

/// `more` is true if the limit left out older changes. `compact_revision` is 0 unless older changes are missing because
/// of a compaction.
pub(super) fn history(changes: &[String], more: bool, compact_revision: Revision) -> String {
    let changes = changes.join(",");
    format!("{{\"changes\":[{changes}],\"more\":{more},\"compact_revision\":{compact_revision}}}\n")
}

pub(super) fn change(change: &Change, time: Option<&str>) -> String {
    let mut object = json!({
        "type": if change.deleted { "DELETE" } else { "PUT" },
        "revision": change.revision,
        "time": time,
        "key": STANDARD.encode(&change.key),
        "user": change.user,
    });
    if !change.deleted {
        object["value"] = STANDARD.encode(&change.value).into();
        object["version"] = change.version.into();
        object["lease"] = change.lease.into();
    }
    object.to_string()
}

/// The start of a diff's JSON. A diff can be arbitrarily large, so it is streamed: first this text, then the
/// differences separated by commas, and finally [`DIFF_END`].
pub(super) fn diff_start(from: Revision, to: Revision) -> String {
    format!("{{\"from\":{from},\"to\":{to},\"differences\":[")
}

pub(super) const DIFF_END: &str = "]}\n";

pub(super) fn difference(key: &[u8], difference: &Difference) -> String {
    let kind = match (&difference.then, &difference.now) {
        (None, _) => "CREATED",
        (_, None) => "DELETED",
        _ => "CHANGED",
    };
    let object = json!({
        "type": kind,
        "key": STANDARD.encode(key),
        "old": difference.then.as_ref().map(version),
        "new": difference.now.as_ref().map(version),
    });
    object.to_string()
}

fn version(pair: &KeyValue) -> Value {
    json!({
        "value": STANDARD.encode(&pair.value),
        "create_revision": pair.create_revision,
        "mod_revision": pair.mod_revision,
        "version": pair.version,
        "lease": pair.lease,
    })
}
