//! Member ids, derived the way etcd derives them.

use quorate_base::env::Clock;
use quorate_base::types::{NameTag, NodeId};
use quorate_directory::first_eight;
use sha1::{Digest, Sha1};

/// The id of a member that is added to a running cluster: a hash of its sorted peer URLs and the time.
pub(super) fn new_member_id(
    peer_urls: &[String],
    name: Option<NameTag>,
    clock: &dyn Clock,
) -> NodeId {
    let mut hash = Sha1::new();
    for url in peer_urls {
        hash.update(url);
    }
    hash.update((clock.unix_ms() / 1000).to_string());
    let id = first_eight(&hash.finalize());
    name.map_or(id, |it| it.added_to(id))
}
