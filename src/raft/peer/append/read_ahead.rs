//! Loads old entries into the kernel's page cache, just before openraft reads them for a follower that is far behind.
//!
//! openraft reads on Raft's thread, where a wait for the disk delays every write and heartbeat. That read can't wait
//! for a worker instead, because openraft holds a lock during it. If the follower stalled, HTTP/2 would stop polling
//! its stream, and the unfinished read would keep the lock.

use crate::consensus::log_store::READ_BYTES_MAX;
use crate::log::SegmentedLog;
use crate::type_config::TypeConfig;
use futures_util::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use quorate_base::env::Worker;

type Request = AppendEntriesRequest<TypeConfig>;

#[derive(Clone)]
pub(crate) struct ReadAhead {
    pub(crate) log: SegmentedLog,
    pub(crate) worker: Worker,
}

impl ReadAhead {
    /// Passes `requests` on. Asks for each one only after loading the entries that follow the previous one.
    pub(super) fn of(
        self,
        requests: impl Stream<Item = Request> + Send + Unpin + 'static,
    ) -> impl Stream<Item = Request> + Send + Unpin + 'static {
        Box::pin(stream::unfold(
            (self, requests, None),
            |(this, mut requests, next)| async move {
                if let Some(next) = next {
                    this.load(next).await;
                }
                let request: Request = requests.next().await?;
                let last = request.entries.last().map(|it| it.log_id);
                let next = last.or(request.prev_log_id).map(|it| it.index + 1);
                Some((request, (this, requests, next)))
            },
        ))
    }

    async fn load(&self, first: u64) {
        if self.log.is_only_on_disk(first) {
            let log = self.log.clone();
            // openraft's own read reports any error.
            let read = move || drop(log.read(first, u64::MAX, READ_BYTES_MAX));
            self.worker.run(read).await.ok();
        }
    }
}
