//! The logs of simulated members, on standard error. Each line starts with the run's time and the member: `12.345 n2`.
//!
//! Times come from the recording's clock, so they match the times in the judges' findings. That clock resets to zero
//! when the clients start.

use anyhow::{Result, anyhow};
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

// Globals are safe here, because a process runs only one simulation, and only one host runs at a time.
static NOW_US: AtomicU64 = AtomicU64::new(0);
static RUN_BEGAN_US: AtomicU64 = AtomicU64::new(0);
static NODE: AtomicUsize = AtomicUsize::new(0);

/// Prints the lines that `filter` selects, such as `info,openraft=warn`.
pub fn print(filter: &str) -> Result<()> {
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_new(filter)?)
        .with_timer(Prefix)
        .with_ansi(false)
        .with_writer(std::io::stderr)
        .try_init()
        .map_err(|error| anyhow!("cannot print the members' logs: {error}"))
}

pub(super) fn set_time(now_us: u64) {
    NOW_US.store(now_us, Relaxed);
}

/// Aligns log times with the recording's clock, which currently shows `recorded_us`.
pub(super) fn run_is_at(recorded_us: u64) {
    RUN_BEGAN_US.store(NOW_US.load(Relaxed).saturating_sub(recorded_us), Relaxed);
}

/// The simulated time at which the recording began.
pub(super) fn run_began_us() -> u64 {
    RUN_BEGAN_US.load(Relaxed)
}

/// The simulated time, and the member that is running.
pub(super) fn turn() -> (u64, usize) {
    (NOW_US.load(Relaxed), NODE.load(Relaxed))
}

/// Attributes log lines to one member until this guard is dropped.
pub(super) struct Turn;

impl Turn {
    pub(super) fn of(node: usize) -> Self {
        NODE.store(node, Relaxed);
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        NODE.store(0, Relaxed);
    }
}

struct Prefix;

impl FormatTime for Prefix {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let ms = NOW_US
            .load(Relaxed)
            .saturating_sub(RUN_BEGAN_US.load(Relaxed))
            / 1000;
        write!(writer, "{:3}.{:03} ", ms / 1000, ms % 1000)?;
        match NODE.load(Relaxed) {
            0 => writer.write_str("--"),
            node => write!(writer, "n{node}"),
        }
    }
}
