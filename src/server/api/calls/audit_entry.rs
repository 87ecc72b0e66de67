//! A call's entry in the audit log (`--audit-log`): the caller, the request, and whether it was allowed.

use super::call::Call;
use crate::api::messages::status;
use bytes::Bytes;
use quorate_base::telemetry::audit::AuditEvent;
use quorate_store::state_machine::Caller;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tonic::{Code, Status};

/// The audit log entry of one call. It is written once the call is allowed or denied, and at the latest when the call
/// ends. A call is logged even if its client disconnects before the response, because the request can still take
/// effect.
///
/// Empty if there is no audit log.
#[derive(Clone, Default)]
pub(super) struct AuditEntry(Option<Arc<Pending>>);

struct Pending {
    call: Call,
    message: Bytes,
    is_written: AtomicBool,
}

impl Call {
    /// Starts this call's audit log entry.
    pub(super) fn begin_audit_entry(&self, message: &Bytes) -> AuditEntry {
        if self.service.inner.audit.is_none() {
            return AuditEntry::default();
        }
        AuditEntry(Some(Arc::new(Pending {
            call: Self {
                record: AuditEntry::default(),
                ..self.clone()
            },
            message: message.clone(),
            is_written: AtomicBool::new(false),
        })))
    }

    /// Logs the call as allowed now, because the client can keep it open indefinitely.
    pub(in crate::api) fn audit_allowed(&self) {
        self.record.decide(None);
    }

    /// Logs a request, such as one message of a stream, and whether it was denied.
    pub(in crate::api) fn audit(&self, asked: &dyn Fn() -> String, refused: Option<&Status>) {
        let allowed = refused.map_or(Some(true), |status| self.was_allowed(status));
        self.write(asked, allowed, refused.map(Status::message), false);
    }

    /// Whether a failed call was allowed, if that is known. Requests are validated before permissions are checked, so
    /// the absence of "permission denied" proves nothing.
    fn was_allowed(&self, failure: &Status) -> Option<bool> {
        match failure.code() {
            _ if status::is_auth_failure(failure) => Some(false),
            Code::InvalidArgument | Code::Unimplemented => Some(false),
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Internal => None,
            _ => {
                let auth = self.node().replica.auth();
                let user = self.caller.name().and_then(|name| auth.user(name));
                Some(!auth.is_enabled() || user.is_some())
            }
        }
    }

    fn write(
        &self,
        asked: &dyn Fn() -> String,
        allowed: Option<bool>,
        why: Option<&str>,
        relayed: bool,
    ) {
        let Some(log) = &self.service.inner.audit else {
            return;
        };
        let by = match &self.caller {
            Caller::User(identity) => Some(match identity.given_at {
                Some(_) => "token",
                None if self.service.inner.is_operator => "socket",
                None => "certificate",
            }),
            Caller::Nobody | Caller::Member => None,
        };
        log.note(&AuditEvent {
            user: self.caller.name(),
            by,
            address: self.remote().unwrap_or(""),
            call: self.info.path,
            asked: &asked(),
            allowed,
            why,
            relayed,
        });
    }
}

impl AuditEntry {
    /// Writes the entry. If an allowed call is denied later because its caller has lost permission, it gets a second
    /// entry.
    pub(super) fn decide(&self, refused: Option<&Status>) {
        let Some(pending) = &self.0 else {
            return;
        };
        let is_written = pending.is_written.swap(true, Ordering::Relaxed);
        if !is_written || refused.is_some_and(status::is_auth_failure) {
            pending.call.audit(&|| pending.asked(), refused);
        }
    }

    /// Writes the entry of a call that was passed to the leader, with the outcome that the client gets.
    pub(super) fn decide_relayed(&self, refused: Option<&Status>) {
        if refused.is_some_and(status::is_unserved) {
            // No leader took the call.
            return self.decide(refused);
        }
        let Some(pending) = &self.0 else {
            return;
        };
        pending.is_written.store(true, Ordering::Relaxed);
        let call = &pending.call;
        let allowed = refused.map_or(Some(true), |status| match call.was_allowed(status) {
            // `was_allowed` can infer a denial from this member's own state. Log that as unknown, because the leader
            // can know a token or a user that this member doesn't.
            Some(false) if !status::is_auth_failure(status) => None,
            allowed => allowed,
        });
        call.write(
            &|| pending.asked(),
            allowed,
            refused.map(Status::message),
            true,
        );
    }

    /// Discards the entry, because the call is about to be authorized again.
    pub(super) fn withdraw(&self) {
        if let Some(pending) = &self.0 {
            pending.is_written.store(true, Ordering::Relaxed);
        }
    }
}

impl Pending {
    fn asked(&self) -> String {
        (self.call.rpc.audit)(self.message.clone()).unwrap_or_default()
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if !*self.is_written.get_mut() {
            let why = "the client disconnected before the outcome was known";
            self.call.write(&|| self.asked(), None, Some(why), false);
        }
    }
}
