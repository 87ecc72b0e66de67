//! A light write load that gives the page something to show and checks that no acknowledged write is lost.
//!
//! Every write has its own key, so the keys that must exist are known even when the outcome of other writes isn't. Each
//! acknowledged write is read back at once, then once a second until its key is deleted to save space. During a storm
//! (a period of random faults) nothing is deleted: a [`Recording`] collects the writes for one check at the end.

use super::members::Members;
use super::missing::{self, Cause, Write};
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_client::{Client, ClientError};
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

/// There are two writers per initial voter, so that one hung member never blocks all writers.
const WRITERS_PER_MEMBER: usize = 2;
/// The time between two writes of one writer. That makes about 200 writes a second in total with three members.
const WRITE_INTERVAL: Duration = Duration::from_millis(30);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many of the latest writes the clean-up keeps.
const KEPT: usize = 2_000;
/// Keys per read, unless reads time out.
const READ_KEYS_MAX: usize = 500;
const READ_KEYS_MIN: usize = 100;
/// Keys per delete request. This is kept low because the page reports 100 or more deletions in one revision as a mass
/// deletion.
const DELETE_KEYS_MAX: i64 = 20;
/// How long a check keeps retrying one read.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Counts of writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) acknowledged: u64,
    /// This field and the next two count the acknowledged writes that were later missing or had the wrong value, by
    /// [`Cause`].
    pub(super) lost: u64,
    pub(super) changed: u64,
    pub(super) unexplained: u64,
}

impl Tally {
    fn count(&mut self, cause: Cause) {
        match cause {
            Cause::Lost => self.lost += 1,
            Cause::Changed => self.changed += 1,
            Cause::Unknown => self.unexplained += 1,
        }
    }
}

/// Acknowledged writes, by number.
type Writes = BTreeMap<u64, Write>;

/// The built-in write load. It has no task of its own, so it runs only while one of its methods is awaited.
pub(super) struct Load {
    /// One for every number that a member can get, each with a timeout.
    clients: Vec<Client>,
    members: Arc<Mutex<Members>>,
    books: Mutex<Books>,
    /// This run's ID. It is part of every value, so that keys left by an earlier run in a `--keep` cluster aren't
    /// mistaken for this run's writes.
    run: u64,
}

/// The load's bookkeeping. Each write is identified by its sequence number.
#[derive(Default)]
struct Books {
    tally: Tally,
    next: u64,
    /// The writes that must exist.
    expected: Writes,
    /// The recording of the current or most recent storm.
    recording: Recording,
}

/// The writes that were acknowledged during a storm.
#[derive(Default)]
struct Recording {
    /// The writes that haven't been found missing.
    writes: Writes,
    tally: Tally,
    /// When the last write was acknowledged, or when the recording started if none has been. `None` once the recording
    /// has stopped.
    waiting_since: Option<Instant>,
    longest_wait: Duration,
    /// Suspends the clean-up until the writes have been read back.
    is_held: bool,
}

impl Load {
    pub(super) fn new(clients: Vec<Client>, members: Arc<Mutex<Members>>, run: u64) -> Self {
        Self {
            clients,
            members,
            books: Mutex::default(),
            run,
        }
    }

    pub(super) fn tally(&self) -> Tally {
        self.books.lock().tally
    }

    /// Writes, checks and cleans up forever.
    pub(super) async fn run(&self) {
        tokio::join!(self.write(), self.check());
    }

    /// Writes forever.
    pub(super) async fn write(&self) {
        let writers = 0..WRITERS_PER_MEMBER * self.members.lock().factory.plan.founders;
        join_all(writers.map(|writer| self.writer(writer))).await;
    }

    /// Makes `member` append a log entry if it is the leader. The entry deletes a key that never exists, so it changes
    /// nothing even if it commits.
    pub(super) async fn write_nothing(&self, member: usize) {
        let nothing = DeleteRangeRequest {
            key: key(0),
            ..DeleteRangeRequest::default()
        };
        drop(self.clients[member - 1].delete_range(nothing).await);
    }

    /// Starts a new recording, and suspends the clean-up until [`Self::check_recording`] returns.
    pub(super) fn start_recording(&self) {
        self.books.lock().recording = Recording {
            waiting_since: Some(Instant::now()),
            is_held: true,
            ..Recording::default()
        };
    }

    /// The recording's counts so far, and its longest time without an acknowledgement.
    pub(super) fn recorded(&self) -> (Tally, Duration) {
        let recording = &self.books.lock().recording;
        (recording.tally, recording.longest_wait())
    }

    /// Stops the recording and reads back every write in it. [`Self::recorded`] has the result.
    ///
    /// After an error the count of lost writes is incomplete.
    pub(super) async fn check_recording(&self) -> Result<(), ClientError> {
        let writes = self.books.lock().recording.stop();
        let checked = self.read_back(&writes).await;
        self.books.lock().recording.is_held = false;
        checked
    }

    async fn writer(&self, writer: usize) {
        let mut turns = interval(WRITE_INTERVAL);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            turns.tick().await;
            let number = {
                let mut books = self.books.lock();
                books.next += 1;
                books.next
            };
            let put = PutRequest {
                key: key(number),
                value: value(number, self.run),
                ..PutRequest::default()
            };
            if let Ok(response) = self.client(writer).put(put).await {
                let revision = response.header.map_or(0, |it| it.revision);
                let write = Write { number, revision };
                self.books.lock().acknowledge(write);
                // Read it back through another member. If the read fails, a later check covers this write.
                drop(self.compare(writer + 1, &[write]).await);
            }
        }
    }

    async fn check(&self) {
        for turn in 0..usize::MAX {
            sleep(CHECK_INTERVAL).await;
            // After an error, the next turn tries again.
            drop(self.check_and_clean_up(turn).await);
        }
    }

    async fn check_and_clean_up(&self, turn: usize) -> Result<(), ClientError> {
        let expected: Vec<Write> = match &*self.books.lock() {
            books if books.recording.is_held => return Ok(()),
            books => books.expected.values().copied().collect(),
        };
        self.read_back(&expected).await?;
        // Deleting older keys is safe even if a storm has started meanwhile, because the storm only records newer
        // writes.
        let Some(first_kept) = expected.iter().rev().nth(KEPT).map(|it| it.number) else {
            return Ok(());
        };
        self.books
            .lock()
            .expected
            .retain(|number, _| *number >= first_kept);
        loop {
            // Read the keys to delete from the store. Our own list lacks the writes that timed out, which may have been
            // applied too.
            let oldest = RangeRequest {
                key: key(0),
                range_end: key(first_kept),
                limit: DELETE_KEYS_MAX,
                keys_only: true,
                ..RangeRequest::default()
            };
            let oldest = self.client(turn).range(oldest).await?;
            let Some(last) = oldest.kvs.last() else {
                return Ok(());
            };
            let batch = DeleteRangeRequest {
                key: key(0),
                range_end: [&last.key[..], b"\0"].concat().into(),
                ..DeleteRangeRequest::default()
            };
            self.client(turn).delete_range(batch).await?;
        }
    }

    /// Compares all of `writes` with the store.
    async fn read_back(&self, writes: &[Write]) -> Result<(), ClientError> {
        in_batches(writes, |turn, batch| self.compare(turn, batch)).await
    }

    /// Checks `writes`, which are sorted, and counts those with no key or the wrong value.
    async fn compare(&self, turn: usize, writes: &[Write]) -> Result<(), ClientError> {
        let absent_at = |writes, revision| self.absent_at(turn, writes, revision);
        let absent = absent_at(writes.to_vec(), 0).await?;
        for (write, cause) in missing::explain(absent, absent_at).await? {
            self.books.lock().miss(write, cause);
        }
        Ok(())
    }

    /// Those of the sorted `writes` that one linearizable read doesn't find. Revision 0 is the current one.
    async fn absent_at(
        &self,
        turn: usize,
        mut writes: Vec<Write>,
        revision: i64,
    ) -> Result<Vec<Write>, ClientError> {
        let (Some(first), Some(last)) = (writes.first(), writes.last()) else {
            return Ok(writes);
        };
        let range = RangeRequest {
            key: key(first.number),
            range_end: key(last.number + 1),
            revision,
            ..RangeRequest::default()
        };
        let pairs = self.client(turn).range(range).await?.kvs.into_iter();
        let found: BTreeMap<_, _> = pairs.map(|pair| (pair.key, pair.value)).collect();
        writes.retain(|it| found.get(&key(it.number)) != Some(&value(it.number, self.run)));
        Ok(writes)
    }

    /// Picks a client, rotating over the members that are running and not partitioned. Calling any other member would
    /// just run into our own timeout, and the measured wait would then reflect that timeout instead of the cluster's
    /// downtime.
    fn client(&self, turn: usize) -> &Client {
        let mut members = self.members.lock();
        let usable = Some(members.usable()).filter(|it| !it.is_empty());
        let usable = usable.unwrap_or_else(|| members.present());
        match usable.len() {
            0 => &self.clients[0],
            count => &self.clients[usable[turn % count] - 1],
        }
    }
}

impl Books {
    fn acknowledge(&mut self, write: Write) {
        self.tally.acknowledged += 1;
        self.expected.insert(write.number, write);
        let recording = &mut self.recording;
        if recording.waiting_since.is_some() {
            recording.longest_wait = recording.longest_wait();
            recording.waiting_since = Some(Instant::now());
            recording.tally.acknowledged += 1;
            recording.writes.insert(write.number, write);
        }
    }

    /// Counts a missing write, unless it has been counted already.
    fn miss(&mut self, write: Write, cause: Cause) {
        if self.expected.remove(&write.number).is_some() {
            self.tally.count(cause);
        }
        if self.recording.writes.remove(&write.number).is_some() {
            self.recording.tally.count(cause);
        }
    }
}

impl Recording {
    /// The longest time without an acknowledgement, including the current wait.
    fn longest_wait(&self) -> Duration {
        let current = self.waiting_since.map(|since| since.elapsed());
        self.longest_wait.max(current.unwrap_or_default())
    }

    /// Returns the writes to check, in order.
    fn stop(&mut self) -> Vec<Write> {
        self.longest_wait = self.longest_wait();
        self.waiting_since = None;
        self.writes.values().copied().collect()
    }
}

/// Reads `writes` in batches, retrying each for up to [`READ_BACK_TIMEOUT`]. `read` also gets the number of failures so
/// far. A batch that times out is halved, because a slow machine might never read it in time.
async fn in_batches<'a, T, Reading: Future<Output = Result<(), ClientError>>>(
    mut writes: &'a [T],
    mut read: impl FnMut(usize, &'a [T]) -> Reading,
) -> Result<(), ClientError> {
    let (mut failures, mut size) = (0, READ_KEYS_MAX);
    let mut progressed = Instant::now();
    while !writes.is_empty() {
        let (batch, rest) = writes.split_at(size.min(writes.len()));
        match read(failures, batch).await {
            Ok(()) => (writes, progressed) = (rest, Instant::now()),
            Err(error) if error.is_passing() && progressed.elapsed() < READ_BACK_TIMEOUT => {
                failures += 1;
                if matches!(error, ClientError::TimedOut) {
                    size = (size / 2).max(READ_KEYS_MIN);
                }
                sleep(RETRY_INTERVAL).await;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Writes are numbered from 1.
fn key(number: u64) -> Bytes {
    Bytes::from(format!("load/{number:012}"))
}

fn value(number: u64, run: u64) -> Bytes {
    Bytes::from(format!("write {number} of run {run}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_write_is_read_back_once_even_if_large_reads_time_out() {
        let (writes, mut seen) = (Vec::from_iter(0..1234_u64), Vec::new());
        let read = in_batches(&writes, |_, batch| {
            if batch.len() > 300 {
                return std::future::ready(Err(ClientError::TimedOut));
            }
            seen.extend_from_slice(batch);
            std::future::ready(Ok(()))
        });
        read.await.unwrap();
        assert_eq!(seen, writes);
    }
}
