//! Describes the data that a rescue couldn't recover, and generates a new root password if the old one was lost.

use anyhow::Context;
use bytes::Bytes;
use quorate_base::env::Env;
use quorate_base::env::disk::write_file_durably;
use quorate_base::types::KeyRange;
use quorate_store::mvcc::salvage::{Losses, STAND_IN_TTL};
use std::path::Path;

const BCRYPT_COST: u32 = 10;

pub struct Lost {
    /// Keys may be missing in these ranges, and nowhere else.
    pub ranges: Vec<KeyRange>,
    /// Messages about losses other than keys, such as history and leases. Each message is one line.
    pub notes: Vec<String>,
}

impl Lost {
    pub(super) fn of(losses: &Losses) -> Self {
        let notes = [
            (true, "lost: the history of all keys".to_owned()),
            (
                losses.has_lost_leases(),
                format!(
                    "lost: some leases; those that still have keys ({}) get a TTL of {STAND_IN_TTL} s",
                    losses.stand_in_leases
                ),
            ),
            (
                losses.has_lost_auth(),
                "lost: some users or roles, if there were any".to_owned(),
            ),
            (
                losses.has_lost_auth_switch(),
                "lost: whether authentication was on, so it is on in the backup".to_owned(),
            ),
            (
                !losses.recreated.is_empty(),
                "lost keys that the log wrote again start over at version 1".to_owned(),
            ),
        ];
        let inexact = losses
            .exact_until
            .map(|it| format!("revisions above {it} may differ from those that clients saw"));
        Self {
            ranges: losses.keys.ranges(),
            notes: notes
                .into_iter()
                .filter(|it| it.0)
                .map(|it| it.1)
                .chain(inexact)
                .collect(),
        }
    }
}

/// Writes a random password to a private file, and returns the password's hash.
pub(super) fn new_password(file: &Path, env: &Env) -> anyhow::Result<Bytes> {
    let draw =
        || u128::from(env.randomness.next_u64()) << 64 | u128::from(env.randomness.next_u64());
    let password = format!("{:032x}", draw());
    let hash = bcrypt::hash_with_salt(&password, BCRYPT_COST, draw().to_be_bytes())?;
    write_file_durably(&*env.disk, file, format!("{password}\n").as_bytes())
        .with_context(|| format!("cannot write {}", file.display()))?;
    Ok(hash.format_for_version(bcrypt::Version::TwoA).into())
}
