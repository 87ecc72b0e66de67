//! The JSON that Go's `encoding/json` produces for etcdctl.
//!
//! Most responses are printed as they are, by [`reflect`]. For watches, leases and endpoints, etcd's Go client has its own
//! types, whose fields are spelled out here.

use super::answer::{Answer, EndpointHash, EndpointHealth, EndpointStatus};
use super::json_writer::{Object, array, base64, reflect, reflect_with_hex_ids, string};
use crate::go;
use prost::Message;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    LeaseLeasesResponse, LeaseTimeToLiveResponse, ResponseHeader, ResponseOp, TxnResponse,
    WatchResponse,
};

/// As in etcdctl, `hex` only affects the IDs that the `member` commands print.
pub(super) fn render(hex: bool, answer: &Answer) -> String {
    let mut text = match answer {
        Answer::Range(it, _) => reflect("RangeResponse", it).end(),
        Answer::Put(it) => reflect("PutResponse", it).end(),
        Answer::Delete(it) => reflect("DeleteRangeResponse", it).end(),
        Answer::Txn(it) => txn(it),
        Answer::Watch(it) => watch(it),
        Answer::LeaseGrant(it) => {
            let lease = lease(it.header, it.id, it.ttl);
            lease.with("Error", string(&it.error)).end()
        }
        Answer::LeaseRevoke(it, _) => with_header(it.header).end(),
        Answer::LeaseKeepAlive(it) => lease(it.header, it.id, it.ttl).end(),
        Answer::LeaseTimeToLive(it, _) => time_to_live(it),
        Answer::Leases(it) => leases(it),
        Answer::Members(it) => members(hex, "MemberListResponse", it),
        Answer::MemberAdd(it) => members(hex, "MemberAddResponse", it),
        Answer::MemberRemove(it, _) => members(hex, "MemberRemoveResponse", it),
        Answer::MemberUpdate(it, _) => members(hex, "MemberUpdateResponse", it),
        Answer::MemberPromote(it, _) => members(hex, "MemberPromoteResponse", it),
        Answer::Alarms(it) => reflect("AlarmResponse", it).end(),
        Answer::Downgrade(it, _) => reflect("DowngradeResponse", it).end(),
        Answer::MoveLeader(it, ..) => with_header(it.header).end(),
        Answer::AuthStatus(it) => reflect("AuthStatusResponse", it).end(),
        Answer::User(it, _) => reflect("AuthUserGetResponse", it).end(),
        Answer::Users(it) => reflect("AuthUserListResponse", it).end(),
        Answer::Role(it, _) => reflect("AuthRoleGetResponse", it).end(),
        Answer::Roles(it) => reflect("AuthRoleListResponse", it).end(),
        Answer::Changed(header, _) => with_header(*header).end(),
        Answer::EndpointHash(all) => array(all.iter().map(hash)),
        Answer::EndpointStatus(all) => array(all.iter().map(status)),
        Answer::EndpointHealth(all) => array(all.iter().map(health)),
    };
    text.push('\n');
    text
}

/// An object that starts with the header's fields, like a Go struct that embeds the header.
fn header_fields(header: Option<ResponseHeader>) -> Object {
    reflect("ResponseHeader", &header.unwrap_or_default())
}

fn with_header(header: Option<ResponseHeader>) -> Object {
    match header {
        Some(_) => Object::new().with("header", header_fields(header).end()),
        None => Object::new(),
    }
}

fn members(hex: bool, name: &str, response: &impl Message) -> String {
    match hex {
        true => reflect_with_hex_ids(name, response).end(),
        false => reflect(name, response).end(),
    }
}

fn txn(response: &TxnResponse) -> String {
    let mut object = with_header(response.header);
    if response.succeeded {
        object = object.with("succeeded", true);
    }
    if !response.responses.is_empty() {
        object = object.with("responses", array(response.responses.iter().map(operation)));
    }
    object.end()
}

/// Formats one response of a transaction. Go prints a protobuf oneof using the names of its generated Go types.
fn operation(operation: &ResponseOp) -> String {
    let (name, json) = match &operation.response {
        Some(Response::ResponseRange(it)) => ("ResponseRange", reflect("RangeResponse", it).end()),
        Some(Response::ResponsePut(it)) => ("ResponsePut", reflect("PutResponse", it).end()),
        Some(Response::ResponseDeleteRange(it)) => (
            "ResponseDeleteRange",
            reflect("DeleteRangeResponse", it).end(),
        ),
        Some(Response::ResponseTxn(it)) => ("ResponseTxn", txn(it)),
        None => return r#"{"Response":null}"#.to_owned(),
    };
    format!(r#"{{"Response":{{"{name}":{json}}}}}"#)
}

fn watch(response: &WatchResponse) -> String {
    let events = response.events.iter();
    let events = match response.header {
        Some(_) => array(events.map(|event| reflect("Event", event).end())),
        // The client ended the watch, not a member.
        None => "null".to_owned(),
    };
    Object::new()
        .with("Header", header_fields(response.header).end())
        .with("Events", events)
        .with("CompactRevision", response.compact_revision)
        .with("Canceled", response.canceled)
        .with("Created", response.created)
        .end()
}

fn lease(header: Option<ResponseHeader>, id: i64, ttl: i64) -> Object {
    header_fields(header).with("ID", id).with("TTL", ttl)
}

fn time_to_live(response: &LeaseTimeToLiveResponse) -> String {
    let keys = match response.keys.as_slice() {
        [] => "null".to_owned(),
        keys => array(keys.iter().map(|key| base64(key))),
    };
    header_fields(response.header)
        .with("id", response.id)
        .with("ttl", response.ttl)
        .with("granted-ttl", response.granted_ttl)
        .with("keys", keys)
        .end()
}

fn leases(response: &LeaseLeasesResponse) -> String {
    let leases = response.leases.iter();
    let leases = array(leases.map(|lease| Object::new().with("id", lease.id).end()));
    header_fields(response.header).with("leases", leases).end()
}

fn hash(of: &EndpointHash) -> String {
    Object::new()
        .with("Endpoint", string(&of.endpoint))
        .with("HashKV", reflect("HashKVResponse", &of.hash).end())
        .end()
}

fn status(of: &EndpointStatus) -> String {
    Object::new()
        .with("Endpoint", string(&of.endpoint))
        .with("Status", reflect("StatusResponse", &of.status).end())
        .end()
}

fn health(of: &EndpointHealth) -> String {
    let object = Object::new()
        .with("endpoint", string(&of.endpoint))
        .with("health", of.error.is_none())
        .with("took", string(&go::duration(of.took)));
    match of.error.as_deref() {
        None | Some("") => object.end(),
        Some(error) => object.with("error", string(error)).end(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::RangeResponse;

    fn empty<T: Default>() -> T {
        T::default()
    }

    /// Printing panics if a message name is misspelled, so this test prints the responses that use reflection.
    #[test]
    fn every_reflected_response_has_a_descriptor() {
        for answer in [
            Answer::Range(empty(), false),
            Answer::Put(empty()),
            Answer::Delete(empty()),
            Answer::Members(empty()),
            Answer::MemberAdd(empty()),
            Answer::MemberRemove(empty(), 0),
            Answer::MemberUpdate(empty(), 0),
            Answer::MemberPromote(empty(), 0),
            Answer::Alarms(empty()),
            Answer::AuthStatus(empty()),
            Answer::User(empty(), empty()),
            Answer::Users(empty()),
            Answer::Role(empty(), empty()),
            Answer::Roles(empty()),
        ] {
            assert_eq!(render(false, &answer), "{}\n");
        }
    }

    #[test]
    fn txn_response_matches_etcdctl() {
        let header = ResponseHeader {
            revision: 23,
            ..ResponseHeader::default()
        };
        let range = RangeResponse {
            header: Some(header),
            ..RangeResponse::default()
        };
        let operation = ResponseOp {
            response: Some(Response::ResponseRange(range)),
        };
        let header = ResponseHeader {
            cluster_id: u64::MAX,
            member_id: 1,
            revision: 23,
            raft_term: 2,
        };
        let response = TxnResponse {
            header: Some(header),
            succeeded: false,
            responses: vec![operation],
        };
        assert_eq!(
            render(false, &Answer::Txn(response)),
            "{\"header\":{\"cluster_id\":18446744073709551615,\"member_id\":1,\"revision\":23,\
             \"raft_term\":2},\"responses\":[{\"Response\":{\"ResponseRange\":{\"header\":\
             {\"revision\":23}}}}]}\n"
        );
    }
}
