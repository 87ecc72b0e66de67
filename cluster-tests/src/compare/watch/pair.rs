//! The same watch stream on both sides.

use super::heard::{Heard, Item};
use super::log::Log;
use super::stream::Stream;
use crate::compare::{differ, difference};
use crate::door::Door;
use anyhow::Result;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchProgressRequest};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// An event, or an answer, that is not there after this does not come.
const PATIENCE: Duration = Duration::from_secs(20);
/// Progress may be refused in silence; then a client asks again.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// A stream to the subject and one to the reference, which are told the same.
#[derive(Debug)]
pub struct Pair {
    ours: Stream,
    theirs: Stream,
    /// Those that have not ended.
    watchers: BTreeMap<i64, Live>,
    /// Whether a compaction ended one. Progress is not compared after that.
    lost_one: bool,
}

#[derive(Debug)]
struct Live {
    create: WatchCreateRequest,
    /// The latest revision of which it must get an event, of those until `looked_at`.
    wanted: i64,
    looked_at: i64,
    /// It certainly has read its way up to the present, on both sides: it began there, or has
    /// received something since.
    caught_up: bool,
}

/// What became of a creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Creation {
    Lives(i64),
    Refused,
    /// Created, and ended at once.
    Compacted(i64),
}

impl Pair {
    pub(crate) fn open(ours: Door, theirs: Door) -> Self {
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

    /// Waits until `enough` has been said on both sides, which is `what`.
    async fn hear(&self, what: &str, id: i64, enough: impl Fn(&Heard) -> bool) -> Result<()> {
        let heard = tokio::join!(
            self.ours.listen(PATIENCE, &enough),
            self.theirs.listen(PATIENCE, &enough)
        );
        if heard != (true, true) {
            differ!("{what}: {heard:?}, ours and theirs\n{}", self.describe(id));
        }
        Ok(())
    }

    /// Creates a watcher on stores that are at revision `now`, compacted at `compacted`, and
    /// compares what both say.
    pub(crate) async fn create(
        &mut self,
        create: WatchCreateRequest,
        now: i64,
        compacted: i64,
    ) -> Result<Creation> {
        // As many on both sides: every creation is awaited here.
        let before = self.theirs.heard().created.len();
        let request = RequestUnion::CreateRequest(create.clone());
        self.send(request).await?;
        let what = format!("an answer to {create:?}");
        self.hear(&what, 0, |heard| heard.created.len() > before)
            .await?;
        let newest = |stream: &Stream| stream.heard().created.last().copied().unwrap_or(-1);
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
            self.hear(&what, id, |heard| heard.is_canceled(id)).await?;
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

    /// Hears every watcher out until revision `now`, and compares.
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
            self.hear(&what, id, |heard| heard.last_revision(id) >= wanted)
                .await?;
            let heard = self.compare(id)?;
            if let Some(live) = self.watchers.get_mut(&id) {
                live.caught_up |= heard > 0;
            }
            events += heard;
        }
        self.nothing_else()?;
        Ok(events)
    }

    /// Takes what `id` has heard on both sides; how many revisions.
    fn compare(&self, id: i64) -> Result<usize> {
        let (ours, theirs) = (self.ours.heard().take(id), self.theirs.heard().take(id));
        if ours != theirs {
            differ!("{}\n{}", self.describe(id), difference(&theirs, &ours));
        }
        let is_events = |item: &&Item| matches!(item, Item::Events { .. });
        Ok(ours.iter().filter(is_events).count())
    }

    /// No other watcher may have heard anything, and no promise may be broken.
    fn nothing_else(&self) -> Result<()> {
        for (whose, stream) in [("ours", &self.ours), ("theirs", &self.theirs)] {
            let heard = stream.heard();
            let mut stray = heard.unread();
            stray.retain(|id| !self.watchers.contains_key(id));
            if !stray.is_empty() || !heard.broken.is_empty() || heard.ended.is_some() {
                differ!(
                    "{whose}: {stray:?} hear what they should not; broken: {:?}; ended: {:?}",
                    heard.broken,
                    heard.ended
                );
            }
        }
        Ok(())
    }

    fn describe(&self, id: i64) -> String {
        let ended = [&self.ours, &self.theirs].map(|stream| stream.heard().ended.clone());
        format!(
            "watcher {id}: {:?}; streams have ended: {ended:?}",
            self.watchers.get(&id)
        )
    }

    /// Cancels `id`, which may be no watcher's: then nothing must come of it.
    pub(crate) async fn cancel(&mut self, id: i64, log: &Log, now: i64) -> Result<()> {
        self.sync(log, now).await?;
        let request = WatchCancelRequest { watch_id: id };
        self.send(RequestUnion::CancelRequest(request)).await?;
        if self.watchers.contains_key(&id) {
            self.hear("the answer to a cancel", id, |heard| heard.is_canceled(id))
                .await?;
            self.compare(id)?;
            self.watchers.remove(&id);
        }
        Ok(())
    }

    /// Cancels those that may still be reading the past: a compaction ends them, or not, by chance.
    pub(crate) async fn cancel_readers_of_the_past(&mut self, log: &Log, now: i64) -> Result<()> {
        self.sync(log, now).await?;
        let reading = self.watchers.iter().filter(|(_, live)| !live.caught_up);
        let reading: Vec<i64> = reading.map(|(id, _)| *id).collect();
        for id in reading {
            self.cancel(id, log, now).await?;
        }
        Ok(())
    }

    /// Asks for progress, if all watchers have caught up, none begins in the future and none was lost;
    /// whether it was asked.
    pub(crate) async fn progress(&mut self, log: &Log, now: i64) -> Result<bool> {
        self.sync(log, now).await?;
        let ready = |live: &Live| live.caught_up && live.create.start_revision <= now;
        if self.lost_one || self.watchers.is_empty() || !self.watchers.values().all(ready) {
            return Ok(false);
        }
        for (whose, stream) in [("ours", &self.ours), ("theirs", &self.theirs)] {
            stream.heard().progress.clear();
            let deadline = Instant::now() + PATIENCE;
            let told = |heard: &Heard| heard.progress.iter().any(|revision| *revision >= now);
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
            let told = stream.heard().progress.clone();
            if told.iter().any(|revision| *revision > now) {
                differ!("{whose}: progress {told:?} at revision {now}");
            }
        }
        Ok(true)
    }
}
