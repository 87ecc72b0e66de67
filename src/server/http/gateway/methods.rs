//! The gateway's calls and their message types.

use super::json;
use crate::api::{Encoded, RPCS, Rpc, framed};
use anyhow::Context;
use bytes::Bytes;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use quorate_proto::DESCRIPTORS;
use std::collections::BTreeMap;

/// One call.
#[derive(Clone, Debug)]
pub(super) struct Method {
    pub(super) rpc: &'static Rpc,
    question: MessageDescriptor,
    answer: MessageDescriptor,
}

/// All calls by their paths in the gateway.
pub(super) struct Methods(BTreeMap<&'static str, Method>);

impl Methods {
    pub(super) fn new() -> anyhow::Result<Self> {
        let pool =
            DescriptorPool::decode(DESCRIPTORS).context("cannot read the built-in descriptors")?;
        let mut methods = BTreeMap::new();
        for rpc in RPCS {
            let (service, name) = rpc.names();
            let method = pool
                .get_service_by_name(service)
                .and_then(|service| service.methods().find(|method| method.name() == name))
                .with_context(|| format!("{} is not among the built-in descriptors", rpc.path))?;
            let method = Method {
                rpc,
                question: method.input(),
                answer: method.output(),
            };
            methods.extend(rpc.gateway.iter().map(|path| (*path, method.clone())));
        }
        Ok(Self(methods))
    }

    pub(super) fn get(&self, path: &str) -> Option<&Method> {
        self.0.get(path)
    }
}

impl Method {
    /// Encodes the first JSON object in `json` as a gRPC frame. As in Go's decoder, empty input counts as `{}`, and
    /// trailing data is ignored. The error is a message for the client.
    pub(super) fn question(&self, json: &[u8]) -> Result<Bytes, String> {
        let json = if json.trim_ascii().is_empty() {
            b"{}"
        } else {
            json
        };
        let message = json::read(&self.question, json).map_err(|error| error.to_string())?;
        framed(&Encoded(message.into())).map_err(|status| status.message().to_owned())
    }

    /// Appends a response's JSON to `out`. An error means a bug: the service responded with another message type.
    pub(super) fn answer(&self, message: Bytes, out: &mut Vec<u8>) -> anyhow::Result<()> {
        json::write(&self.answer, message, out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use quorate_proto::etcdserverpb::{
        RangeRequest, RangeResponse, ResponseHeader, TxnRequest, WatchResponse, compare, request_op,
    };
    use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};

    fn question<M: Message + Default>(path: &str, json: &str) -> Result<M, String> {
        let methods = Methods::new().unwrap();
        let frame = methods.get(path).unwrap().question(json.as_bytes())?;
        Ok(M::decode(frame.slice(5..)).unwrap())
    }

    fn answer(path: &str, message: &impl Message) -> String {
        let methods = Methods::new().unwrap();
        let mut out = Vec::new();
        let message = message.encode_to_vec().into();
        methods
            .get(path)
            .unwrap()
            .answer(message, &mut out)
            .unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn no_two_rpcs_share_a_path() {
        let paths = RPCS.iter().flat_map(|rpc| rpc.gateway);
        assert_eq!(Methods::new().unwrap().0.len(), paths.count());
    }

    #[test]
    fn requests_accept_alternative_json_spellings() {
        let expected = RangeRequest {
            key: Bytes::from_static(b"\xfb\xff"),
            range_end: Bytes::from_static(b"b"),
            limit: 7,
            revision: 9_007_199_254_740_993,
            sort_order: 2,
            ..RangeRequest::default()
        };
        for json in [
            r#"{"key":"+/8=","range_end":"Yg==","limit":7,"revision":"9007199254740993","sort_order":"DESCEND"}"#,
            r#"{"key":"-_8=","rangeEnd":"Yg","limit":"7","revision":9007199254740993,"sortOrder":2,"new":[{}]} more"#,
        ] {
            assert_eq!(
                question::<RangeRequest>("/v3/kv/range", json).unwrap(),
                expected
            );
        }
        for json in ["", "  \n", "{}", r#"{"key":null}"#] {
            let empty = question::<RangeRequest>("/v3/kv/range", json).unwrap();
            assert_eq!(empty, RangeRequest::default());
        }
        for json in [
            "x",
            "[",
            "1",
            r#"{"key":1}"#,
            r#"{"key":"!"}"#,
            r#"{"limit":"x"}"#,
        ] {
            assert!(
                question::<RangeRequest>("/v3/kv/range", json).is_err(),
                "{json}"
            );
        }
    }

    #[test]
    fn oneof_fields_appear_directly_in_their_message() {
        let json = r#"{
            "compare":[{"key":"Zm9v","target":"VERSION","result":"EQUAL","version":"0"}],
            "success":[{"request_put":{"key":"Zm9v","value":"YmFy"}}],
            "failure":[{"requestRange":{"key":"Zm9v"}}]
        }"#;
        let txn = question::<TxnRequest>("/v3/kv/txn", json).unwrap();
        let union = txn.compare[0].target_union.clone();
        assert_eq!(union, Some(compare::TargetUnion::Version(0)));
        let Some(request_op::Request::RequestPut(put)) = &txn.success[0].request else {
            panic!("{txn:?}")
        };
        assert_eq!(put.value, "bar");
    }

    #[test]
    fn response_json_matches_etcd() {
        let header = ResponseHeader {
            cluster_id: 14_841_639_068_965_178_418,
            member_id: 1,
            revision: 2,
            raft_term: 3,
        };
        let kv = KeyValue {
            key: "foo".into(),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            value: Bytes::from_static(&[0xfb, 0xff]),
            lease: 0,
        };
        let range = RangeResponse {
            header: Some(header),
            kvs: vec![kv.clone()],
            more: false,
            count: 1,
        };
        let head = r#"{"header":{"cluster_id":"14841639068965178418","member_id":"1","revision":"2","raft_term":"3"}"#;
        let pair = r#"{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"+/8="}"#;
        assert_eq!(
            answer("/v3/kv/range", &range),
            format!(r#"{head},"kvs":[{pair}],"count":"1"}}"#)
        );
        let watch = WatchResponse {
            header: Some(header),
            created: true,
            events: vec![Event {
                r#type: EventType::Delete.into(),
                kv: Some(kv),
                prev_kv: None,
            }],
            ..WatchResponse::default()
        };
        assert_eq!(
            answer("/v3/watch", &watch),
            format!(r#"{head},"created":true,"events":[{{"type":"DELETE","kv":{pair}}}]}}"#)
        );
    }
}
