//! Controls when flushes and compactions run.
//!
//! RocksDB runs them on its own threads, so their timing depends on the scheduler. But a simulated member must have the
//! same files in every run of a seed. So in a simulation, each call waits for the background work that it started, and
//! the options that let RocksDB start work on its own are disabled.

use super::keys::Family;
use super::{Engine, Error, Failure};
use rocksdb::WaitForCompactOptions;

/// How background work runs. This is the only difference between a simulated engine and a real one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackgroundWork {
    /// Runs concurrently, on RocksDB's threads.
    #[default]
    Concurrent,
    /// Finishes before the call that started it returns.
    Awaited,
}

/// The RocksDB option that flushes a memtable once a reader has skipped 4096 deleted rows in it.
const FLUSH_AFTER_DELETED_ROWS: &str = "memtable_op_scan_flush_trigger=4096";

impl Engine {
    /// Changes a family's options, which can start a compaction.
    pub(super) fn set_options(
        &self,
        family: Family,
        options: &[(&str, &str)],
    ) -> Result<(), rocksdb::Error> {
        let saved = self.db.set_options_cf(&self.family(family), options);
        // If a compaction fails, the next flush reports it.
        self.background.after(self, Ok(())).ok();
        saved
    }
}

impl BackgroundWork {
    /// Database options, in RocksDB's syntax.
    pub(super) fn database_options(self) -> &'static str {
        match self {
            Self::Concurrent => "",
            // Make a failed flush final. Otherwise a background thread would retry it immediately, and then every
            // second.
            Self::Awaited => "max_bgerror_resume_count=0;max_file_opening_threads=1",
        }
    }

    /// Column family options, in RocksDB's syntax.
    ///
    /// Rows keep their sequence numbers if a view was open while they were written to the last level. By default,
    /// RocksDB rewrites those files as soon as the view closes, which writes almost everything twice for very little
    /// gain. So we delay that rewrite by an hour, and forever in a simulation.
    pub(super) fn family_options(self, family: Family) -> String {
        let (delay_seconds, flush) = match self {
            Self::Concurrent => (3600, FLUSH_AFTER_DELETED_ROWS),
            Self::Awaited => (u32::MAX, ""),
        };
        let flush = match family {
            Family::Current | Family::Lease => flush,
            Family::Events | Family::History | Family::Meta => "",
        };
        format!("bottommost_file_compaction_delay={delay_seconds};{flush}")
    }

    /// Call this before an operation that both flushes and compacts. In a simulation, it flushes first. The operation's
    /// own flush then has nothing to do, and can't start a concurrent compaction.
    pub(super) fn before(self, engine: &Engine) -> Result<(), Error> {
        match self {
            Self::Concurrent => Ok(()),
            Self::Awaited => engine.flush(),
        }
    }

    /// Call this after an operation that may have started a flush or a compaction. In a simulation it waits for those,
    /// and any failure stops background work permanently.
    pub(super) fn after(self, engine: &Engine, done: Result<(), Error>) -> Result<(), Error> {
        if self == Self::Concurrent {
            return done;
        }
        let done = match done {
            // A manual compaction doesn't say why it failed, but the wait does.
            Ok(()) | Err(Error::Compaction { .. }) => {
                let waited = engine
                    .db
                    .wait_for_compact(&WaitForCompactOptions::default());
                waited
                    .map_err(Error::engine("wait for compactions"))
                    .and(done)
            }
            Err(_) => done,
        };
        if let Err(error) = &done {
            // Record the cause now, because after the cancellation below, a flush would report only that it was
            // canceled.
            if let Error::Engine { source, .. } = error {
                engine.record(Failure::of_engine(source), source);
            }
            engine.db.cancel_all_background_work(true);
        }
        done
    }
}
