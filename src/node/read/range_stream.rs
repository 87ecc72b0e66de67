//! Streams a range piece by piece from one view. Each piece is read while the previous one is being sent.

use super::api::{Reads, read_error};
use super::queue::PAGE_COST;
use super::turn::ReadLimits;
use crate::NodeError;
use quorate_base::fair_queue::Flow;
use quorate_base::memory::{Pool, Reservation};
use quorate_base::types::{KeyRange, RangeQuery, Revision};
use quorate_store::mvcc::{HeldView, Piece, Pieces, RequestError, Store};
use quorate_store::state_machine::{Caller, verdict};
use std::sync::Arc;
use tokio::time::Instant;

/// The first piece has few pairs, so that it arrives quickly. Later pieces are limited only by size, and are large
/// enough that the overhead of each read is small.
const FIRST_PAIRS_MAX: usize = 10;
const PIECE_BYTES: usize = 128 << 10;
/// The memory reserved before a piece is read. It exceeds the piece size because the last value can be large.
const PIECE_ESTIMATE_BYTES: usize = 2 << 20;

/// A range that is being streamed. Dropping it cancels the read.
pub struct RangeStream {
    reads: Arc<Reads>,
    flow: Flow,
    is_flood: bool,
    revision: Revision,
    pairs_max: usize,
    /// `None` while a piece is being read, and after the last one.
    rest: Option<Rest>,
}

struct Rest {
    caller: Caller,
    range: KeyRange,
    pieces: Pieces,
    /// None after [`RangeStream::release_view`].
    view: Option<HeldView>,
}

impl Rest {
    fn next(&mut self, store: Arc<Store>, pairs_max: usize) -> Result<Piece, RequestError> {
        let held = match self.view.take() {
            Some(held) => held,
            None => HeldView::of(store)?,
        };
        verdict::may_read(held.view().auth(), &self.caller, &self.range)?;
        let piece = self.pieces.next(held.view(), pairs_max, PIECE_BYTES);
        self.view = Some(held);
        piece
    }
}

impl Reads {
    /// Starts a range in key order, without filters. The deadline applies only to the barrier, not to the pieces.
    pub async fn range_stream(
        self: &Arc<Self>,
        limits: ReadLimits<'_>,
        caller: &Caller,
        query: RangeQuery,
        serializable: bool,
        deadline: Instant,
    ) -> Result<RangeStream, NodeError> {
        self.current_enough(serializable, deadline).await?;
        let store = self.replica.store();
        store.meters().ranges.increment();
        let view = HeldView::of(store).map_err(|error| read_error(error.into()))?;
        let revision = view.view().revision();
        let rest = Rest {
            caller: caller.clone(),
            range: query.range.clone(),
            pieces: Pieces::new(query, revision),
            view: Some(view),
        };
        Ok(RangeStream {
            reads: self.clone(),
            flow: limits.wait().flow,
            is_flood: limits.is_flood,
            revision,
            pairs_max: FIRST_PAIRS_MAX,
            rest: Some(rest),
        })
    }
}

impl RangeStream {
    /// The store's newest revision when the stream began.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the next piece, or `None` after the last one, an error or a canceled call.
    pub async fn next_piece(&mut self) -> Result<Option<(Piece, Option<Reservation>)>, NodeError> {
        let Some(mut rest) = self.rest.take() else {
            return Ok(None);
        };
        let _slot = self.reads.replica.meters.long_read()?;
        let mut reservation = self.reads.replica.memory.reserve_if_limited(Pool::Streams);
        if let Some(reservation) = &mut reservation {
            reservation.wait_for(PIECE_ESTIMATE_BYTES).await;
        }
        let (store, pairs_max) = (self.reads.replica.store(), self.pairs_max);
        let read = move || {
            let piece = rest.next(store, pairs_max);
            (rest, piece)
        };
        let read = self
            .reads
            .queue
            .run_untimed(read, (self.flow, PAGE_COST), self.is_flood)
            .await;
        let (rest, piece) = read?;
        let piece = piece.map_err(read_error)?;
        self.pairs_max = usize::MAX;
        self.rest = piece.end.is_none().then_some(rest);
        Ok(Some((piece, reservation)))
    }

    /// Releases the view, so that a slow client doesn't pin disk space. The next piece is read from a new view at the
    /// same revision, unless that has been compacted by then.
    pub fn release_view(&mut self) {
        if let Some(rest) = &mut self.rest {
            rest.view = None;
        }
    }
}
