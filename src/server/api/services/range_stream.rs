//! `KV.RangeStream`: the result of `Range`, sent in pieces as it is read. A slow client ties up little memory, and a
//! disconnected one none.

use crate::api::calls::Call;
use crate::api::grpc::stream::{Gone, Replies};
use crate::api::messages::{convert, header, status, validate};
use quorate_base::memory::Pool;
use quorate_base::types::SortTarget;
use quorate_proto::etcdserverpb::{RangeRequest, RangeStreamResponse};
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// The next piece is read once the client has at most this many unread bytes in its queue.
const AHEAD_BYTES: u32 = 128 << 10;

/// If the client stalls for this long, the stream releases its storage view and continues without it.
const VIEW_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

pub(in crate::api) async fn range_stream(
    call: Call,
    request: RangeRequest,
    replies: Replies,
) -> Result<(), Status> {
    validate::range(&request).map_err(status::invalid)?;
    validate::streamed(&request).map_err(status::not_streamed)?;
    let deadline = call.next_deadline();
    let failed = |error| status::failed(error, deadline);
    let serializable = request.serializable;
    let query = convert::range_query(request).map_err(status::invalid)?;
    // A sort target other than the key implies ascending order, as in `Range`. Sorting needs all pairs at once.
    if query.sort_target != SortTarget::Key {
        let node = call.node();
        let mut turn = node.replica.memory.reserve_if_limited(Pool::Streams);
        // Reserve all of the memory pool for streams before reading. The response counts against that pool, and can be
        // large enough to fill it.
        if let (Some(turn), Some(all)) =
            (&mut turn, node.replica.memory.budget().pool(Pool::Streams))
        {
            turn.wait_for(all).await;
        }
        let read = node
            .reads
            .range(&call.caller, query, serializable, call.read_limits(2));
        let ((revision, result), reservation) = read.await.map_err(failed)?;
        call.check_not_filling()?;
        call.audit_allowed();
        let message = RangeStreamResponse {
            range_response: Some(convert::range_response(header::at(node, revision), result)),
        };
        replies
            .send_reserved(message, turn)
            .await
            .unwrap_or_default();
        drop(reservation);
        return Ok(());
    }
    let begun = call.node().reads.range_stream(
        call.read_limits(1),
        &call.caller,
        query,
        serializable,
        deadline.at,
    );
    let mut range = begun.await.map_err(failed)?;
    call.check_not_filling()?;
    while let Some((piece, reservation)) = range.next_piece().await.map_err(failed)? {
        call.audit_allowed();
        let is_last = piece.end.is_some();
        let header = || header::at(call.node(), range.revision());
        let message = convert::range_piece(piece, header);
        let sent = replies.send_reserved(message, reservation).await;
        if is_last || sent == Err(Gone) {
            return Ok(());
        }
        let mut read = pin!(replies.read_down_to(AHEAD_BYTES));
        if timeout(VIEW_IDLE_TIMEOUT, &mut read).await.is_err() {
            range.release_view();
            if let Err(Gone) = read.await {
                return Ok(());
            }
        }
    }
    Ok(())
}
