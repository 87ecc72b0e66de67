//! The deadline of a call.

use std::time::Duration;
use tokio::time::Instant;

/// When a call times out, and whether that time comes from the client's timeout or the server's.
#[derive(Debug, Clone, Copy)]
pub(in crate::api) struct Deadline {
    pub(in crate::api) at: Instant,
    pub(in crate::api) is_clients: bool,
}

impl Deadline {
    pub(in crate::api) fn new(now: Instant, asked: Option<Duration>, own: Duration) -> Self {
        match asked {
            Some(asked) if asked < own => Self {
                at: now + asked,
                is_clients: true,
            },
            _ => Self {
                at: now + own,
                is_clients: false,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_deadline_applies_only_if_it_is_shorter_than_the_server_timeout() {
        let own = Duration::from_secs(7);
        assert!(!Deadline::new(Instant::now(), None, own).is_clients);
        assert!(!Deadline::new(Instant::now(), Some(own), own).is_clients);
        assert!(Deadline::new(Instant::now(), Some(Duration::from_secs(1)), own).is_clients);
    }
}
