//! Chooses the format.

use super::answer::Answer;
use super::{fields, json, simple, table};
use crate::outcome::Failure;
use prost::Message;
use quorate_proto::etcdserverpb::{AuthUserAddResponse, ResponseHeader, WatchResponse};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Table,
    Protobuf,
}

impl Format {
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        match text {
            "simple" => Ok(Self::Simple),
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "table" => Ok(Self::Table),
            "protobuf" => Ok(Self::Protobuf),
            _ => Err(Failure::bad_feature("unsupported output format")),
        }
    }
}

pub(crate) fn render(format: Format, hex: bool, answer: &Answer) -> Result<Vec<u8>, Failure> {
    match format {
        Format::Simple => Ok(simple::render(hex, answer)),
        Format::Fields => fields::render(hex, false, answer)
            .map(String::into_bytes)
            .ok_or_else(|| unsupported("fields")),
        Format::Json => Ok(json::render(hex, answer).into_bytes()),
        Format::Table => table::render(answer)
            .map(String::into_bytes)
            .ok_or_else(|| unsupported("table")),
        Format::Protobuf => protobuf(answer).ok_or_else(|| unsupported("protobuf")),
    }
}

/// Encodes the response as received. For Go types that embed a header, etcdctl prints only the header.
fn protobuf(answer: &Answer) -> Option<Vec<u8>> {
    let header = |header: &Option<ResponseHeader>| header.unwrap_or_default().encode_to_vec();
    Some(match answer {
        Answer::Range(response, _) => response.encode_to_vec(),
        Answer::Put(response) => response.encode_to_vec(),
        Answer::Delete(response) => response.encode_to_vec(),
        Answer::Txn(response) => response.encode_to_vec(),
        Answer::Watch(response) => WatchResponse {
            watch_id: 0,
            cancel_reason: String::new(),
            header: Some(response.header.unwrap_or_default()),
            ..response.clone()
        }
        .encode_to_vec(),
        Answer::LeaseGrant(response) => header(&response.header),
        Answer::LeaseKeepAlive(response) => header(&response.header),
        Answer::LeaseTimeToLive(response, _) => header(&response.header),
        Answer::Leases(response) => header(&response.header),
        Answer::Members(response) => response.encode_to_vec(),
        Answer::MemberAdd(response) => response.encode_to_vec(),
        Answer::MemberRemove(response, _) => response.encode_to_vec(),
        Answer::MemberUpdate(response, _) => response.encode_to_vec(),
        Answer::MemberPromote(response, _) => response.encode_to_vec(),
        Answer::Alarms(response) => response.encode_to_vec(),
        Answer::Downgrade(response, _) => response.encode_to_vec(),
        Answer::MoveLeader(response, ..) => response.encode_to_vec(),
        Answer::AuthStatus(response) => response.encode_to_vec(),
        Answer::User(response, _) => response.encode_to_vec(),
        Answer::Users(response) => response.encode_to_vec(),
        Answer::Role(response, _) => response.encode_to_vec(),
        Answer::Roles(response) => response.encode_to_vec(),
        // All of these responses have the same encoding.
        Answer::Changed(header, _) => AuthUserAddResponse { header: *header }.encode_to_vec(),
        Answer::LeaseRevoke(..)
        | Answer::EndpointStatus(_)
        | Answer::EndpointHealth(_)
        | Answer::EndpointHash(_) => return None,
    })
}

fn unsupported(format: &str) -> Failure {
    Failure::bad_feature(format!("{format} not supported as output format"))
}
