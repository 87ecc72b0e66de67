//! `lock`: holds a lock until a signal, or while a command runs.
//!
//! The command's environment has the key, and the revision at which the lock was acquired. That revision is a fencing
//! token: a store can reject any token smaller than the largest it has seen. If the store is this cluster, a
//! transaction can instead check the key's create revision:
//!
//! ```text
//! quorate lock jobs ./job          # and in job:
//! quorate txn <<END
//! create("$ETCD_LOCK_KEY") = "$ETCD_LOCK_CREATE_REVISION"
//!
//! put result done
//!
//!
//! END
//! ```

use super::hold::{Claim, SESSION_TTL_SECONDS, Variables};
use super::options::Lock;
use super::outcome::{Done, Failure};
use super::session::Session;
use bytes::Bytes;
use quorate_client::Place;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

pub(super) async fn run(session: &Session, options: &Lock) -> Result<Done, Failure> {
    let [name, command @ ..] = options.arguments.as_slice() else {
        return Err(Failure::bad_arguments(
            "lock takes a lock name argument and an optional command to execute",
        ));
    };
    let claim = Claim {
        name,
        value: Bytes::new(),
        ttl_seconds: match options.ttl {
            ttl if ttl > 0 => ttl,
            _ => SESSION_TTL_SECONDS,
        },
        command,
        variables,
        expired: "session expired",
        lost: "lock lost on init",
        options: &options.holding,
    };
    claim.run(session).await
}

fn variables(place: &Place<'_>) -> Variables {
    let create_revision = place.create_revision.to_string();
    vec![
        ("ETCD_LOCK_KEY", OsString::from_vec(place.key.to_vec())),
        ("ETCD_LOCK_REV", place.held_since.to_string().into()),
        ("ETCD_LOCK_CREATE_REVISION", create_revision.into()),
    ]
}
