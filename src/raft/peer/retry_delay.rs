//! How long a leader waits before it tries again to send entries or a snapshot.

use std::time::Duration;

const FIRST: Duration = Duration::from_millis(200);
const LONGEST: Duration = Duration::from_secs(1);

/// Delays that double, and reset to zero after a snapshot is sent. A delivered snapshot shows that the follower is
/// back, but openraft would keep its backoff for entries, while the quorum may be waiting for that follower.
pub(super) fn delays(snapshots_sent: impl Fn() -> u64) -> impl Iterator<Item = Duration> {
    let (mut delay, mut seen) = (Duration::ZERO, snapshots_sent());
    std::iter::repeat_with(move || {
        let sent = snapshots_sent();
        delay = match std::mem::replace(&mut seen, sent) == sent {
            true => (delay * 2).clamp(FIRST, LONGEST),
            false => Duration::ZERO,
        };
        delay
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn entries_follow_a_snapshot_at_once() {
        let sent = Cell::new(3);
        let mut delays = delays(|| sent.get()).map(|it| it.as_millis());
        let before = Vec::from_iter(delays.by_ref().take(5));
        assert_eq!(before, [200, 400, 800, 1000, 1000]);
        sent.set(4);
        assert_eq!(Vec::from_iter(delays.take(3)), [0, 200, 400]);
    }
}
