//! When a member keeps its data to itself, whatever the caller's permissions.
//!
//! * While `adopt` fills the cluster, its data is incomplete.
//! * A member that has had no quorum since it started can have missed any number of writes. Its backup could replace a
//!   newer one, and it may not know that a user was deleted.

use super::call::Call;
use super::relay::SNAPSHOT;
use super::rpc::Rpc;
use crate::api::messages::status;
use quorate_node::Credentials;
use quorate_store::state_machine::command::FILLED;
use tonic::Status;

impl Rpc {
    /// Whether a response can show keys, values or their hashes. This is true for any service that isn't listed here.
    /// `LeaseTimeToLive` shows keys only on request, so its handler decides.
    pub(super) fn shows_data(&self) -> bool {
        match self.names() {
            ("etcdserverpb.Maintenance", method) => {
                matches!(method, "Snapshot" | "Hash" | "HashKV")
            }
            ("quorate.v1.Insight", method) => !matches!(method, "Diagnose" | "Bundle" | "Writers"),
            ("quorate.v1.Teams", method) => method != "Top",
            (service, _) => !matches!(
                service,
                "etcdserverpb.Auth"
                    | "etcdserverpb.Cluster"
                    | "etcdserverpb.Lease"
                    | "quorate.adoption.v1.Adoption"
                    | "quorate.v1.Members"
                    | "quorate.v1.Session"
                    | "quorate.v1.Upgrade"
                    | "grpc.health.v1.Health"
            ),
        }
    }
}

impl Call {
    /// Fails while `adopt` is filling the cluster. Call this between reading data and sending it, because before the
    /// read this member may not have applied the `FILLED` alarm yet.
    pub(in crate::api) fn check_not_filling(&self) -> Result<(), Status> {
        match self.node().replica.alarms().contains(FILLED) {
            true => Err(Status::failed_precondition(
                "quorate: this cluster serves no data until `adopt` has filled it. If `adopt` has \
                 stopped, run it again",
            )),
            false => Ok(()),
        }
    }

    /// Applies [`Self::check_not_filling`] to any unary response that can show data. `Range` is skipped here, because
    /// its handler does that check, with an exception for `adopt`.
    pub(super) fn check_response(&self) -> Result<(), Status> {
        self.check_not_filling().or_else(|refusal| {
            match self.rpc.shows_data() && self.rpc.names().1 != "Range" {
                true => Err(refusal),
                false => Ok(()),
            }
        })
    }

    pub(in crate::api) async fn check_backup_is_current(&self) -> Result<(), Status> {
        let node = self.node();
        if self.service.inner.is_operator || self.accepts_stale_backup {
            return Ok(());
        }
        match node.availability.now().has_started() {
            // A client can make a voter catch up with a linearizable read before the backup. A learner rejects such
            // reads, so it must catch up here.
            true if node.replica.is_learner() && node.replica.has_leader() => {
                let deadline = self.next_deadline();
                let caught_up = node.reads.barrier(deadline.at).await;
                caught_up.map_err(|error| status::failed(error, deadline))
            }
            true => Ok(()),
            false => Err(status::not_serving(
                "it is waiting for a quorum, so its backup could be out of date. To save it \
                 anyway, use `quorate snapshot save --consistency s` or the admin socket",
            )),
        }
    }

    /// Rejects a user who wants data from a member that has had no quorum since it started.
    pub(super) async fn check_users_are_current(&self, shown: &Credentials) -> Result<(), Status> {
        let (node, service) = (self.node(), &self.service);
        if node.availability.now().has_started() {
            return Ok(());
        }
        // The permission check rejects an anonymous caller, the leader checks the callers of a frozen member, and a
        // sole member has missed nothing.
        let is_checked = shown.is_empty()
            || !node.replica.is_auth_enabled()
            || service.is_frozen()
            || node.replica.is_stuck_alone();
        // Allow a stale backup for a caller that has a client certificate and no token. That is the only way to fetch a
        // surviving member's data from another machine.
        let is_rescue =
            self.rpc.path == SNAPSHOT && self.accepts_stale_backup && shown.token.is_none();
        if is_checked || is_rescue || service.inner.is_operator || !self.rpc.shows_data() {
            return Ok(());
        }
        let serves = node.availability.can_serve().await;
        serves.map_err(|error| status::failed(error, self.deadline))
    }
}
