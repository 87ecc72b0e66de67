//! Splits one HTTP/1 connection into calls to the JSON gateway, and translates their messages to protobuf.

use super::http::{Head, Part, Parts};
use super::stream::{CANCELED, CONNECTION_LOST, Scene, Stream, error_of};
use super::traffic::{Error, Side};
use anyhow::{Result, ensure};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MethodDescriptor};
use serde_json::Value;
use std::collections::VecDeque;
use std::sync::LazyLock;
use tonic::{Code, Status};

/// The ends of paths, and their methods' names in gRPC. Other calls keep their paths, and their bodies aren't read.
const METHODS: [(&str, &str); 21] = [
    ("/kv/range", "Range"),
    ("/kv/put", "Put"),
    ("/kv/deleterange", "DeleteRange"),
    ("/kv/txn", "Txn"),
    ("/kv/compaction", "Compact"),
    ("/watch", "Watch"),
    ("/lease/grant", "LeaseGrant"),
    ("/lease/revoke", "LeaseRevoke"),
    ("/lease/keepalive", "LeaseKeepAlive"),
    ("/lease/timetolive", "LeaseTimeToLive"),
    ("/lock/lock", "Lock"),
    ("/lock/unlock", "Unlock"),
    ("/election/campaign", "Campaign"),
    ("/election/proclaim", "Proclaim"),
    ("/election/leader", "Leader"),
    ("/election/observe", "Observe"),
    ("/election/resign", "Resign"),
    ("/auth/enable", "AuthEnable"),
    ("/member/list", "MemberList"),
    ("/member/add", "MemberAdd"),
    ("/member/remove", "MemberRemove"),
];
const READ: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(quorate_proto::DESCRIPTORS).unwrap_or_default());

#[derive(Default)]
pub(super) struct Gateway {
    parts: [Parts; 2],
    /// The requests without a complete response, oldest first.
    calls: VecDeque<Call>,
}

struct Call {
    stream: Stream,
    method: Option<MethodDescriptor>,
    is_head_request: bool,
    /// The response's HTTP status.
    status: String,
    /// The JSON from each side that hasn't been translated yet.
    unread: [Vec<u8>; 2],
}

impl Gateway {
    pub(super) fn read(&mut self, side: Side, bytes: &[u8], scene: &mut Scene<'_>) -> Result<()> {
        let parts = &mut self.parts[side as usize];
        parts.unread.extend_from_slice(bytes);
        while let Some(part) =
            parts.take(self.calls.front().is_some_and(|it| it.is_head_request))?
        {
            let call = match side {
                Side::Program => self.calls.back_mut(),
                Side::Member => self.calls.front_mut(),
            };
            match (part, side, call) {
                (Part::Head(head), Side::Program, _) => {
                    self.calls.push_back(Call::open(&head, scene));
                }
                (_, _, None) => {}
                (Part::Head(head), Side::Member, Some(call)) => {
                    ensure!(head.subject() != "101", "WebSockets are not decoded");
                    head.subject().clone_into(&mut call.status);
                }
                (Part::Body(bytes), _, Some(call)) => call.read(side, &bytes, scene),
                (Part::End, Side::Program, Some(call)) => call.translate(side, scene),
                // Status 100 only asks for the rest of the request.
                (Part::End, Side::Member, Some(call)) if call.status.starts_with('1') => {}
                (Part::End, Side::Member, Some(call)) => {
                    call.end(scene);
                    self.calls.pop_front();
                }
            }
        }
        Ok(())
    }

    pub(super) fn close(&mut self, by: Option<Side>, scene: &mut Scene<'_>) {
        let kind = match by {
            None => return,
            Some(Side::Program) => CANCELED,
            Some(Side::Member) => CONNECTION_LOST,
        };
        for call in &mut self.calls {
            // A response without a length ends with its connection.
            let is_whole = serde_json::from_slice::<Value>(&call.unread[1]).is_ok();
            match is_whole && !call.is_streaming(Side::Member) {
                true => call.end(scene),
                false => call.stream.end(Some(Error::open(kind)), scene),
            }
        }
    }

    pub(super) fn has_partial_write(&self) -> bool {
        self.calls.iter().any(|it| it.stream.is_partial_write())
    }

    pub(super) fn awaits(&self, exchange: usize) -> bool {
        let mut calls = self.calls.iter();
        calls.any(|it| it.stream.awaited() == Some(exchange))
    }
}

impl Call {
    fn open(head: &Head, scene: &mut Scene<'_>) -> Self {
        let known = METHODS.iter().find(|it| head.subject().ends_with(it.0));
        let name = known.map_or(head.subject(), |it| it.1);
        let mut services = POOL.services();
        let method = services.find_map(|it| it.methods().find(|it| it.name() == name));
        let requires_leader = head.get("grpc-metadata-hasleader") == Some("true");
        Self {
            stream: Stream::open(name, requires_leader, scene),
            method,
            is_head_request: head.is_head_request(),
            status: String::new(),
            unread: Default::default(),
        }
    }

    fn is_streaming(&self, side: Side) -> bool {
        self.method.as_ref().is_some_and(|it| match side {
            Side::Program => it.is_client_streaming(),
            Side::Member => it.is_server_streaming() && self.status == "200",
        })
    }

    fn read(&mut self, side: Side, bytes: &[u8], scene: &mut Scene<'_>) {
        if self.method.is_some() || (side == Side::Member && self.status != "200") {
            self.unread[side as usize].extend(bytes);
        }
        if self.is_streaming(side) && bytes.contains(&b'}') {
            self.translate(side, scene);
        }
    }

    /// Records the complete JSON objects that one side has sent.
    fn translate(&mut self, side: Side, scene: &mut Scene<'_>) {
        let (Some(method), is_streaming) = (&self.method, self.is_streaming(side)) else {
            return;
        };
        let kind = match side {
            Side::Program => method.input(),
            Side::Member => method.output(),
        };
        let unread = std::mem::take(&mut self.unread[side as usize]);
        let mut objects = serde_json::Deserializer::from_slice(&unread).into_iter::<Value>();
        while let Some(object) = objects.next() {
            let mut object = match object {
                Ok(object) => object,
                Err(error) if error.is_eof() && is_streaming => {
                    self.unread[side as usize] = unread[objects.byte_offset()..].to_vec();
                    return;
                }
                Err(_) => return self.stream.message(side, None, scene),
            };
            if is_streaming && side == Side::Member {
                match object.get_mut("result") {
                    Some(result) => object = result.take(),
                    None => return self.stream.end(Some(error("200", &object)), scene),
                }
            }
            let message = DynamicMessage::deserialize_with_options(kind.clone(), object, &READ);
            let message = message.ok().map(|it| it.encode_to_vec());
            self.stream.message(side, message.as_deref(), scene);
        }
    }

    fn end(&mut self, scene: &mut Scene<'_>) {
        if self.status == "200" {
            self.translate(Side::Member, scene);
            return self.stream.end(None, scene);
        }
        let body = serde_json::from_slice(&self.unread[1]).unwrap_or_default();
        self.stream.end(Some(error(&self.status, &body)), scene);
    }
}

/// Takes the gRPC status from the body, if it has one. Otherwise reports the HTTP status.
fn error(http_status: &str, body: &Value) -> Error {
    // A stream wraps its error.
    let body = Some(&body["error"])
        .filter(|it| it.is_object())
        .unwrap_or(body);
    let code = body["code"].as_i64().and_then(|it| i32::try_from(it).ok());
    let known = code.zip(body["message"].as_str());
    let known = known.and_then(|(code, message)| error_of(&Status::new(Code::from(code), message)));
    known.unwrap_or_else(|| Error::open(&format!("HTTP status {http_status}")))
}
