//! What a contender sees of its queue.

use super::Seen;
use crate::types::{LeaseId, Revision};
use bytes::Bytes;
use std::time::Duration;

/// How long a call that can only report an [`Obstacle`] by failing waits for it to go away.
const OBSTACLE_PATIENCE: Duration = Duration::from_secs(3);
/// A message shows at most this much of a key.
const SHOWN_BYTES_MAX: usize = 256;

/// A key in a queue.
#[derive(Clone, Debug)]
pub struct Entry {
    pub key: Bytes,
    pub create_revision: Revision,
    pub mod_revision: Revision,
    pub lease: LeaseId,
}

/// A contender's key and those ahead of it, at one revision.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub revision: Revision,
    pub own: Option<Seen>,
    /// The key directly ahead.
    pub ahead: Option<Entry>,
    pub obstacle: Option<Obstacle>,
}

impl View {
    /// `found` has the results of three reads: of the key directly ahead, the contender's own key, and the first key.
    pub fn new(
        name: &[u8],
        revision: Revision,
        found: impl Iterator<Item = Option<Entry>>,
    ) -> Self {
        let mut found = found.fuse();
        let [ahead, own, first] = [(); 3].map(|()| found.next().flatten());
        let mut in_the_way = first.iter().filter(|_| ahead.is_some()).chain(&ahead);
        let obstacle = in_the_way.find(|it| it.lease == 0).map(|it| Obstacle {
            key: it.key.clone(),
            prefix_bytes: (name.len() + 1).min(it.key.len()),
        });
        Self {
            revision,
            own: own.map(|it| Seen {
                create_revision: it.create_revision,
                mod_revision: it.mod_revision,
                lease: it.lease,
                is_first: ahead.is_none(),
            }),
            ahead,
            obstacle,
        }
    }
}

/// A key without a lease that is ahead of a contender. It holds the lock until a client deletes it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the key {} is ahead in the queue, and has no lease, so it will never expire. Every key under {} counts as a \
     contender: delete that key, or use another name",
    shown(.key),
    shown(&.key[..*.prefix_bytes])
)]
pub struct Obstacle {
    key: Bytes,
    prefix_bytes: usize,
}

impl Obstacle {
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// How long a call waits before it fails with this error. `None` if the key is named after a lease, because it then
    /// belongs to a contender that has overwritten it, and that will probably release it.
    pub fn patience(&self) -> Option<Duration> {
        let rest = &self.key[self.prefix_bytes..];
        let digits = rest.strip_prefix(b"-").unwrap_or(rest);
        let is_lease = (1..=16).contains(&digits.len()) && digits.iter().all(u8::is_ascii_hexdigit);
        (!is_lease).then_some(OBSTACLE_PATIENCE)
    }
}

/// Quotes a key, with escapes for whatever a terminal would act on.
fn shown(key: &[u8]) -> String {
    let start = String::from_utf8_lossy(&key[..key.len().min(SHOWN_BYTES_MAX)]);
    let rest = if key.len() > SHOWN_BYTES_MAX {
        "…"
    } else {
        ""
    };
    format!("{start:?}{rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The obstacle for the contender `web/9`, with these keys directly ahead and first.
    fn obstacle(ahead: Option<(&str, LeaseId)>, first: (&str, LeaseId)) -> Option<Obstacle> {
        let entry = |(key, lease): (&str, LeaseId)| Entry {
            key: key.to_owned().into(),
            create_revision: 2,
            mod_revision: 2,
            lease,
        };
        let found = [ahead, Some(("web/9", 9)), Some(first)].map(|it| it.map(entry));
        View::new(b"web", 5, found.into_iter()).obstacle
    }

    #[test]
    fn key_without_a_lease_is_an_obstacle_if_it_is_first_or_directly_ahead() {
        let (data, holder) = (("web/config", 0), ("web/1", 1));
        for (ahead, first) in [(data, data), (data, holder), (holder, data)] {
            assert_eq!(obstacle(Some(ahead), first).unwrap().key, "web/config");
        }
        assert_eq!(obstacle(Some(holder), holder), None);
        assert_eq!(obstacle(None, ("web/9", 0)), None);
    }

    #[test]
    fn calls_keep_waiting_only_for_a_key_that_is_named_after_a_lease() {
        for (key, waits) in [
            ("web/1f", true),
            ("web/-3", true),
            ("web/", false),
            ("web/x", false),
        ] {
            let found = obstacle(Some((key, 0)), (key, 0)).unwrap();
            assert_eq!(found.patience().is_none(), waits, "{key}");
        }
    }

    #[test]
    fn message_escapes_and_shortens_the_key() {
        let key = format!("web/\x1b\n{}", "k".repeat(5000));
        let text = obstacle(Some((&key, 0)), (&key, 0)).unwrap().to_string();
        assert!(text.starts_with(r#"the key "web/\u{1b}\nkk"#), "{text}");
        assert!(
            text.contains("under \"web/\"") && text.len() < 500,
            "{text}"
        );
    }
}
