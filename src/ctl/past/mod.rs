//! `history`, `diff`, `revert`: look at earlier revisions, and go back to one.
//!
//! * [`difference`]: two revisions of a range, compared key by key; [`compared`]: the client-side fallback for etcd.
//! * [`times`]: which revision was current at a given time.
//! * [`history`](mod@history): the changes of a range, newest first; [`watched`]: the watch-based fallback for etcd.
//! * [`json`]: the output of `history` and `diff` for programs.
//! * [`revert`](mod@revert): writes earlier values back as new revisions; [`remote`]: its calls.

mod compared;
mod difference;
mod history;
mod json;
mod remote;
mod revert;
mod times;
pub mod watched;

pub(super) use difference::diff;
pub(super) use history::history;
pub(super) use revert::revert;
pub use times::Times;

use super::go;
use super::kv::range;
use super::options::PastRange;
use super::outcome::{Failure, complain};
use super::print::{Format, counted};
use super::session::Session;
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_client::{Client, ClientError};
use quorate_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use tonic::Code;

impl PastRange {
    /// The key and the range end, as etcd's API expects them.
    fn of(&self) -> Result<(Bytes, Bytes), Failure> {
        match self.arguments.as_slice() {
            [key] => Ok(range(key, None, self.prefix, false)),
            _ => Err(Failure::bad_arguments(
                "expected exactly one argument: a key, or a prefix with --prefix",
            )),
        }
    }
}

/// Whether the server doesn't implement the call, because it is etcd.
pub fn is_unimplemented(error: &ClientError) -> bool {
    matches!(error, ClientError::Status(status) if status.code() == Code::Unimplemented)
}

/// The cluster's revision, read through a key that the user is allowed to read.
async fn current_revision(client: &Client, key: &Bytes) -> Result<Revision, ClientError> {
    Ok(current_header(client, key).await?.revision)
}

async fn current_header(client: &Client, key: &Bytes) -> Result<ResponseHeader, ClientError> {
    let request = RangeRequest {
        key: key.clone(),
        count_only: true,
        ..RangeRequest::default()
    };
    Ok(client.range(request).await?.header.unwrap_or_default())
}

/// Warns that a command prints text instead of the requested format. It doesn't fail, because scripts that set
/// `ETCDCTL_WRITE_OUT` for all their commands rely on the text.
fn warn_unless_text(session: &Session, command: &str) {
    if session.format != Format::Simple {
        let format = &session.global.write_out;
        complain(&format!(
            "Warning: {command} doesn't support the output format {format}, and prints text instead"
        ));
    }
}

/// A key for display, quoted unless it is one printable word.
fn shown(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.is_empty() && text.chars().all(|it| !it.is_control() && it != ' ') => {
            text.to_owned()
        }
        _ => go::quote(key),
    }
}
