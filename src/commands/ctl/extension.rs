//! Explains the failure of a call that only Quorate has.

use super::outcome::Failure;
use super::past::is_unimplemented;
use super::session::Session;
use quorate_client::{ClientError, Reason};

/// The failure of `command`, whose call has returned `error`.
pub(super) fn explain(session: &Session, command: &str, error: ClientError) -> Failure {
    if is_unimplemented(&error) {
        return Failure::error(format!(
            "this server doesn't support `{command}`. It may be etcd, or a peer port"
        ));
    }
    if error.reason() == Reason::PermissionDenied {
        session.advise("this needs the root role.");
    }
    error.into()
}
