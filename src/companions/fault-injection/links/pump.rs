//! Copies one direction of one connection from socket to socket, through a [`Wire`].

use super::link_state::{Cut, LinkState};
use super::network_conditions::View;
use super::wire::Wire;
use std::future::pending;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};

/// The maximum size of one read.
const READ_BYTES_MAX: usize = 64 << 10;
/// How late a tokio timer can fire. tokio rounds the deadline up to a millisecond, and then rounds its own sleep up
/// again.
const TIMER_LATENESS: Duration = Duration::from_millis(2);

/// A pump ended for a reason other than EOF. Both sockets must be reset.
#[derive(Debug)]
pub struct Broken;

/// Forwards bytes until the stream ends, and then forwards the EOF.
///
/// Fails if either side is gone, if the link resets the connection, or if the link heals after it dropped bytes.
pub async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut view: View,
) -> Result<(), Broken> {
    let mut buffer = vec![0; READ_BYTES_MAX];
    let mut wire = Wire::default();
    let mut quality = view.quality();
    let mut ended = false;
    // Set once the receiver has closed, but a partition keeps the sender from noticing.
    let mut receiver_gone = false;
    let (mut awaited, mut arrival) = (None, pin!(wait(None)));
    loop {
        if ended && wire.is_empty() && !wire.has_lost() && !receiver_gone {
            if to.shutdown().await.is_ok() {
                return Ok(());
            }
            receiver_gone = hides(&view)?;
        }
        let due = wire.due();
        if std::mem::replace(&mut awaited, due) != due {
            arrival.set(wait(due));
        }
        let arriving = due.is_some_and(|due| due <= Instant::now());
        let read_limit = if ended { 0 } else { wire.read_limit(&quality) };
        let space = buffer.get_mut(..read_limit.min(READ_BYTES_MAX));
        tokio::select! {
            biased;
            () = view.changed() => {
                let (now, back) = (view.quality(), view.back());
                if resets(&now) || resets(&back) || wire.has_hole(&now) {
                    return Err(Broken);
                }
                if receiver_gone && back.cut != Some(Cut::Drop) {
                    return Err(Broken);
                }
                if now != quality {
                    wire.apply_state(Instant::now(), &now);
                    quality = now;
                }
            }
            written = to.write(wire.front()), if arriving => match written {
                Ok(count) if count > 0 => wire.arrived(count),
                _ => {
                    receiver_gone = hides(&view)?;
                    wire.discard();
                }
            },
            () = &mut arrival, if !arriving => arrival.set(wait(due)),
            read = from.read(space.unwrap_or_default()), if read_limit > 0 => {
                // Read the link state again, because it can have changed during the wait. Everything that is read after
                // a partition began must be dropped.
                let now = view.quality();
                match read {
                    Ok(0) => ended = true,
                    // A partition drops a TCP reset like any other packet.
                    Err(_) if now.cut == Some(Cut::Drop) => ended = true,
                    Err(_) => return Err(Broken),
                    Ok(_) if receiver_gone => {}
                    Ok(count) => {
                        let chunk = buffer.get(..count).unwrap_or_default();
                        view.with_shared_link(|link| wire.carry(chunk, Instant::now(), &now, link));
                    }
                }
                if ended && now.cut == Some(Cut::Drop) {
                    wire.lose();
                }
            }
        }
    }
}

/// Whether this link state resets connections.
fn resets(quality: &LinkState) -> bool {
    quality.cut == Some(Cut::Reset)
}

/// Called when the receiver has closed. Returns `Ok(true)` if a partition in the reverse direction keeps the sender
/// from noticing, and `Broken` otherwise.
fn hides(view: &View) -> Result<bool, Broken> {
    if view.back().cut == Some(Cut::Drop) {
        Ok(true)
    } else {
        Err(Broken)
    }
}

/// Waits until `due`. A thread sleeps for the last part, because tokio's rounding would add more to a round trip than
/// the store under test does, and the error would differ between stores.
async fn wait(due: Option<Instant>) {
    let Some(due) = due else {
        return pending().await;
    };
    let left = move || due.saturating_duration_since(Instant::now());
    if left() > TIMER_LATENESS {
        sleep_until(due - TIMER_LATENESS).await;
    }
    // This fails only when the runtime shuts down.
    spawn_blocking(move || std::thread::sleep(left()))
        .await
        .ok();
}
