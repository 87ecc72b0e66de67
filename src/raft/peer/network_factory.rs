//! Creates the [`PeerNetwork`]s that openraft asks for, one per peer and purpose.

use super::append::acknowledged::AcknowledgedByPeer;
use super::append::read_ahead::ReadAhead;
use super::links::Links;
use super::network::PeerNetwork;
use crate::consensus::election::state::ElectionState;
use crate::snapshot::refresh::Refresher;
use crate::type_config::{MemberNode, TypeConfig};
use openraft::RaftNetworkFactory;
use parking_lot::Mutex;
use quorate_base::types::NodeId;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// Ends the stream of entries to a peer on demand.
#[derive(Clone, Default)]
pub(crate) struct StreamResets {
    signals: Arc<Mutex<HashMap<NodeId, Arc<Notify>>>>,
}

impl StreamResets {
    fn signal(&self, node: NodeId) -> Arc<Notify> {
        self.signals.lock().entry(node).or_default().clone()
    }

    pub(crate) fn reset(&self, node: NodeId) {
        // `notify_one` would be wrong here: if no stream is open, it would end the next one.
        self.signal(node).notify_waiters();
    }
}

pub(crate) struct PeerNetworks {
    links: Links,
    election: Arc<ElectionState>,
    applied: watch::Receiver<u64>,
    resets: StreamResets,
    acknowledged: AcknowledgedByPeer,
    refresher: Refresher,
    read_ahead: ReadAhead,
}

impl PeerNetworks {
    pub(crate) fn new(
        links: Links,
        election: Arc<ElectionState>,
        applied: watch::Receiver<u64>,
        resets: StreamResets,
        refresher: Refresher,
        read_ahead: ReadAhead,
    ) -> Self {
        Self {
            links,
            election,
            applied,
            resets,
            acknowledged: AcknowledgedByPeer::default(),
            refresher,
            read_ahead,
        }
    }

    fn network(&self, target: NodeId, member: &MemberNode, heartbeat: bool) -> PeerNetwork {
        PeerNetwork {
            node: target,
            member: member.clone(),
            links: self.links.clone(),
            meter: self.links.peers().of(target),
            election: self.election.clone(),
            applied: self.applied.clone(),
            heartbeat,
            round_trip: None,
            reset: self.resets.signal(target),
            acknowledged: self.acknowledged.of(target),
            refresher: self.refresher.clone(),
            read_ahead: self.read_ahead.clone(),
            is_snapshot_fresh: false,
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
