//! Drops commit notices that the next append makes redundant.
//!
//! Half of all appends carry no entry, and only report a new commit index to a follower. If the next append is expected
//! soon, such a notice waits for it and is dropped, because that append carries the same or a higher commit index.
//! openraft matches responses to requests by log position, not by count, so a notice needs no response.
//!
//! | the last notice was followed by an entry | a follower with watchers | one without |
//! |---|---|---|
//! | within 1 ms | waits 2 ms | waits 2 ms |
//! | within 15 ms | at once | waits twice that time |
//! | later | at once | at once |
//!
//! A notice never waits as long as the next heartbeat. If it did, a follower would usually lag behind a write that a
//! client has just made at another member. A watch that the client then starts on the follower would get that write's
//! event, and a serializable read there would miss the write.
//!
//! A linearizable read on a follower is never delayed, because the leader's read index response carries the commit index.

use crate::type_config::TypeConfig;
use futures_util::stream::Fuse;
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// With gaps this short, the cluster is busy, and a notice waits even if there are watchers.
const BUSY_GAP: Duration = Duration::from_millis(1);
/// With longer gaps, no notice waits.
const STEADY_GAP: Duration = Duration::from_millis(15);

type Request = AppendEntriesRequest<TypeConfig>;

/// A stream of appends without redundant notices.
pub(super) struct NoticeFilter<S, F> {
    /// Fused, because the input is polled again after it ends if a notice was still pending.
    input: Fuse<S>,
    /// Whether the follower has reported that it has no watchers.
    is_unwatched: F,
    /// The time of the first notice that followed the last entry.
    noticed: Option<Instant>,
    /// How long it last took from a notice to the next entry.
    gap: Duration,
    /// A notice, and when it must be sent.
    held: Option<(Request, Instant)>,
    /// The timer keeps running when an append replaces the held notice, which is the usual case, because setting a
    /// timer costs two system calls.
    timer: Pin<Box<Sleep>>,
}

impl<S: Stream, F: Fn() -> bool> NoticeFilter<S, F> {
    pub(super) fn new(input: S, is_unwatched: F) -> Self {
        Self {
            input: input.fuse(),
            is_unwatched,
            noticed: None,
            gap: Duration::MAX,
            held: None,
            timer: Box::pin(sleep_until(Instant::now())),
        }
    }

    /// When a new notice must be sent; `None` for at once.
    fn deadline(&mut self) -> Option<Instant> {
        let now = Instant::now();
        self.noticed.get_or_insert(now);
        if let Some((_, due)) = self.held {
            // Keep the first notice's deadline, so that a series of notices isn't delayed forever.
            return Some(due);
        }
        let waits = self.gap <= BUSY_GAP || (self.gap <= STEADY_GAP && (self.is_unwatched)());
        waits.then(|| now + 2 * self.gap.max(BUSY_GAP))
    }
}

impl<S: Stream<Item = Request> + Unpin, F: Fn() -> bool + Unpin> Stream for NoticeFilter<S, F> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Request>> {
        loop {
            match self.input.poll_next_unpin(context) {
                Poll::Ready(Some(request)) if request.entries.is_empty() => match self.deadline() {
                    Some(due) => self.held = Some((request, due)),
                    None => return Poll::Ready(Some(request)),
                },
                Poll::Ready(Some(request)) => {
                    if let Some(noticed) = self.noticed.take() {
                        self.gap = noticed.elapsed();
                    }
                    self.held = None;
                    return Poll::Ready(Some(request));
                }
                Poll::Ready(None) => {
                    return Poll::Ready(self.held.take().map(|(request, _)| request));
                }
                Poll::Pending => break,
            }
        }
        let Some((_, due)) = self.held else {
            return Poll::Pending;
        };
        if self.timer.deadline() > due {
            self.timer.as_mut().reset(due);
        }
        ready!(self.timer.as_mut().poll(context));
        if self.timer.deadline() < due {
            self.timer.as_mut().reset(due);
            ready!(self.timer.as_mut().poll(context));
        }
        Poll::Ready(self.held.take().map(|(request, _)| request))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::type_config::{Entry, log_id_of, vote_of};
    use futures_util::stream;
    use openraft::EntryPayload;
    use quorate_base::types::Position;
    use std::future::ready;
    use tokio::time::sleep;
    use tokio_stream::wrappers::ReceiverStream;

    fn request(commit: u64, entry: Option<u64>) -> Request {
        let at = |index| log_id_of(Position { term: 1, index });
        let entries = entry.map(|index| Entry {
            log_id: at(index),
            payload: EntryPayload::Blank,
        });
        Request {
            vote: vote_of(1, 1, true),
            prev_log_id: None,
            entries: entries.into_iter().collect(),
            leader_commit: Some(at(commit)),
        }
    }

    /// Commits one entry after another, each that many milliseconds after the last. Returns the notices that were
    /// sent, with their delays in milliseconds.
    async fn notices(gaps: &'static [u64], is_unwatched: bool) -> Vec<(u64, u128)> {
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        let start = Instant::now();
        tokio::spawn(async move {
            for (index, gap) in (1..).zip(gaps) {
                sleep(Duration::from_millis(*gap)).await;
                sender.send(request(index - 1, Some(index))).await.unwrap();
                sender.send(request(index, None)).await.unwrap();
            }
            sleep(Duration::from_secs(1)).await;
        });
        let sent = NoticeFilter::new(ReceiverStream::new(receiver), || is_unwatched);
        let notices = sent
            .filter(|it| ready(it.entries.is_empty()))
            .map(|notice| {
                let index = notice.leader_commit.unwrap().index;
                let committed: u64 = (0..index).zip(gaps).map(|(_, gap)| gap).sum();
                (index, start.elapsed().as_millis() - u128::from(committed))
            });
        notices.collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn notice_of_a_lone_write_is_sent_at_once() {
        for is_unwatched in [false, true] {
            let sent = notices(&[0, 100, 100], is_unwatched).await;
            assert_eq!(sent, [(1, 0), (2, 0), (3, 0)]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn steady_writes_carry_the_notices_unless_the_follower_has_watchers() {
        let gaps = &[0, 10, 10, 10];
        assert_eq!(notices(gaps, true).await, [(1, 0), (4, 20)]);
        assert_eq!(notices(gaps, false).await, [(1, 0), (2, 0), (3, 0), (4, 0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_last_notice_of_a_burst_is_sent() {
        assert_eq!(notices(&[0, 1, 1, 1], false).await, [(1, 0), (4, 2)]);
        let after_steady_writes = notices(&[0, 10, 1, 1], true).await;
        assert_eq!(after_steady_writes, [(1, 0), (4, 2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn pending_notice_is_sent_when_the_input_ends() {
        // Like openraft's stream, this one panics if it is polled after it ends.
        let input = [request(4, None), request(4, Some(5)), request(5, None)].into_iter();
        let input = stream::unfold(input, async |mut rest| Some((rest.next()?, rest)));
        let mut sent = NoticeFilter::new(Box::pin(input), || true);
        for commit in [4, 4, 5] {
            assert_eq!(
                sent.next().await.unwrap().leader_commit.unwrap().index,
                commit
            );
        }
        assert!(sent.next().await.is_none());
        assert!(sent.next().await.is_none());
    }
}
