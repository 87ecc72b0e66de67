//! Divides a member's memory limit. `docs/memory.md` lists the shares.

use crate::config::{Config, MemoryLimit};
use crate::env::{Env, cgroup};

const MIB: usize = 1 << 20;

/// A message of up to this size never waits for memory.
pub const SMALL_BYTES: usize = 32 << 10;
/// How many large requests can wait for memory. The number is limited, because each of them already occupies one HTTP/2
/// stream window.
pub const WAITING_REQUESTS_MAX: usize = 256;

/// Each kind of message has its own pool, so that it never waits behind another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    Requests,
    /// A reservation moves on to `Lists` once it needs more than a quarter of this pool.
    Responses,
    Lists,
    /// New events for watchers. A watcher never waits for this pool: if it is full, the watcher reads its events from
    /// the store instead.
    Events,
    /// What watches and range streams read from the store. A stream that waits for this pool still holds its memory in
    /// `Events`, so merging the two pools would deadlock.
    Streams,
}

impl Pool {
    pub const ALL: [Self; 5] = [
        Self::Requests,
        Self::Responses,
        Self::Lists,
        Self::Events,
        Self::Streams,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Responses => "responses",
            Self::Lists => "lists",
            Self::Events => "events",
            Self::Streams => "streams",
        }
    }
}

/// Each method takes the size that is usual without a limit, and returns the size to use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Budget {
    pub limit: Option<usize>,
}

impl Budget {
    pub fn of(config: &Config, env: &Env) -> Self {
        let limit = match config.memory_limit {
            MemoryLimit::Bytes(bytes) => Some(bytes),
            // A simulation must not depend on the machine that it runs on.
            MemoryLimit::Cgroup if !env.threads.is_inline() => cgroup::memory_limit(),
            MemoryLimit::Cgroup | MemoryLimit::None => None,
        };
        let limit = limit.and_then(|limit| usize::try_from(limit).ok());
        Self { limit }
    }

    fn share(self, divisor: usize, usual: usize) -> usize {
        self.limit.map_or(usual, |limit| usual.min(limit / divisor))
    }

    /// Unlike buffers, caches keep growing with the limit. Beyond the usual size, they get only half of their share, to
    /// leave room for lists.
    fn cache(self, divisor: usize, usual: usize) -> usize {
        self.share(divisor, usual)
            .max(self.limit.unwrap_or(0) / (2 * divisor))
    }

    pub fn block_cache(self, usual: usize) -> usize {
        self.cache(16, usual)
    }

    /// The size of one memtable. About ten can be full at once.
    pub fn memtable(self, usual: usize) -> usize {
        self.share(96, usual)
    }

    pub fn metadata_cache(self, usual: usize) -> usize {
        self.cache(32, usual)
    }

    /// The values that are kept for watchers that ask for previous values.
    pub fn recent_values(self, usual: usize) -> usize {
        self.cache(32, usual)
    }

    pub fn proposals(self, usual: usize) -> usize {
        self.share(16, usual)
    }

    /// The size of a general-purpose buffer, such as the log's cache, the watchers' inbox, or the sorting buffer of one
    /// backup.
    pub fn buffer(self, usual: usize) -> usize {
        self.share(64, usual)
    }

    /// A buffer that every stream has. It is never smaller than HTTP/2's default window.
    pub fn per_stream(self, usual: usize) -> usize {
        self.share(4096, usual).max(64 << 10)
    }

    /// The HTTP/2 window of a connection that carries clients' calls. Requests that wait for memory, and streams that
    /// aren't being read, must not use it up, or they would block the other calls.
    pub fn connection_window(self) -> u32 {
        let bytes = 2 * WAITING_REQUESTS_MAX * self.per_stream(2 * MIB);
        u32::try_from(bytes).expect("at most 1 GiB")
    }

    /// The most memory that applying one write is allowed to use. Writes are applied one at a time.
    pub fn write_max(self) -> Option<usize> {
        self.response_max().map(|it| it / 2 * 3)
    }

    /// The most that the pairs in a write's reply can total. That is half of [`Self::write_max`], because each pair
    /// counts twice there, plus an eighth, because the data can grow between the measurement and the write.
    pub fn reply_max(self) -> Option<usize> {
        self.write_max().map(|it| it / 16 * 9)
    }

    pub fn response_max(self) -> Option<usize> {
        self.limit.and(self.pool(Pool::Lists))
    }

    /// The size of a pool, or `None` if its messages aren't counted.
    pub fn pool(self, pool: Pool) -> Option<usize> {
        Some(match (self.limit, pool) {
            (None, Pool::Responses) => 64 * MIB,
            (None, Pool::Lists) => 256 * MIB,
            (None, _) => return None,
            // This pool is small, because a write is copied several times on its way through the log.
            (Some(limit), Pool::Requests) => (limit / 48).min(32 * MIB),
            (Some(limit), Pool::Responses | Pool::Events | Pool::Streams) => limit / 24,
            // With a large limit, lists get a larger share, because the buffers have stopped growing.
            (Some(limit), Pool::Lists) => (limit / 4).max(limit.saturating_sub(512 * MIB) / 2),
        })
    }
}
