//! `history`, `diff`, `revert`: look at earlier revisions, and go back to one.
//!
//! * [`difference`]: two revisions of a range, compared key by key; [`compared`]: the same for an etcd.
//! * [`times`]: which revision was current at a given time.
//! * [`history`](mod@history): the changes of a range, newest first; [`watched`]: those of an etcd.
//! * [`revert`](mod@revert): the past, written as new revisions.

mod compared;
mod difference;
mod history;
mod revert;
mod times;
pub(super) mod watched;

pub(super) use difference::diff;
pub(super) use history::history;
pub(super) use revert::revert;

use super::go;
use super::kv::range;
use super::options::PastRange;
use super::outcome::Failure;
use super::print::counted;
use crate::client::ClientError;
use bytes::Bytes;
use tonic::Code;

impl PastRange {
    /// As etcd's wire has it.
    fn of(&self) -> Result<(Bytes, Bytes), Failure> {
        match self.arguments.as_slice() {
            [key] => Ok(range(key, None, self.prefix, false)),
            _ => Err(Failure::bad_arguments(
                "expected exactly one argument: a key, or a prefix with --prefix",
            )),
        }
    }
}

/// Whether a cluster does not know the question: it is an etcd, or a Quorate of an older version.
pub(super) fn is_foreign(error: &ClientError) -> bool {
    matches!(error, ClientError::Status(status) if status.code() == Code::Unimplemented)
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
