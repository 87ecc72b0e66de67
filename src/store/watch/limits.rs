//! Limits on queue sizes and on the work done per step.

use quorate_base::types::Revision;

/// Bounds the memory used for slow clients. Events that don't fit are read from the store later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number and size of the events waiting to be distributed. If either is exceeded, the waiting events are
    /// dropped, and all watchers read them from the store.
    pub inbox_events: usize,
    pub inbox_bytes: usize,
    /// Maximum number of notices queued for one client. If a client has more watchers than this on one key, the
    /// remaining watchers read their events from the store.
    pub queue_notices: usize,
    /// Maximum size of the events queued for one client. Events shared by consecutive notices count once.
    pub queue_bytes: usize,
    /// Number of notices that a stream takes from its queue between catch-up steps, so that neither synced nor
    /// lagging watchers starve.
    pub notices_per_step: usize,
    /// A watcher that is at most this many revisions behind is switched to live events first, and then reads the
    /// missing revisions from the store.
    pub join_revisions: Revision,
    /// Maximum revisions scanned and event bytes collected in one catch-up step. A step can exceed the byte limit,
    /// because it always finishes a revision.
    pub step_revisions: usize,
    pub step_bytes: usize,
    /// If one revision's events or previous values exceed this size, each watcher reads them in pieces while sending
    /// them.
    pub revision_bytes: usize,
    /// Maximum size of the values that are kept as the previous values of future events.
    pub recent_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            inbox_events: 64 << 10,
            inbox_bytes: 32 << 20,
            queue_notices: 16 << 10,
            queue_bytes: 1 << 20,
            notices_per_step: 64,
            join_revisions: 1_000,
            step_revisions: 1_000,
            step_bytes: 1 << 20,
            revision_bytes: 64 << 20,
            recent_bytes: 64 << 20,
        }
    }
}
