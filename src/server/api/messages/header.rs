//! Response headers.

use quorate_base::types::Revision;
use quorate_node::Node;
use quorate_proto::etcdserverpb::ResponseHeader;

/// `revision` is the one at which the request was read or applied. The term is the current one, so the two can be from
/// different moments, as in etcd.
pub(in crate::api) fn at(node: &Node, revision: Revision) -> ResponseHeader {
    let identity = &node.replica.identity;
    ResponseHeader {
        cluster_id: identity.cluster_id,
        member_id: identity.member_id,
        revision,
        raft_term: node.replica.term(),
    }
}

/// The header of a response that doesn't depend on a revision. It has the newest one that this member has applied.
pub(in crate::api) fn current(node: &Node) -> ResponseHeader {
    at(node, node.replica.revision())
}

/// The header of an operation inside a transaction, which has only a revision.
pub(in crate::api) fn of_operation(revision: Revision) -> ResponseHeader {
    ResponseHeader {
        revision,
        ..ResponseHeader::default()
    }
}
