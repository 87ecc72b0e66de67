//! Merges a stream's small DATA frames while its handler is busy.
//!
//! Flow control counts bytes, but h2 needs about 256 bytes for each unread frame, however short it is. It closes the
//! connection when these add up to half of the connection's window, which a client can reach well within its own
//! window. So h2 gets a stream's next small frame only once the handler has read everything. Until then the payloads
//! gather here, and go on as soon as they fill a frame that is worth its cost. h2 still sees and counts every byte.

use super::frames::{DATA, END_STREAM, FrameHead, HEADERS, PADDED, RST_STREAM};
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

/// The size at which merged payloads are passed on. h2 counts overhead for frames below 256 bytes, and credits a larger
/// frame's extra bytes against that count.
///
/// So a frame of this size also cancels the overhead of a small frame before it.
const FULL_BYTES: usize = 1024;

/// Whether a frame can be merged. Padding counts against the windows, so h2 must see it.
pub(super) fn is_small(head: FrameHead) -> bool {
    head.kind == DATA && head.flags & (END_STREAM | PADDED) == 0 && head.length < FULL_BYTES
}

/// Holds back the small frames of one connection. Call its methods that write to `out` only between two frames, never
/// while one is partly written.
#[derive(Default)]
pub(super) struct Merger {
    /// Each stream's payloads: at least one byte, and less than [`FULL_BYTES`].
    held: BTreeMap<u32, Vec<u8>>,
    /// The streams that were added to `held` since the last [`Self::find_due`].
    added: Vec<u32>,
    /// The streams whose payloads must be written before the next frame.
    due: Vec<u32>,
    pub(super) readers: Arc<Readers>,
}

impl Merger {
    /// Whether the frame can go straight to h2.
    pub(super) fn ignores(&self, head: FrameHead) -> bool {
        !is_small(head) && self.due.is_empty() && !self.held.contains_key(&head.stream_id())
    }

    /// Takes the payload of a [small](is_small) frame.
    pub(super) fn hold(&mut self, stream: u32, payload: &[u8], out: &mut Vec<u8>) {
        self.write_due(out);
        if payload.is_empty() {
            return;
        }
        let held = self.held.entry(stream).or_insert_with(|| {
            self.added.push(stream);
            Vec::new()
        });
        held.extend_from_slice(payload);
        if held.len() >= FULL_BYTES {
            self.write(stream, out);
        }
    }

    /// Writes everything that must come before a frame that isn't small.
    pub(super) fn write_before(&mut self, head: FrameHead, out: &mut Vec<u8>) {
        self.write_due(out);
        if matches!(head.kind, DATA | HEADERS | RST_STREAM) {
            self.write(head.stream_id(), out);
        }
    }

    /// Finds the streams whose held payloads must be written now, because their handler is waiting or they have none.
    /// Registers `connection` to be woken when another handler asks for its payload.
    pub(super) fn find_due(&mut self, connection: &Waker) {
        self.readers.connection.register(connection);
        let mut readers = self.readers.inner.lock();
        self.added.append(&mut readers.asking);
        for stream in self.added.drain(..) {
            if !self.held.contains_key(&stream) {
                continue;
            }
            match readers.states.get_mut(&stream) {
                Some(state @ (State::Busy | State::Owed)) => *state = State::Owed,
                Some(state @ State::Waiting) => {
                    *state = State::Busy;
                    self.due.push(stream);
                }
                // The stream has no handler that would ask for the payload later.
                None => self.due.push(stream),
            }
        }
    }

    pub(super) fn write_due(&mut self, out: &mut Vec<u8>) {
        for stream in std::mem::take(&mut self.due) {
            self.write(stream, out);
        }
    }

    pub(super) fn write_all(&mut self, out: &mut Vec<u8>) {
        self.due.extend(self.held.keys());
        self.write_due(out);
    }

    fn write(&mut self, stream: u32, out: &mut Vec<u8>) {
        if let Some(payload) = self.held.remove(&stream) {
            let head = FrameHead {
                length: payload.len(),
                kind: DATA,
                flags: 0,
                stream: stream.to_be_bytes(),
            };
            head.write(out);
            out.extend(payload);
        }
    }
}

/// The handlers that read from one connection.
#[derive(Default)]
pub(super) struct Readers {
    inner: Mutex<Inner>,
    connection: AtomicWaker,
}

#[derive(Default)]
struct Inner {
    states: BTreeMap<u32, State>,
    /// The streams that were [`State::Owed`], and aren't anymore.
    asking: Vec<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The handler has read everything that h2 had.
    Waiting,
    Busy,
    /// Busy, and the merger holds bytes for it.
    Owed,
}

impl Readers {
    pub(super) fn open(self: &Arc<Self>, stream: u32) -> Reader {
        self.inner.lock().states.insert(stream, State::Busy);
        Reader {
            readers: self.clone(),
            stream,
        }
    }
}

/// The handler of one stream.
pub(super) struct Reader {
    readers: Arc<Readers>,
    stream: u32,
}

impl Reader {
    /// Call this whenever h2 has nothing more to read.
    pub(super) fn wait(&self) {
        self.ask(|states| states.insert(self.stream, State::Waiting));
    }

    /// Changes the stream's state with `replace`, which returns the old state. If the merger was holding bytes for this
    /// stream, asks for them.
    fn ask(&self, replace: impl FnOnce(&mut BTreeMap<u32, State>) -> Option<State>) {
        let mut inner = self.readers.inner.lock();
        if replace(&mut inner.states) == Some(State::Owed) {
            inner.asking.push(self.stream);
            self.readers.connection.wake();
        }
    }
}

impl Drop for Reader {
    /// Releases the held bytes to h2. They have used up part of the connection's window, which only h2 can refill.
    fn drop(&mut self) {
        self.ask(|states| states.remove(&self.stream));
    }
}
