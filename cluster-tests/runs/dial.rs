//! The one place that opens channels to members.
//!
//! By default a channel is a TCP connection. A simulation sets its own dialer once for the whole process, so clients,
//! watchers and probes need no changes. A process can therefore run at most one simulation.

use anyhow::{Result, ensure};
use std::sync::OnceLock;
use tonic::transport::{Channel, Endpoint};

/// Opens a channel that connects on first use and reconnects automatically.
pub type Dialler = Box<dyn Fn(&Endpoint) -> Channel + Send + Sync>;

/// If unset, channels use TCP.
static DIALLER: OnceLock<Dialler> = OnceLock::new();

/// Makes this process open new channels with `dialler`. Existing channels are unaffected.
///
/// A process can set it only once.
pub fn through(dialler: Dialler) -> Result<()> {
    ensure!(
        DIALLER.set(dialler).is_ok(),
        "this process has a simulated network already: one simulation a process"
    );
    Ok(())
}

/// Opens a channel that connects on first use and reconnects automatically.
pub fn lazily(endpoint: &Endpoint) -> Channel {
    match DIALLER.get() {
        None => endpoint.connect_lazy(),
        Some(dialler) => dialler(endpoint),
    }
}
