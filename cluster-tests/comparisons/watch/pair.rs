//! A pair of watch streams that get the same requests: one to the store under test, and one to etcd.

use super::log::Log;
use super::received::{Item, Received};
use super::stream::Stream;
use crate::{differ, difference};
use anyhow::Result;
use lab_runs::member_client::MemberClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchProgressRequest};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// An event or response that takes longer than this counts as missing.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which a progress request is repeated, because the server can ignore it.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// A stream to the store under test and one to the reference etcd, which get the same requests.
#[derive(Debug)]
pub struct Pair {
    ours: Stream,
    theirs: Stream,
    /// The live watchers.
    watchers: BTreeMap<i64, Live>,
    /// Whether a compaction has canceled a watcher. Progress is not compared after that.
    lost_one: bool,
}

#[derive(Debug)]
struct Live {
    create: WatchCreateRequest,
    /// The latest revision up to `looked_at` for which the watcher must get an event.
    wanted: i64,
    looked_at: i64,
    /// Whether the watcher is known to have caught up on both sides: it started at the present, or has received an
    /// event.
    caught_up: bool,
}

/// The outcome of a create request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Creation {
    Lives(i64),
    Refused,
    /// Created and then canceled immediately, because its start revision is compacted.
    Compacted(i64),
}

impl Pair {
    pub(crate) fn open(ours: MemberClient, theirs: MemberClient) -> Self {
        Self {
            ours: Stream::open(ours),
            theirs: Stream::open(theirs),
            watchers: BTreeMap::new(),
            lost_one: false,
        }
    }

    async fn send(&self, request: RequestUnion) -> Result<()> {
        self.ours.send(request.clone()).await?;
        self.theirs.send(request).await
    }

    /// Waits until `enough` holds on both sides. `what` describes the condition for the error message.
    async fn receive(&self, what: &str, id: i64, enough: impl Fn(&Received) -> bool) -> Result<()> {
        let received = tokio::join!(
            self.ours.listen(RESPONSE_TIMEOUT, &enough),
            self.theirs.listen(RESPONSE_TIMEOUT, &enough)
        );
        if received != (true, true) {
            differ!(
                "{what}: {received:?}, ours and theirs\n{}",
                self.describe(id)
            );
        }
        Ok(())
    }

    /// Creates a watcher on both stores and compares the responses. The stores are at revision `now` and compacted at
    /// `compacted`.
    pub(crate) async fn create(
        &mut self,
        create: WatchCreateRequest,
        now: i64,
        compacted: i64,
    ) -> Result<Creation> {
        // The count is the same on both sides, because every create request is awaited here.
        let before = self.theirs.received().created.len();
        let request = RequestUnion::CreateRequest(create.clone());
        self.send(request).await?;
        let what = format!("an answer to {create:?}");
        self.receive(&what, 0, |received| received.created.len() > before)
            .await?;
        let newest = |stream: &Stream| stream.received().created.last().copied().unwrap_or(-1);
        let (id, same) = (newest(&self.ours), newest(&self.theirs));
        if id != same {
            differ!("{create:?} makes watcher {id}, and {same} of etcd's");
        }
        if id == -1 {
            self.compare(id)?;
            return Ok(Creation::Refused);
        }
        if (1..compacted).contains(&create.start_revision) {
            let what = format!("the end of a watch of what is compacted at {compacted}");
            self.receive(&what, id, |received| received.is_canceled(id))
                .await?;
            self.compare(id)?;
            self.lost_one = true;
            return Ok(Creation::Compacted(id));
        }
        let begins_now = create.start_revision == 0;
        let live = Live {
            wanted: 0,
            looked_at: if begins_now {
                now
            } else {
                create.start_revision - 1
            },
            caught_up: begins_now || create.start_revision > now,
            create,
        };
        self.watchers.insert(id, live);
        Ok(Creation::Lives(id))
    }

    /// Reads every watcher up to revision `now` and compares. Returns how many revisions they received.
    pub(crate) async fn sync(&mut self, log: &Log, now: i64) -> Result<usize> {
        let mut events = 0;
        let ids: Vec<i64> = self.watchers.keys().copied().collect();
        for id in ids {
            let Some(live) = self.watchers.get_mut(&id) else {
                continue;
            };
            let latest = log.last_wanted(&live.create, live.looked_at + 1);
            live.wanted = live.wanted.max(latest);
            live.looked_at = live.looked_at.max(now);
            let wanted = live.wanted;
            let what = format!("the events until {wanted}");
            self.receive(&what, id, |received| received.last_revision(id) >= wanted)
                .await?;
            let received = self.compare(id)?;
            if let Some(live) = self.watchers.get_mut(&id) {
                live.caught_up |= received > 0;
            }
            events += received;
        }
        self.nothing_else()?;
        Ok(events)
    }

    /// Takes and compares what watcher `id` has received on both sides. Returns the number of revisions.
    fn compare(&self, id: i64) -> Result<usize> {
        let (ours, theirs) = (
            self.ours.received().take(id),
            self.theirs.received().take(id),
        );
        if ours != theirs {
            differ!("{}\n{}", self.describe(id), difference(&theirs, &ours));
        }
        let is_events = |item: &&Item| matches!(item, Item::Events { .. });
        Ok(ours.iter().filter(is_events).count())
    }

    /// Checks that only live watchers received anything, and that no guarantee was violated.
    fn nothing_else(&self) -> Result<()> {
        for (whose, stream) in [("ours", &self.ours), ("theirs", &self.theirs)] {
            let received = stream.received();
            let mut stray = received.unread();
            stray.retain(|id| !self.watchers.contains_key(id));
            if !stray.is_empty() || !received.broken.is_empty() || received.ended.is_some() {
                differ!(
                    "{whose}: {stray:?} hear what they should not; broken: {:?}; ended: {:?}",
                    received.broken,
                    received.ended
                );
            }
        }
        Ok(())
    }

    fn describe(&self, id: i64) -> String {
        let ended = [&self.ours, &self.theirs].map(|stream| stream.received().ended.clone());
        format!(
            "watcher {id}: {:?}; streams have ended: {ended:?}",
            self.watchers.get(&id)
        )
    }

    /// Cancels watcher `id`. If it doesn't exist, there must be no response.
    pub(crate) async fn cancel(&mut self, id: i64, log: &Log, now: i64) -> Result<()> {
        self.sync(log, now).await?;
        let request = WatchCancelRequest { watch_id: id };
        self.send(RequestUnion::CancelRequest(request)).await?;
        if self.watchers.contains_key(&id) {
            self.receive("the answer to a cancel", id, |received| {
                received.is_canceled(id)
            })
            .await?;
            self.compare(id)?;
            self.watchers.remove(&id);
        }
        Ok(())
    }

    /// Cancels the watchers that may still be reading history, because whether a compaction cancels them depends on
    /// timing.
    pub(crate) async fn cancel_unsynced_watchers(&mut self, log: &Log, now: i64) -> Result<()> {
        self.sync(log, now).await?;
        let reading = self.watchers.iter().filter(|(_, live)| !live.caught_up);
        let reading: Vec<i64> = reading.map(|(id, _)| *id).collect();
        for id in reading {
            self.cancel(id, log, now).await?;
        }
        Ok(())
    }

    /// Requests a progress notification, but only if all watchers have caught up, none starts in the future and none
    /// was canceled by a compaction. Returns whether it sent the request.
    pub(crate) async fn progress(&mut self, log: &Log, now: i64) -> Result<bool> {
        self.sync(log, now).await?;
        let ready = |live: &Live| live.caught_up && live.create.start_revision <= now;
        if self.lost_one || self.watchers.is_empty() || !self.watchers.values().all(ready) {
            return Ok(false);
        }
        for (whose, stream) in [("ours", &self.ours), ("theirs", &self.theirs)] {
            stream.received().progress.clear();
            let deadline = Instant::now() + RESPONSE_TIMEOUT;
            let told =
                |received: &Received| received.progress.iter().any(|revision| *revision >= now);
            loop {
                let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                stream.send(request).await?;
                if stream.listen(ASK_AGAIN, told).await {
                    break;
                }
                if Instant::now() > deadline {
                    differ!("{whose}: no progress at {now} with {:?}", self.watchers);
                }
            }
            let told = stream.received().progress.clone();
            if told.iter().any(|revision| *revision > now) {
                differ!("{whose}: progress {told:?} at revision {now}");
            }
        }
        Ok(true)
    }
}
