//! Creates the [`PeerNetwork`]s that openraft asks for, one per peer and purpose.

use super::append::read_ahead::ReadAhead;
use super::links::Links;
use super::network::PeerNetwork;
use crate::consensus::election::state::ElectionState;
use crate::snapshot::refresh::Refresher;
use crate::type_config::{MemberNode, TypeConfig};
use openraft::RaftNetworkFactory;
use quorate_base::types::NodeId;
use std::sync::Arc;
use tokio::sync::watch;

pub(crate) struct PeerNetworks {
    pub(crate) links: Links,
    pub(crate) election: Arc<ElectionState>,
    pub(crate) applied: watch::Receiver<u64>,
    pub(crate) refresher: Refresher,
    pub(crate) read_ahead: ReadAhead,
}

impl PeerNetworks {
    fn network(&self, target: NodeId, member: &MemberNode, heartbeat: bool) -> PeerNetwork {
        PeerNetwork {
            node: target,
            member: member.clone(),
            links: self.links.clone(),
            meter: self.links.peers().of(target),
            election: self.election.clone(),
            applied: self.applied.clone(),
            heartbeat,
            refresher: self.refresher.clone(),
            read_ahead: self.read_ahead.clone(),
            is_snapshot_fresh: false,
            turn: None,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerNetworks {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: NodeId, member: &MemberNode) -> PeerNetwork {
        self.network(target, member, false)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, member: &MemberNode) -> PeerNetwork {
        self.network(target, member, true)
    }
}
