//! [`Watches`]: streams of watchers, and waiting for a change.

use super::WatchStream;
use crate::NodeError;
use crate::read::Reads;
use quorate_base::types::Revision;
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

    /// Waits for the first event of any of `interests` at or after revision `from`. Returns immediately if that history
    /// is compacted.
    pub async fn changed(
        &self,
        interests: impl IntoIterator<Item = Interest>,
        from: Revision,
    ) -> Result<(), NodeError> {
        let mut stream = self.open();
        for interest in interests {
            let ask = Ask {
                id: 0,
                interest,
                start: from,
                with_previous: false,
            };
            // This fails only for an empty range, because the stream chooses the IDs.
            stream.create(&ask).map_err(|_| NodeError::Stopped)?;
        }
        while let Notice::Progress { .. } = stream.next().await? {}
        Ok(())
    }

    /// Numbers of watchers and events, for metrics.
    pub fn counts(&self) -> Counts {
        self.hub.counts()
    }
}
