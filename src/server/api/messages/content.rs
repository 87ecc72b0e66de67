//! Formats requests as etcd's log does: keys in full, but only the sizes of values (etcd's
//! `api/etcdserverpb/raft_internal_stringer.go`).

use quorate_base::escape;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use std::fmt::{Display, Write};

/// Protobuf's text format, in one line; fields with their defaults are left out.
#[derive(Default)]
struct Fields(String);

impl Fields {
    fn field(mut self, name: &str, value: impl Display) -> Self {
        let space = if self.0.is_empty() { "" } else { " " };
        // Writing to a String cannot fail.
        write!(self.0, "{space}{name}:{value}").unwrap_or_default();
        self
    }

    fn bytes(self, name: &str, value: &[u8]) -> Self {
        match value {
            [] => self,
            value => self.field(name, escape::quoted(value)),
        }
    }

    fn number(self, name: &str, value: i64) -> Self {
        match value {
            0 => self,
            value => self.field(name, value),
        }
    }

    fn flag(self, name: &str, value: bool) -> Self {
        match value {
            true => self.field(name, value),
            false => self,
        }
    }

    /// Adds an enum field. `known` is the name of its value, if it has one.
    fn word(self, name: &str, value: i32, known: Option<&str>) -> Self {
        match (value, known) {
            (0, _) => self,
            (_, Some(known)) => self.field(name, known),
            (value, None) => self.field(name, value),
        }
    }
}

pub(in crate::api) fn range(request: &RangeRequest) -> String {
    let order = SortOrder::try_from(request.sort_order).ok();
    let target = SortTarget::try_from(request.sort_target).ok();
    Fields::default()
        .bytes("key", &request.key)
        .bytes("range_end", &request.range_end)
        .number("limit", request.limit)
        .number("revision", request.revision)
        .word(
            "sort_order",
            request.sort_order,
            order.map(|order| order.as_str_name()),
        )
        .word(
            "sort_target",
            request.sort_target,
            target.map(|target| target.as_str_name()),
        )
        .flag("serializable", request.serializable)
        .flag("keys_only", request.keys_only)
        .flag("count_only", request.count_only)
        .number("min_mod_revision", request.min_mod_revision)
        .number("max_mod_revision", request.max_mod_revision)
        .number("min_create_revision", request.min_create_revision)
        .number("max_create_revision", request.max_create_revision)
        .0
}

fn length(value: &[u8]) -> i64 {
    i64::try_from(value.len()).unwrap_or(i64::MAX)
}

pub(in crate::api) fn put(request: &PutRequest) -> String {
    let fields = Fields::default()
        .bytes("key", &request.key)
        .number("value_size", length(&request.value))
        .number("lease", request.lease)
        .flag("prev_kv", request.prev_kv)
        .flag("ignore_value", request.ignore_value)
        .flag("ignore_lease", request.ignore_lease);
    // etcd formats puts with the old protobuf library, which leaves a trailing space.
    fields.0 + " "
}

pub(in crate::api) fn delete_range(request: &DeleteRangeRequest) -> String {
    Fields::default()
        .bytes("key", &request.key)
        .bytes("range_end", &request.range_end)
        .flag("prev_kv", request.prev_kv)
        .0
}

pub(in crate::api) fn txn(request: &TxnRequest) -> String {
    let joined = |parts: Vec<String>| parts.join(" ");
    let operations = |list: &[RequestOp]| joined(list.iter().map(operation).collect());
    format!(
        "compare:<{}> success:<{}> failure:<{}>",
        joined(request.compare.iter().map(compare).collect()),
        operations(&request.success),
        operations(&request.failure),
    )
}

fn operation(operation: &RequestOp) -> String {
    match &operation.request {
        Some(Request::RequestPut(request)) => format!("request_put:<{}>", put(request)),
        Some(Request::RequestTxn(request)) => format!("request_txn:<{}>", txn(request)),
        Some(Request::RequestRange(request)) => format!("request_range:{{{}}}", range(request)),
        Some(Request::RequestDeleteRange(request)) => {
            format!("request_delete_range:{{{}}}", delete_range(request))
        }
        None => String::new(),
    }
}

fn compare(compare: &Compare) -> String {
    let result = CompareResult::try_from(compare.result).ok();
    let target = CompareTarget::try_from(compare.target).ok();
    let fields = Fields::default()
        .word(
            "result",
            compare.result,
            result.map(|result| result.as_str_name()),
        )
        .word(
            "target",
            compare.target,
            target.map(|target| target.as_str_name()),
        )
        .bytes("key", &compare.key);
    let fields = match &compare.target_union {
        Some(TargetUnion::Version(number)) => fields.field("version", number),
        Some(TargetUnion::CreateRevision(number)) => fields.field("create_revision", number),
        Some(TargetUnion::ModRevision(number)) => fields.field("mod_revision", number),
        Some(TargetUnion::Lease(number)) => fields.field("lease", number),
        Some(TargetUnion::Value(value)) => fields.number("value_size", length(value)),
        None => fields,
    };
    fields.bytes("range_end", &compare.range_end).0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected texts come from etcd 3.7.1, except for the spacing between fields, which varies between its builds.
    #[test]
    fn requests_are_formatted_as_in_etcd_log() {
        let request = RangeRequest {
            key: "a".into(),
            range_end: "z\0\"".into(),
            limit: 3,
            sort_target: SortTarget::Value.into(),
            keys_only: true,
            ..RangeRequest::default()
        };
        let text = r#"key:"a" range_end:"z\x00\"" limit:3 sort_target:VALUE keys_only:true"#;
        assert_eq!(range(&request), text);
        let put_of = |key: &'static str, value: &'static str| PutRequest {
            key: key.into(),
            value: value.into(),
            ..PutRequest::default()
        };
        assert_eq!(put(&put_of("a", "hello")), r#"key:"a" value_size:5 "#);
        let compare_of = |key: &'static str, result: CompareResult, target, union| Compare {
            key: key.into(),
            result: result.into(),
            target: CompareTarget::into(target),
            target_union: Some(union),
            ..Compare::default()
        };
        let value = TargetUnion::Value("hello".into());
        let revision = TargetUnion::ModRevision(3);
        let operation = |request| RequestOp {
            request: Some(request),
        };
        let request = TxnRequest {
            compare: vec![
                compare_of("a", CompareResult::Equal, CompareTarget::Value, value),
                compare_of("b", CompareResult::Greater, CompareTarget::Mod, revision),
            ],
            success: vec![
                operation(Request::RequestPut(put_of("k", "v"))),
                operation(Request::RequestRange(RangeRequest {
                    key: "k".into(),
                    ..RangeRequest::default()
                })),
            ],
            failure: vec![operation(Request::RequestDeleteRange(DeleteRangeRequest {
                key: "k".into(),
                ..DeleteRangeRequest::default()
            }))],
        };
        assert_eq!(
            txn(&request),
            r#"compare:<target:VALUE key:"a" value_size:5 result:GREATER target:MOD key:"b" mod_revision:3> success:<request_put:<key:"k" value_size:1 > request_range:{key:"k"}> failure:<request_delete_range:{key:"k"}>"#
        );
    }
}
