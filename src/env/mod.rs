//! The outside world as values: network, disk, clock, randomness, threads.
//!
//! Nothing else in this crate opens a socket, asks the time of day, draws a random number, starts a
//! thread or touches a file (invariant 10; held by clippy's `disallowed-methods` and by `tidy`).
//! [`Env::real`] is production; the simulator passes its own. Elapsed time inside a member is
//! tokio's, which a simulator can stop and wind by itself.
//!
//! | production | |
//! |---|---|
//! | [`network_dns`] | name lookups, without the C library |
//! | `race` | tries several addresses or name servers, the next one after a short wait |
//! | [`network`] [`network_tcp`] `network_unix` | connect and listen; streams are boxed so that TLS or a simulated link fits |
//! | [`Traffic`] | bytes sent and received |
//! | [`write_buffer`] | what a connection writes in one turn is sent at once |
//! | [`disk`] [`disk_real`] | what the Raft log needs of a file system, and nothing more |
//! | `disk_direct` [`AlignedBuffer`] | durable writes past the page cache, and memory for them |
//! | [`clock`] [`process`] | the time of day and randomness; what the process uses of the machine |
//! | [`supervisor`] | who started the process, and is told how it is |
//! | [`user`] | whom the process acts as |
//! | `log_file` | log files, and what becomes of old ones |
//! | `settings_file` | what a person wrote for the program |
//! | [`threads`] | threads that run blocking jobs in order, and the runtimes |
//!
//! | tests and the laboratory | |
//! |---|---|
//! | [`network_memory`] | a network inside one process |
//! | [`disk_memory`] | a disk in memory whose power can be cut |

mod aligned_buffer;
pub mod clock;
pub mod disk;
mod disk_direct;
pub mod disk_memory;
pub mod disk_real;
pub(crate) mod log_file;
pub mod network;
pub mod network_dns;
pub mod network_memory;
pub mod network_tcp;
mod network_unix;
pub mod process;
mod race;
pub(crate) mod settings_file;
pub mod supervisor;
pub mod threads;
mod traffic;
pub mod user;
pub mod write_buffer;

pub use aligned_buffer::AlignedBuffer;
pub use clock::{Clock, Randomness};
pub use disk::{Disk, DiskFile};
pub use network::{Listener, Network, Stream};
pub use supervisor::Supervisor;
pub use threads::{Threads, Worker};
pub use traffic::{ConnectionTraffic, Traffic};

use std::sync::Arc;

/// One member's outside world.
#[derive(Clone)]
pub struct Env {
    pub network: Arc<dyn Network>,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    pub randomness: Arc<dyn Randomness>,
    pub threads: Arc<dyn Threads>,
    /// Replaces the bucket that `--archive` names.
    pub bucket: Option<Arc<dyn object_store::ObjectStore>>,
}

impl Env {
    /// TCP, the local file system, the system's clock and random source, real threads.
    pub fn real() -> Self {
        Self {
            network: Arc::new(network_tcp::Tcp),
            disk: Arc::new(disk_real::RealDisk),
            clock: Arc::new(clock::SystemClock),
            randomness: Arc::new(clock::SystemRandomness),
            threads: Arc::new(threads::RealThreads),
            bucket: None,
        }
    }
}
