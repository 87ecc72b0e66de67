//! The trace: a hash of all events, in order. Two runs of one seed have the same trace.

use parking_lot::Mutex;
use rustc_hash::FxHasher;
use std::fs::File;
use std::hash::Hasher;
use std::io::{BufWriter, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// An optional file that gets every event, for comparing two runs that should be identical.
static DUMP: OnceLock<Option<Mutex<BufWriter<File>>>> = OnceLock::new();
/// How many bytes of each event are written to that file.
const SHOWN: usize = 2000;
const DUMP_TO: &str = "QUORATE_SIM_TRACE";

fn dump() -> Option<Mutex<BufWriter<File>>> {
    let path = std::env::var_os(DUMP_TO)?;
    let file = File::create(path).ok()?;
    Some(Mutex::new(BufWriter::new(file)))
}

/// Creates the file for the events, if one is asked for. Its path can be relative to the current directory.
pub fn open_dump() {
    DUMP.get_or_init(dump);
}

/// A handle. Clones update the same trace, which needs no lock because a simulation has one thread.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    hash: Arc<AtomicU64>,
    events: Arc<AtomicU64>,
}

impl Trace {
    /// Records an event at `now`. `what` identifies its source.
    pub fn bytes(&self, now: u64, what: u64, bytes: &[u8]) {
        let mut hasher = FxHasher::default();
        hasher.write_u64(self.hash.load(Ordering::Relaxed));
        hasher.write_u64(now);
        hasher.write_u64(what);
        hasher.write(bytes);
        self.hash.store(hasher.finish(), Ordering::Relaxed);
        self.events.fetch_add(1, Ordering::Relaxed);
        if let Some(dump) = DUMP.get_or_init(dump) {
            let text = bytes.get(..SHOWN).unwrap_or(bytes).escape_ascii();
            let line = format!("{now} {what:x} {} {text}", bytes.len());
            let mut dump = dump.lock();
            writeln!(dump, "{line}").unwrap_or_default();
        }
    }

    /// The hash of all events so far. Also flushes the dump file.
    pub fn hash(&self) -> u64 {
        if let Some(dump) = DUMP.get_or_init(dump) {
            let mut dump = dump.lock();
            dump.flush().unwrap_or_default();
        }
        self.hash.load(Ordering::Relaxed)
    }

    pub fn events(&self) -> u64 {
        self.events.load(Ordering::Relaxed)
    }
}
