//! Reads a watcher's long response piece by piece, at its client's pace.

use crate::NodeError;
use crate::read::{Reads, unreadable};
use quorate_base::env::tasks::spawn;
use quorate_base::memory::Pool;
use quorate_base::types::Revision;
use quorate_store::mvcc::{HeldView, Refusal};
use quorate_store::watch::{Events, LongEvents};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

const PIECE_BYTES: usize = 256 << 10;
/// How long a view is kept for a stalled client. The view protects the events from compaction, but it also pins disk
/// space.
const VIEW_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps a view open until this is dropped, or until the timeout.
pub(super) struct KeptView {
    view: Weak<HeldView>,
    _alive: oneshot::Sender<()>,
}

impl KeptView {
    pub(super) fn new(view: HeldView) -> Self {
        let (view, (alive, dropped)) = (Arc::new(view), oneshot::channel());
        let kept = Self {
            view: Arc::downgrade(&view),
            _alive: alive,
        };
        spawn(async move {
            timeout(VIEW_IDLE_TIMEOUT, dropped).await.ok();
            drop(view);
        });
        kept
    }
}

pub struct EventReader<'s> {
    reads: Arc<Reads>,
    events: Arc<LongEvents>,
    view: Option<Arc<HeldView>>,
    /// The compacted revision of the first view.
    compacted: Option<Revision>,
    /// Closes once the client has taken the last piece.
    last_piece: &'s mut Option<watch::Receiver<()>>,
}

impl<'s> EventReader<'s> {
    pub(super) fn new(
        reads: Arc<Reads>,
        events: Arc<LongEvents>,
        kept: Option<&KeptView>,
        last_piece: &'s mut Option<watch::Receiver<()>>,
    ) -> Self {
        let view = kept.and_then(|it| it.view.upgrade());
        Self {
            reads,
            events,
            compacted: view.as_ref().map(|it| it.view().compacted()),
            view,
            last_piece,
        }
    }

    /// Sums `size` over all pieces, without keeping any.
    pub async fn measure(&mut self, size: fn(&Events) -> usize) -> Result<usize, NodeError> {
        let (mut total, mut next) = (0, Some(0));
        while let Some(from) = next {
            let bytes;
            (bytes, next) = self.read(from, move |piece| size(&piece)).await?;
            total += bytes;
        }
        Ok(total)
    }

    /// See [`LongEvents::piece`]. Waits for memory. Fails with `Compacted` if the events are gone or have changed.
    pub async fn piece(&mut self, from: u32) -> Result<(Events, Option<u32>), NodeError> {
        let mut needed = None;
        loop {
            let mut reservation = self.reads.replica.memory.reserve_if_limited(Pool::Streams);
            if let Some((reservation, needed)) = reservation.as_mut().zip(needed) {
                // Wait for the client to take the last piece before queuing for memory. While anyone waits for memory,
                // slow clients that hold some can be cut off, and that could hit this stream's own client.
                if let Some(mut last_piece) = self.last_piece.take() {
                    self.wait(last_piece.changed()).await.ok();
                }
                self.wait(reservation.wait_for(needed)).await;
            }
            let reserve = |piece: Events| {
                reservation
                    .map_or(Ok(()), |it| piece.reserve(it))
                    .map(|()| piece)
            };
            match self.read(from, reserve).await? {
                (Ok(piece), next) => {
                    *self.last_piece = piece.reservation().map(|it| it.subscribe());
                    return Ok((piece, next));
                }
                (Err(bytes), _) => needed = Some(bytes),
            }
        }
    }

    /// Waits for `slow`, which a client can hold up. Releases the view if that takes too long.
    pub async fn wait<T>(&mut self, slow: impl Future<Output = T>) -> T {
        let mut slow = pin!(slow);
        if let Ok(done) = timeout(VIEW_IDLE_TIMEOUT, &mut slow).await {
            return done;
        }
        self.view = None;
        slow.await
    }

    async fn read<T: Send + 'static>(
        &mut self,
        from: u32,
        finish: impl FnOnce(Events) -> T + Send + 'static,
    ) -> Result<(T, Option<u32>), NodeError> {
        let (held, events) = (self.view()?, self.events.clone());
        let read = move || {
            events
                .piece(held.view(), from, PIECE_BYTES)
                .map(|(piece, next)| (finish(piece), next))
        };
        let read = self.reads.watch_reader.run(read).await;
        read.map_err(|_| NodeError::Stopped)?
            .map_err(|error| unreadable(&error))
    }

    fn view(&mut self) -> Result<Arc<HeldView>, NodeError> {
        if let Some(held) = &self.view {
            return Ok(held.clone());
        }
        let held = HeldView::of(self.reads.replica.store()).map_err(|error| unreadable(&error))?;
        let compacted = held.view().compacted();
        // Fail if a new compaction has reached these events. It removes their previous values too, which would change a
        // response whose length may already have been sent.
        let has_changed = compacted != *self.compacted.get_or_insert(compacted)
            && compacted >= self.events.first_revision();
        if has_changed || self.events.is_compacted(held.view()) {
            return Err(NodeError::Refused(Refusal::Compacted));
        }
        Ok(self.view.insert(Arc::new(held)).clone())
    }
}
