//! An API server's watch cache for one resource. Since Kubernetes 1.38 it answers gets, once it has reached the store's
//! current revision.

use anyhow::Result;
use futures_util::{Stream, stream};
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchProgressRequest, WatchRequest};
use quorate_proto::mvccpb::KeyValue;
use std::collections::HashMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The shortest time between two progress requests on one watch.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Cache {
    /// The revision of the last event or progress response.
    revision: watch::Sender<i64>,
    /// How many gets are waiting for a later revision.
    waiters: watch::Sender<usize>,
    /// The mod revision of each object that was written since the start. The keys are copies, because a slice would keep
    /// its whole response in memory.
    written: Mutex<HashMap<Vec<u8>, i64>>,
}

impl Cache {
    /// Applies the events of a watch response, which brings the cache to `revision`.
    pub(super) fn apply(&self, pairs: &[KeyValue], revision: i64) {
        for pair in pairs {
            let mut written = self.written.lock();
            if pair.version == 0 {
                written.remove(&pair.key[..]);
            } else {
                written.insert(pair.key.to_vec(), pair.mod_revision);
            }
        }
        self.revision.send_replace(revision);
    }

    pub(super) fn mod_revision(&self, key: &[u8]) -> Option<i64> {
        self.written.lock().get(key).copied()
    }

    /// Waits until the cache is at `revision` or later.
    pub(super) async fn reach(&self, revision: i64) -> Result<()> {
        if *self.revision.borrow() >= revision {
            return Ok(());
        }
        let mut present = self.revision.subscribe();
        self.waiters.send_modify(|count| *count += 1);
        present.wait_for(|it| *it >= revision).await?;
        self.waiters.send_modify(|count| *count -= 1);
        Ok(())
    }

    /// The requests that the cache's watch sends while a get is waiting. Events alone aren't enough, because the current
    /// revision usually belongs to another resource.
    pub(super) fn progress_requests(&self) -> impl Stream<Item = WatchRequest> + Send + use<> {
        stream::unfold(self.waiters.subscribe(), next_progress_request)
    }
}

async fn next_progress_request(
    mut waiters: watch::Receiver<usize>,
) -> Option<(WatchRequest, watch::Receiver<usize>)> {
    sleep(PROGRESS_INTERVAL).await;
    waiters.wait_for(|count| *count > 0).await.ok()?;
    let request = WatchRequest {
        request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})),
    };
    Some((request, waiters))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{FutureExt as _, StreamExt as _};
    use std::pin::pin;
    use tokio::time::timeout;

    #[tokio::test]
    async fn progress_is_requested_only_while_a_get_waits() {
        let cache = Cache::default();
        let mut requests = pin!(cache.progress_requests());
        cache.apply(&[], 5);
        cache.reach(5).await.unwrap();
        let mut get = pin!(cache.reach(7));
        assert!(get.as_mut().now_or_never().is_none());
        assert!(requests.next().await.is_some());
        cache.apply(&[], 6);
        assert!(get.as_mut().now_or_never().is_none());
        cache.apply(&[], 7);
        get.await.unwrap();
        let another = timeout(PROGRESS_INTERVAL * 2, requests.next()).await;
        assert!(another.is_err());
    }
}
