//! `history`, `diff`, `revert`: look at earlier revisions, and go back to one.
//!
//! * [`difference`]: two revisions of a range, compared key by key; [`compared`]: the client-side fallback for etcd.
//! * [`older`]: the older of the two, from the archive or a snapshot file.
//! * [`origin`]: whether that state is from this cluster's past.
//! * [`times`]: which revision was current at a given time.
//! * [`history`](mod@history): the changes of a range, newest first; [`watched`]: the watch-based fallback for etcd.
//! * [`json`]: the output of `history` and `diff` for programs.
//! * [`revert`](mod@revert): writes earlier values back as new revisions; [`carry_out`]: its preview and result; [`remote`]: its calls; [`limits`]: what it can write.

mod carry_out;
mod compared;
mod difference;
mod history;
mod json;
mod limits;
mod older;
mod origin;
mod remote;
mod revert;
mod times;
pub mod watched;

pub(super) use carry_out::preview_and_write;
pub(super) use compared::{Compared, Pages};
pub(super) use difference::diff;
pub(super) use history::history;
pub(super) use remote::Remote;
pub(super) use revert::revert;
pub use times::Times;

use super::go;
use super::kv::range;
use super::options::{Moment, OldState, PastRange};
use super::outcome::{Failure, complain};
use super::print::{Format, counted};
use super::session::Session;
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use tonic::Code;

/// How the error begins for a time that lies before the member's record.
const UNRECORDED: &str = "this member doesn't know which revision was current at";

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
pub(super) async fn current_revision(
    client: &Client,
    key: &Bytes,
) -> Result<Revision, ClientError> {
    Ok(current_header(client, key).await?.revision)
}

pub(super) async fn current_header(
    client: &Client,
    key: &Bytes,
) -> Result<ResponseHeader, ClientError> {
    let request = RangeRequest {
        key: key.clone(),
        count_only: true,
        ..RangeRequest::default()
    };
    Ok(client.range(request).await?.header.unwrap_or_default())
}

/// The older state of `range`, if the flags name a source for it.
async fn load_older(
    session: &Session,
    flags: &OldState,
    moment: Option<Moment>,
    range: &(Bytes, Bytes),
) -> Result<Option<older::Older>, Failure> {
    if flags.is_set() {
        // Check the permission now, rather than after a long download.
        let request = RangeRequest {
            key: range.0.clone(),
            range_end: range.1.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        session.client().await?.range(request).await?;
    } else if flags.access.line.is_some() {
        return Err(Failure::bad_arguments("--line needs --archive"));
    }
    older::Older::load(flags, moment, range, &session.env).await
}

/// Suggests `--archive` or `--snapshot` if a command failed because the cluster's history doesn't go back far enough.
fn advise_older(session: &Session, flags: &OldState, failure: &Failure) {
    let is_too_old =
        Reason::parse(&failure.text) == Reason::Compacted || failure.text.starts_with(UNRECORDED);
    if is_too_old && !flags.is_set() {
        session.advise("to go back further, add --archive URL or --snapshot FILE.");
    }
}

/// Warns that a command prints text instead of the requested format. It doesn't fail, because scripts that set
/// `ETCDCTL_WRITE_OUT` for all their commands rely on the text.
pub(super) fn warn_unless_text(session: &Session, command: &str) {
    if session.format != Format::Simple {
        let format = &session.global.write_out;
        complain(&format!(
            "Warning: {command} doesn't support the output format {format}, and prints text instead"
        ));
    }
}

/// A key for display, quoted unless it is one printable word.
fn shown(key: &[u8]) -> String {
    let is_special = |it| quorate_base::escape::is_unprintable(it) || it == ' ';
    match std::str::from_utf8(key) {
        Ok(text) if !text.is_empty() && !text.contains(is_special) => text.to_owned(),
        _ => go::quote(key),
    }
}
