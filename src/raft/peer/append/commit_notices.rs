//! Drops commit notices that the next append makes redundant.
//!
//! Half of all appends carry no entry. They only report a new commit index to a follower, and cost two messages and
//! four wakeups per put on an otherwise idle cluster. So such a notice is delayed briefly, and the next append replaces
//! it, because that carries the same or a higher commit index. openraft matches responses to requests by log position,
//! not by count, so the response to the next append covers the notice too.
//!
//! As a result, a follower applies entries up to [`HOLD`] later. A linearizable read on a follower isn't delayed,
//! because the leader's read index response carries the commit index.

use crate::type_config::TypeConfig;
use futures_util::stream::Fuse;
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// How long a notice waits for an append that replaces it.
const HOLD: Duration = Duration::from_millis(2);

type Request = AppendEntriesRequest<TypeConfig>;

/// A stream of appends without redundant notices.
pub(super) struct NoticeFilter<S> {
    /// Fused, because the input is polled again after it ends if a notice was still pending.
    input: Fuse<S>,
    /// A notice, and when it must be sent.
    held: Option<(Request, Instant)>,
    /// The timer keeps running when an append replaces the held notice, which is the usual case, because setting a
    /// timer costs two system calls.
    timer: Pin<Box<Sleep>>,
}

impl<S: Stream> NoticeFilter<S> {
    pub(super) fn new(input: S) -> Self {
        Self {
            input: input.fuse(),
            held: None,
            timer: Box::pin(sleep_until(Instant::now())),
        }
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for NoticeFilter<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Request>> {
        loop {
            match self.input.poll_next_unpin(context) {
                Poll::Ready(Some(request)) if request.entries.is_empty() => {
                    // Keep the first notice's deadline, so that a series of notices isn't delayed forever.
                    let due = match self.held {
                        Some((_, due)) => due,
                        None => Instant::now() + HOLD,
                    };
                    self.held = Some((request, due));
                }
                Poll::Ready(Some(request)) => {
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

    fn commits(requests: &[Request]) -> Vec<u64> {
        requests
            .iter()
            .filter_map(|request| Some(request.leader_commit?.index))
            .collect()
    }

    #[tokio::test]
    async fn commit_notice_is_dropped_only_if_an_append_follows() {
        let input = [
            request(1, Some(2)),
            request(2, None),
            request(2, Some(3)),
            request(3, None),
        ];
        let sent: Vec<_> = NoticeFilter::new(stream::iter(input)).collect().await;
        assert_eq!(
            commits(&sent),
            [1, 2, 3],
            "entry 3 replaced the notice for index 2"
        );
        assert!(sent[2].entries.is_empty(), "the last notice is not lost");
    }

    #[tokio::test]
    async fn pending_notice_is_sent_when_the_input_ends() {
        // Like openraft's stream, this one panics if it is polled after it ends.
        let input = stream::unfold(Some(request(5, None)), async |next| Some((next?, None)));
        let mut sent = NoticeFilter::new(Box::pin(input));
        assert_eq!(commits(&[sent.next().await.unwrap()]), [5]);
        assert!(sent.next().await.is_none());
        assert!(sent.next().await.is_none());
    }

    #[tokio::test]
    async fn commit_notice_is_sent_after_a_delay_if_no_append_follows() {
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        let mut sent = NoticeFilter::new(ReceiverStream::new(receiver));
        sender.send(request(7, None)).await.unwrap();
        let before = Instant::now();
        assert_eq!(commits(&[sent.next().await.unwrap()]), [7]);
        assert!(before.elapsed() >= HOLD);
    }
}
