//! [`Watches`]: streams of watchers, and waiting for a deletion.

use super::WatchStream;
use crate::NodeError;
use crate::read::Reads;
use bytes::Bytes;
use quorate_base::types::{KeyRange, Revision};
use quorate_store::watch::{Ask, Counts, Hub, Interest, Notice};
use std::sync::Arc;
use std::time::Duration;

pub struct Watches {
    pub(crate) hub: Arc<Hub>,
    pub(crate) reads: Arc<Reads>,
}

impl Watches {
    /// Lengthens a period by up to a tenth, so that timers that start together don't fire together.
    pub fn jittered(&self, period: Duration) -> Duration {
        let share = self.reads.replica.randomness.next_u64() % 1_000;
        period + period / 10_000 * u32::try_from(share).unwrap_or(0)
    }

    /// Opens a stream of watchers; dropping it ends them.
    pub fn open(&self) -> WatchStream {
        WatchStream::new(&self.hub, self.reads.clone())
    }

    /// Waits for the first deletion of `key` at or after revision `from`, and returns its revision. Returns `None`
    /// immediately if that history is compacted.
    pub async fn deleted(&self, key: Bytes, from: Revision) -> Result<Option<Revision>, NodeError> {
        let mut stream = self.open();
        let ask = Ask {
            id: 0,
            interest: Interest {
                range: KeyRange::single(key),
                puts: false,
                deletes: true,
            },
            start: from,
            with_previous: false,
        };
        // This cannot fail: a single key is not an empty range, and a new stream has no ids in use.
        stream.create(&ask).map_err(|_| NodeError::Stopped)?;
        loop {
            match stream.next().await? {
                Notice::Events { events, .. } => return Ok(Some(events.first_revision())),
                Notice::Long { events, .. } => return Ok(Some(events.first_revision())),
                Notice::Compacted { .. } => return Ok(None),
                Notice::Progress { .. } => {}
            }
        }
    }

    /// Numbers of watchers and events, for metrics.
    pub fn counts(&self) -> Counts {
        self.hub.counts()
    }
}
