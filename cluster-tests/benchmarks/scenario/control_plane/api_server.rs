//! One API server's clients. Each resource has its own client, which sends its calls to the members in turn.

use super::cache::Cache;
use super::requests::Resource;
use crate::connection::Connection;
use crate::setup::Running;
use anyhow::Result;
use std::sync::atomic::{AtomicUsize, Ordering};

pub(super) struct ApiServer {
    /// For each resource, a connection to every member, and the number of calls so far.
    clients: Vec<(Vec<Connection>, AtomicUsize)>,
    /// By resource.
    caches: [Cache; 5],
}

impl ApiServer {
    /// API servers with different numbers start at different members, so every member serves each kind of watch.
    pub(super) async fn connect(servers: &Running, number: u32) -> Result<Self> {
        let mut clients = Vec::new();
        for _ in Resource::ALL {
            let mut connections = Vec::new();
            for node in servers.nodes() {
                connections.push(servers.connect(node).await?);
            }
            clients.push((connections, AtomicUsize::new(number as usize)));
        }
        Ok(Self {
            clients,
            caches: Default::default(),
        })
    }

    pub(super) fn cache(&self, resource: Resource) -> &Cache {
        &self.caches[resource as usize]
    }

    pub(super) fn connection(&self, resource: Resource) -> &Connection {
        let (connections, calls) = &self.clients[resource as usize];
        &connections[calls.fetch_add(1, Ordering::Relaxed) % connections.len()]
    }
}
