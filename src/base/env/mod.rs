//! Interfaces to the outside world: network, disk, clock, randomness and threads.
//!
//! No other code in this crate opens a socket, reads the wall clock, draws a random number, starts a thread or touches
//! a file (invariant 10, enforced by clippy's `disallowed-methods` and by `tidy`). Production uses [`Env::real`], and
//! the simulator passes its own. Elapsed time comes from tokio, whose clock the simulator can pause and advance.
//!
//! | production | |
//! |---|---|
//! | [`network_dns`] | name lookups, without the C library |
//! | `race` | tries several addresses or name servers, the next one after a short wait |
//! | `address_order` | lets a client take turns among a name's addresses |
//! | [`network`] [`network_tcp`] `network_unix` | connect and listen; streams are boxed so that TLS or a simulated link fits |
//! | `connection_limit` | the maximum number of connections for a listener |
//! | `send_file` | sends a file to a socket with `sendfile` |
//! | [`Traffic`] | bytes sent and received |
//! | [`write_buffer`] | combines a connection's writes from one poll into one system call |
//! | [`disk`] [`disk_real`] | the file system operations that the Raft log needs |
//! | `disk_errors` | what the kernel's error codes mean |
//! | [`disk_quota`] | the free space under a quota that the file system doesn't report |
//! | `disk_direct` [`AlignedBuffer`] | direct I/O, and aligned memory for it |
//! | [`clock`] [`process`] | wall-clock time and randomness; the process's resource usage |
//! | [`cgroup`] [`allocator`] | the process's memory limit; returns freed memory near it |
//! | [`local_members`] | finds the members that run on this machine |
//! | [`directory`] | locks and notes on a directory itself, which add no file to it |
//! | [`output`] | pipes and devices that the client writes to |
//! | [`supervisor`] | status notifications to systemd |
//! | [`user`] [`private`] | the user that the process runs as; the modes and owners of new files |
//! | `log_file` | log files and their rotation |
//! | [`mirrored_file`] | small files with a checksum and a second copy |
//! | `settings_file` | reads configuration and certificate files |
//! | [`tasks`] | starts tasks, and stops an embedded member when one panics |
//! | [`threads`] | threads that run blocking jobs in order, and the runtimes |
//!
//! | only with the feature `in-memory` | |
//! |---|---|
//! | [`network_memory`] | a network inside one process |
//! | [`disk_memory`] | a disk in memory whose power can be cut |

mod address_order;
mod aligned_buffer;
pub mod allocator;
pub mod cgroup;
pub mod clock;
mod connection_limit;
#[doc(hidden)]
pub mod directory;
pub mod disk;
mod disk_direct;
mod disk_errors;
#[cfg(any(test, feature = "in-memory"))]
pub mod disk_memory;
pub mod disk_quota;
pub mod disk_real;
pub mod local_members;
#[cfg(feature = "member")]
pub mod log_file;
mod lost_file;
pub mod mirrored_file;
pub mod network;
pub mod network_dns;
#[cfg(any(test, feature = "in-memory"))]
pub mod network_memory;
pub mod network_tcp;
mod network_unix;
#[doc(hidden)]
pub mod output;
#[doc(hidden)]
pub mod private;
pub mod process;
mod race;
mod send_file;
pub mod settings_file;
pub mod supervisor;
#[doc(hidden)]
pub mod tasks;
pub mod threads;
mod traffic;
pub mod user;
pub mod write_buffer;

#[doc(hidden)]
pub use address_order::AddressOrder;
pub use aligned_buffer::AlignedBuffer;
pub use clock::{Clock, Randomness};
pub use disk::{Disk, DiskFile};
pub use lost_file::LostFile;
pub use network::{Listener, Network, Stream};
pub use supervisor::Supervisor;
pub use threads::{Threads, Worker};
pub use traffic::{ConnectionTraffic, Traffic};

use std::sync::Arc;

/// One member's interfaces to the outside world.
#[derive(Clone)]
pub struct Env {
    pub network: Arc<dyn Network>,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    pub randomness: Arc<dyn Randomness>,
    pub threads: Arc<dyn Threads>,
    /// If set, this object store is used instead of the bucket that `--archive` names.
    #[cfg(feature = "member")]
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
            #[cfg(feature = "member")]
            bucket: None,
        }
    }
}
