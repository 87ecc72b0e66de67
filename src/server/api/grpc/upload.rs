//! Makes a large request wait for memory before it is received. Flow control holds its client back meanwhile.

use super::eviction::{GRACE, time_for, too_slow};
use quorate_base::memory::{Pool, Reservation, SMALL_BYTES, WAITING_REQUESTS_MAX};
use std::sync::Arc;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

/// A callback that widens a request's flow control window. The client can then send the given number of bytes without
/// waiting for us to read them.
#[derive(Clone)]
pub(in crate::api) struct Widen(pub(in crate::api) Arc<dyn Fn(usize) + Send + Sync>);

tokio::task_local! {
    /// Widens the window of the request that this task serves. It is task-local because handlers accept any type of
    /// body, so they can't get it from the body.
    pub(in crate::api) static WINDOW: Option<Widen>;
}

/// Holds the memory for one request until it is dropped.
#[derive(Default)]
pub struct Upload {
    /// `None` if the request isn't counted.
    reservation: Option<Reservation>,
    /// The deadline for receiving the request. It applies only while other requests are waiting for memory.
    due: Option<Instant>,
}

impl Upload {
    pub(in crate::api) fn new(reservation: Option<Reservation>) -> Self {
        Self {
            reservation,
            due: None,
        }
    }

    /// Waits until there is room for a request of this size. Does nothing if the request is small, isn't counted, or
    /// was already admitted.
    pub async fn admit(&mut self, bytes: usize) -> Result<(), Status> {
        let (Some(reservation), None, true) =
            (&mut self.reservation, self.due, bytes > SMALL_BYTES)
        else {
            return Ok(());
        };
        if reservation.memory().level(Pool::Requests).waiting >= WAITING_REQUESTS_MAX as u64 {
            return Err(Status::unknown("etcdserver: too many requests"));
        }
        Box::pin(reservation.wait_for(bytes)).await;
        if let Ok(Some(Widen(widen))) = WINDOW.try_with(Clone::clone) {
            widen(bytes);
        }
        self.due = Some(Instant::now() + GRACE + time_for(bytes));
        Ok(())
    }

    /// Waits for the next part of the request, unless its client is too slow while others need the memory.
    pub async fn receive<T>(&self, part: impl Future<Output = T>) -> Result<T, Status> {
        let (Some(reservation), Some(due)) = (&self.reservation, self.due) else {
            return Ok(part.await);
        };
        let overdue = Box::pin(async {
            sleep_until(due).await;
            reservation.memory().shortage(Pool::Requests).await;
            reservation.memory().evictions.increment();
        });
        tokio::select! {
            biased;
            part = part => Ok(part),
            () = overdue => Err(too_slow()),
        }
    }
}
