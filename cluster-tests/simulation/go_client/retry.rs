//! Which errors etcd's Go client retries (`client/v3/retry.go` and `watch.go`), including those that gRPC retries
//! transparently.

use std::error::Error;
use tonic::{Code, Status};

/// The errors that gRPC returns when it couldn't send a request. `isSafeRetryMutableRPC` matches these texts.
const NOT_SENT: [&str; 2] = [
    "there is no address available",
    "there is no connection available",
];
/// After these errors, the real client logs in again and retries. Here the test harness renews the token.
const STALE_TOKEN: [&str; 3] = [
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    "etcdserver: user name is empty",
];
const NO_LEADER: &str = "etcdserver: no leader";

pub(super) fn is_stale_token(error: &str) -> bool {
    STALE_TOKEN.iter().any(|text| error.ends_with(text))
}

pub(super) fn repeats_write(status: &Status) -> bool {
    let is_refused = status.code() == Code::Unavailable && NOT_SENT.contains(&status.message());
    is_refused || is_stale_token(status.message()) || was_never_processed(status)
}

/// Whether a read is retried. An error with a source counts as `Unavailable`: in tonic, only broken connections have a
/// source, and gRPC for Go reports those as `Unavailable`.
pub(super) fn repeats_read(status: &Status) -> bool {
    status.code() == Code::Unavailable || status.source().is_some() || repeats_write(status)
}

pub(super) fn resumes_watch(status: &Status) -> bool {
    status.message() != NO_LEADER && (status.code() == Code::Internal || repeats_read(status))
}

/// Whether the request was never sent, or the server refused its stream or had already sent a GOAWAY.
pub(super) fn was_never_processed(status: &Status) -> bool {
    let mut sources = std::iter::successors(status.source(), |error| (*error).source());
    sources.any(|error| {
        let is_refused = |error: &h2::Error| {
            error.is_remote()
                && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
        };
        error.is::<tonic::ConnectError>()
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
            || error.downcast_ref().is_some_and(is_refused)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_is_retried_only_if_the_server_cannot_have_processed_it() {
        let broken = Status::from_error(Box::new(std::io::Error::other("reset")));
        for (status, expected) in [
            (Status::unavailable(NOT_SENT[1]), [true, true, true]),
            (
                Status::unavailable("etcdserver: request timed out"),
                [false, true, true],
            ),
            (broken, [false, true, true]),
            (Status::unavailable(NO_LEADER), [false, true, false]),
            (
                Status::resource_exhausted("no space"),
                [false, false, false],
            ),
        ] {
            let repeats = [repeats_write, repeats_read, resumes_watch].map(|rule| rule(&status));
            assert_eq!(repeats, expected, "{status}");
        }
    }
}
