//! The one place that opens channels to members.
//!
//! By default a channel is a TCP connection. A simulation sets its own dialler, once for the whole process;
//! clients, watchers and probes need not know. So one process holds at most one simulation.

use anyhow::{Result, ensure};
use std::sync::OnceLock;
use tonic::transport::{Channel, Endpoint};

/// Opens a channel that dials when first used, and again after every loss of the connection.
pub type Dialler = Box<dyn Fn(&Endpoint) -> Channel + Send + Sync>;

/// Without one: TCP.
static DIALLER: OnceLock<Dialler> = OnceLock::new();

/// From here on this process opens its channels so. Channels that are open already stay what they are.
///
/// # Errors
/// There is a dialler already.
pub fn through(dialler: Dialler) -> Result<()> {
    ensure!(
        DIALLER.set(dialler).is_ok(),
        "this process has a simulated network already: one simulation a process"
    );
    Ok(())
}

/// A channel that dials when first used, and again after every loss of the connection.
pub fn lazily(endpoint: &Endpoint) -> Channel {
    match DIALLER.get() {
        None => endpoint.connect_lazy(),
        Some(dialler) => dialler(endpoint),
    }
}
