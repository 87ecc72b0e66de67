//! The watchers of one client. Notices come from the hub, or from the watch reader for watchers that are behind.

use super::event_reader::{EventReader, KeptView};
use crate::NodeError;
use crate::read::{Reads, unreadable};
use quorate_base::memory::Pool;
use quorate_store::mvcc::{self, HeldView};
use quorate_store::watch::catch_up::{self, Caught, Plan};
use quorate_store::watch::{Ask, Created, Hub, LongEvents, Next, Notice, Refused, Stream, WatchId};
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;

/// Maximum number of previous values to read inline. More are read on the watch reader.
const INLINE_PREVIOUS_MAX: usize = 8;

/// Distributes events to the streams until the member stops.
pub(crate) async fn distribute(hub: Arc<Hub>) {
    while poll_fn(|context| hub.poll_distribute(context)).await {
        // Let the woken streams run before the next batch.
        tokio::task::yield_now().await;
    }
}

/// A set of watchers whose notices form one ordered stream.
pub struct WatchStream {
    reads: Arc<Reads>,
    stream: Stream,
    /// See `Limits::revision_bytes`.
    revision_bytes: usize,
    work: Option<Work>,
    /// The view of the last step, if it found long events.
    kept: Option<KeptView>,
    /// The notice whose previous values `work` is reading.
    incomplete: Option<Notice>,
    /// Closes once the client has taken the events that were last read from the store.
    last_step: Option<tokio::sync::watch::Receiver<()>>,
}

/// A job on the watch reader. The stream owns it, not the caller's future, so that `next` is cancel-safe.
type Work = Pin<Box<dyn Future<Output = io::Result<Result<Done, mvcc::Error>>> + Send>>;

enum Done {
    Step(Plan, Caught, HeldView),
    /// The step must be read again, once this many bytes of memory are free.
    NoRoom(Plan, usize),
    /// The previous values of a notice have been read.
    Completed,
    /// The previous values are too large for memory, so they must be read while they are sent.
    TooLarge,
}

impl WatchStream {
    pub(super) fn new(hub: &Arc<Hub>, reads: Arc<Reads>) -> Self {
        Self {
            reads,
            stream: hub.open(),
            revision_bytes: hub.limits().revision_bytes,
            work: None,
            kept: None,
            incomplete: None,
            last_step: None,
        }
    }

    /// Creates a watcher. Fails if the id is taken or the range is empty.
    pub fn create(&mut self, ask: &Ask) -> Result<Created, Refused> {
        self.stream.create(ask, || self.reads.replica.revision())
    }

    /// Cancels a watcher, which gets no further notices. Returns whether it existed.
    pub fn cancel(&mut self, id: WatchId) -> bool {
        self.incomplete.take_if(|notice| notice.id() == Some(id));
        self.stream.cancel(id)
    }

    /// Requests a progress notice. See [`Stream::progress`].
    pub fn request_progress(&self, id: Option<WatchId>) -> bool {
        self.stream.progress(id)
    }

    /// Starts to read the events of a [`Notice::Long`].
    pub fn read_long(&mut self, events: Arc<LongEvents>) -> EventReader<'_> {
        EventReader::new(
            self.reads.clone(),
            events,
            self.kept.as_ref(),
            &mut self.last_step,
        )
    }

    /// Waits for the next notice. This is cancel-safe.
    ///
    /// Fails with [`NodeError::Stopped`] when the member stops, and with [`NodeError::Corrupt`] if it cannot read its
    /// store.
    pub async fn next(&mut self) -> Result<Notice, NodeError> {
        loop {
            if let Some(work) = &mut self.work {
                let done = work.await;
                self.work = None;
                if let Some(notice) = self.finish(done)? {
                    return Ok(notice);
                }
                continue;
            }
            self.kept.take_if(|_| !self.stream.has_ready());
            match poll_fn(|context| self.stream.poll_next(context)).await {
                Next::Notice(notice) => {
                    if let Some(notice) = self.complete(notice)? {
                        return Ok(notice);
                    }
                }
                Next::Behind(plan) => self.step(plan, None),
                Next::Closed => return Err(NodeError::Stopped),
            }
        }
    }

    fn finish(
        &mut self,
        done: io::Result<Result<Done, mvcc::Error>>,
    ) -> Result<Option<Notice>, NodeError> {
        let done = done.map_err(|_| NodeError::Stopped)?;
        match done.map_err(|error| unreadable(&error))? {
            Done::Completed => Ok(self.incomplete.take()),
            Done::TooLarge => {
                let Some(Notice::Events {
                    id,
                    events,
                    revision,
                    ..
                }) = self.incomplete.take()
                else {
                    return Ok(None);
                };
                let events = Arc::new(LongEvents::Listed(events));
                Ok(Some(Notice::Long {
                    id,
                    events,
                    revision,
                }))
            }
            Done::NoRoom(plan, needed) => {
                self.step(plan, Some(needed));
                Ok(None)
            }
            Done::Step(plan, caught, view) => {
                self.kept = caught.has_long_events().then(|| KeptView::new(view));
                self.stream.caught_up(plan, caught);
                Ok(None)
            }
        }
    }

    /// Reads past events from the store for the watchers that are behind.
    fn step(&mut self, plan: Plan, needed: Option<usize>) {
        let (reads, last_step) = (self.reads.clone(), self.last_step.clone());
        self.work = Some(Box::pin(async move {
            let mut reservation = reads.replica.memory.reserve_if_limited(Pool::Streams);
            if let (Some(reservation), Some(needed)) = (&mut reservation, needed) {
                // Wait for the client to take the last step's events before queuing for memory. While anyone waits for
                // memory, slow clients that hold some can be cut off, and that could hit this stream's own client.
                if let Some(mut last_step) = last_step {
                    last_step.changed().await.ok();
                }
                reservation.wait_for(needed).await;
            }
            // Load the store after the plan was made, so that it holds everything that the hub has distributed.
            let held = HeldView::of(reads.replica.store());
            let read = move || {
                let held = held?;
                let caught = catch_up::read(held.view(), &plan)?;
                Ok(match reservation.map(|it| caught.reserve(it)) {
                    Some(Err(needed)) => Done::NoRoom(plan, needed),
                    Some(Ok(())) | None => Done::Step(plan, caught, held),
                })
            };
            reads.watch_reader.run(read).await
        }));
    }

    /// Fills in the previous values, which a notice from memory lacks. A few are read inline. If there are many, this
    /// starts a job on the watch reader and returns `None`.
    fn complete(&mut self, notice: Notice) -> Result<Option<Notice>, NodeError> {
        if let Notice::Events { events, .. } = &notice
            && let Some(held) = events.reservation().filter(|it| it.pool() == Pool::Streams)
        {
            self.last_step = Some(held.subscribe());
        }
        let Notice::Events {
            events,
            with_previous: true,
            ..
        } = &notice
        else {
            return Ok(Some(notice));
        };
        let lacking = events.list().iter().filter(|event| event.lacks_previous());
        let lacking = lacking.count();
        if lacking == 0 {
            return Ok(Some(notice));
        }
        let (store, events) = (self.reads.replica.store(), events.clone());
        let extra_bytes = self.revision_bytes;
        let read = move || {
            let fits = catch_up::read_all_previous(&store.view()?, &events, extra_bytes)?;
            Ok(if fits {
                Done::Completed
            } else {
                Done::TooLarge
            })
        };
        self.incomplete = Some(notice);
        if lacking <= INLINE_PREVIOUS_MAX {
            return self.finish(Ok(read()));
        }
        self.work = Some(self.on_reader(read));
        Ok(None)
    }

    fn on_reader(&self, job: impl FnOnce() -> Result<Done, mvcc::Error> + Send + 'static) -> Work {
        let reader = self.reads.watch_reader.clone();
        Box::pin(async move { reader.run(job).await })
    }
}
