//! One field per line, with names and strings in quotes. etcdctl picks the names, order and fields by hand, so they cannot
//! be derived from `proto/`.

use super::answer::{Answer, EndpointHash, EndpointHealth, EndpointStatus};
use crate::go;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    AlarmResponse, AuthRoleGetResponse, DeleteRangeResponse, LeaseTimeToLiveResponse, Member,
    PutResponse, RangeResponse, ResponseHeader, TxnResponse, WatchResponse,
};
use quorate_proto::mvccpb::KeyValue;
use std::fmt::Display;

/// Returns `None` if the response has no `fields` format.
pub(super) fn render(hex: bool, is_3_7: bool, answer: &Answer) -> Option<String> {
    let mut out = Fields {
        text: String::new(),
        hex,
        is_3_7,
    };
    match answer {
        Answer::Range(response, _) => out.range(response),
        Answer::Put(response) => out.put(response),
        Answer::Delete(response) => out.delete(response),
        Answer::Txn(response) => out.txn(response),
        Answer::Watch(response) => out.watch(response),
        Answer::LeaseGrant(response) => {
            out.lease(response.header.as_ref(), response.id, response.ttl);
        }
        Answer::LeaseRevoke(response, _) => out.header(response.header.as_ref()),
        Answer::LeaseKeepAlive(response) => {
            out.lease(response.header.as_ref(), response.id, response.ttl);
        }
        Answer::LeaseTimeToLive(response, _) => out.time_to_live(response),
        Answer::Leases(response) => {
            out.header(response.header.as_ref());
            for lease in &response.leases {
                out.lease_id("ID", lease.id);
            }
        }
        Answer::Members(response) => {
            out.header(response.header.as_ref());
            response
                .members
                .iter()
                .for_each(|member| out.member(member));
        }
        Answer::EndpointStatus(all) => all.iter().for_each(|status| out.status(status)),
        Answer::EndpointHealth(all) => all.iter().for_each(|health| out.health(health)),
        Answer::EndpointHash(all) => all.iter().for_each(|hash| out.hash(hash)),
        Answer::Alarms(response) => out.alarms(response),
        Answer::Role(response, _) => out.role(response),
        Answer::Roles(response) => {
            out.header(response.header.as_ref());
            out.text.push_str("\"Roles\" :");
            for name in &response.roles {
                out.text.push(' ');
                out.text.push_str(&go::quote(name.as_bytes()));
            }
            out.text.push('\n');
        }
        Answer::Changed(header, _) => out.header(header.as_ref()),
        Answer::MemberAdd(_)
        | Answer::MemberRemove(..)
        | Answer::MemberUpdate(..)
        | Answer::MemberPromote(..)
        | Answer::Downgrade(..)
        | Answer::MoveLeader(..)
        | Answer::AuthStatus(_)
        | Answer::User(..)
        | Answer::Users(_) => return None,
    }
    Some(out.text)
}

struct Fields {
    text: String,
    /// `--hex`: IDs are printed the way other commands accept them.
    hex: bool,
    /// Whether to add the fields that etcdctl 3.7 prints for endpoints.
    is_3_7: bool,
}

impl Fields {
    fn field(&mut self, name: &str, value: impl Display) {
        self.text.push_str(&format!("\"{name}\" : {value}\n"));
    }

    fn text(&mut self, name: &str, value: &str) {
        self.field(name, go::quote(value.as_bytes()));
    }

    /// Prints the ID of a member or a cluster.
    fn id(&mut self, name: &str, id: u64) {
        match self.hex {
            true => self.field(name, format_args!("{id:x}")),
            false => self.field(name, id),
        }
    }

    /// Go's `%016x`, which writes a negative number with a sign.
    fn lease_id(&mut self, name: &str, id: i64) {
        match (self.hex, id < 0) {
            (true, false) => self.field(name, format_args!("{id:016x}")),
            (true, true) => self.field(name, format_args!("-{:015x}", id.unsigned_abs())),
            (false, _) => self.field(name, id),
        }
    }

    fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        self.field("Revision", header.revision);
        self.field("RaftTerm", header.raft_term);
    }

    fn pair(&mut self, prefix: &str, kv: &KeyValue) {
        self.field(&format!("{prefix}Key"), go::quote(&kv.key));
        self.field(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.field(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.field(&format!("{prefix}Version"), kv.version);
        self.field(&format!("{prefix}Value"), go::quote(&kv.value));
        self.lease_id(&format!("{prefix}Lease"), kv.lease);
    }

    fn range(&mut self, response: &RangeResponse) {
        self.header(response.header.as_ref());
        for kv in &response.kvs {
            self.pair("", kv);
        }
        self.field("More", response.more);
        self.field("Count", response.count);
    }

    fn put(&mut self, response: &PutResponse) {
        self.header(response.header.as_ref());
        if let Some(kv) = &response.prev_kv {
            self.pair("Prev", kv);
        }
    }

    fn delete(&mut self, response: &DeleteRangeResponse) {
        self.header(response.header.as_ref());
        self.field("Deleted", response.deleted);
        for kv in &response.prev_kvs {
            self.pair("Prev", kv);
        }
    }

    fn txn(&mut self, response: &TxnResponse) {
        self.header(response.header.as_ref());
        self.field("Succeeded", response.succeeded);
        for operation in &response.responses {
            match &operation.response {
                Some(Response::ResponseRange(response)) => self.range(response),
                Some(Response::ResponsePut(response)) => self.put(response),
                Some(Response::ResponseDeleteRange(response)) => self.delete(response),
                Some(Response::ResponseTxn(response)) => self.txn(response),
                None => {}
            }
        }
    }

    fn watch(&mut self, response: &WatchResponse) {
        self.header(response.header.as_ref());
        for event in &response.events {
            self.field("Type", event.r#type().as_str_name());
            if let Some(kv) = &event.prev_kv {
                self.pair("Prev", kv);
            }
            self.pair("", &event.kv.clone().unwrap_or_default());
        }
    }

    fn lease(&mut self, header: Option<&ResponseHeader>, id: i64, ttl: i64) {
        self.header(header);
        self.lease_id("ID", id);
        self.field("TTL", ttl);
    }

    fn time_to_live(&mut self, response: &LeaseTimeToLiveResponse) {
        self.lease(response.header.as_ref(), response.id, response.ttl);
        self.field("GrantedTTL", response.granted_ttl);
        for key in &response.keys {
            self.field("Key", go::quote(key));
        }
    }

    fn alarms(&mut self, response: &AlarmResponse) {
        self.header(response.header.as_ref());
        for alarm in &response.alarms {
            self.id("MemberID", alarm.member_id);
            self.field("AlarmType", alarm.alarm().as_str_name());
            self.text.push('\n');
        }
    }

    fn role(&mut self, response: &AuthRoleGetResponse) {
        self.header(response.header.as_ref());
        for permission in &response.perm {
            // etcdctl prints an extra space here.
            let kind = format!(" {}", permission.perm_type().as_str_name());
            self.field("PermType", kind);
            self.field("Key", go::quote(&permission.key));
            self.field("RangeEnd", go::quote(&permission.range_end));
        }
    }

    fn hash(&mut self, of: &EndpointHash) {
        self.header(of.hash.header.as_ref());
        self.text("Endpoint", &of.endpoint);
        self.field("Hash", of.hash.hash);
        if self.is_3_7 {
            self.field("HashRevision", of.hash.hash_revision);
        }
        self.text.push('\n');
    }

    fn member(&mut self, member: &Member) {
        self.id("ID", member.id);
        self.text("Name", &member.name);
        for url in &member.peer_ur_ls {
            self.text("PeerURL", url);
        }
        for url in &member.client_ur_ls {
            self.text("ClientURL", url);
        }
        self.field("IsLearner", member.is_learner);
        self.text.push('\n');
    }

    fn status(&mut self, of: &EndpointStatus) {
        let status = &of.status;
        self.header(status.header.as_ref());
        self.text("Version", &status.version);
        if self.is_3_7 {
            self.text("StorageVersion", &status.storage_version);
        }
        self.field("DBSize", status.db_size);
        if self.is_3_7 {
            self.field("DBSizeInUse", status.db_size_in_use);
            self.field("DBSizeQuota", status.db_size_quota);
        }
        self.field("Leader", status.leader);
        self.field("IsLearner", status.is_learner);
        self.field("RaftIndex", status.raft_index);
        // The term was already printed with the header.
        self.field("RaftAppliedIndex", status.raft_applied_index);
        self.field("Errors", format!("[{}]", status.errors.join(" ")));
        self.text("Endpoint", &of.endpoint);
        if self.is_3_7 {
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            self.text("DowngradeTargetVersion", &downgrade.target_version);
            self.field("DowngradeEnabled", downgrade.enabled);
        }
        self.text.push('\n');
    }

    fn health(&mut self, health: &EndpointHealth) {
        self.text("Endpoint", &health.endpoint);
        self.field("Health", health.error.is_none());
        self.field("Took", go::duration(health.took));
        self.field("Error", health.error.as_deref().unwrap_or(""));
        self.text.push('\n');
    }
}
