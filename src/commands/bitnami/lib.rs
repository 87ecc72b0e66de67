//! Compatibility with Bitnami's etcd image. Our image can replace either that or etcd's own.
//!
//! Users should only have to change the image name. When our image replaces etcd's, it takes etcd's flags and
//! variables, and this crate isn't used. Bitnami's image has its own variables, directories and defaults. Its charts
//! also run its scripts by path, without a shell, so in our image those paths are links to the Quorate binary.
//!
//! **Detection.** A Bitnami container doesn't start without `ALLOW_NONE_AUTHENTICATION` or a root password, and
//! containers for etcd's image never set them. We only check for them in our image, which sets `QUORATE_IMAGE`, because
//! elsewhere they could be set by accident.
//!
//! **Deliberate differences.** A member with an empty data directory only bootstraps a cluster together with all other
//! initial members. A snapshot is never restored over existing data. Stopping a member doesn't remove it from the
//! cluster.
//!
//! | file | what |
//! |---|---|
//! | [`variables`] | environment variables, including those read from files |
//! | [`member`] | translates them into a member's configuration |
//! | [`ownership`] | drops root privileges |
//! | [`scripts`] | health checks and snapshots |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

mod member;
mod ownership;
mod scripts;
mod variables;

pub use member::MemberSettings;
pub use ownership::give_up_root;
pub use scripts::{Script, run};

/// The data directory. `ETCD_DATA_DIR` doesn't change it, because this is where the volume is mounted.
const DATA_DIR: &str = "/bitnami/etcd/data";

/// The scheme and port of the first URL in a comma-separated list, if it has them.
fn scheme_and_port(urls: &str) -> (Option<&str>, Option<&str>) {
    let first = urls.split(',').next().unwrap_or_default();
    let (scheme, rest) = match first.split_once("://") {
        Some((scheme, rest)) => (Some(scheme), rest),
        None => (None, first),
    };
    let port = rest.rsplit_once(':').map(|(_, port)| port);
    (scheme, port.map(|port| port.trim_end_matches('/')))
}
