//! Applies the entries of etcd's log that are missing from its database.
//!
//! etcd rejects some requests only when it applies them, for example because of a missing lease, a revoked permission
//! or an alarm. Our state machine rejects the same ones. Other requests can already be in the database, because etcd
//! 3.4 doesn't update its applied index for every entry. A repeated lease grant or compaction is rejected, which is
//! harmless.

use super::logged::logged_command;
use anyhow::{Context, bail};
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_etcd_files::log::messages::{RaftRequest, RequestHeader};
use quorate_etcd_files::log::{Entries, EntryBody};
use quorate_store::auth::AuthStore;
use quorate_store::mvcc::hash::hash_kv::{Abandoned, hash_kv};
use quorate_store::state_machine::command::{Alarm, AlarmChange, Caller};
use quorate_store::state_machine::{
    Awaited, BatchBuilder, Command, Entry, EntryBody as Body, Outcome, Refusal, Reply,
    StateMachine, StateOptions,
};
use std::path::Path;

/// The bcrypt cost that etcd 3.4 uses.
const BCRYPT_COST: u32 = 10;
/// The advice for a log that we can't replay.
const ADVICE: &str = "start etcd on this directory once more and stop it with SIGTERM, so that it writes \
     everything to its database";

/// The result of replaying the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tail {
    pub requests: u64,
    /// This and the following fields describe the whole state after the replay.
    pub revision: Revision,
    pub keys: u64,
    pub hash: u32,
}

/// Applies entries to the state in `dir`. Returns `None` if they contain no writes.
pub(super) fn replay(
    entries: &mut Entries<'_, '_>,
    dir: &Path,
    mut alarms: &[Alarm],
) -> anyhow::Result<Option<Tail>> {
    let mut machine = StateMachine::open(dir, &StateOptions::default())?;
    let mut requests = 0;
    while let Some(entry) = entries.next_entry()? {
        let EntryBody::Request(request) = entry.body else {
            continue;
        };
        let index = entry.position.index;
        let shown = || format!("entry {index} of etcd's log");
        let RaftRequest { header, request } = *request;
        let header = header.unwrap_or_default();
        let request = request.with_context(|| {
            format!(
                "{} comes from an unsupported etcd version; {ADVICE}",
                shown()
            )
        })?;
        let hash = |password: &str| hash(password, header.id, index);
        let Some(command) = logged_command(request, &hash).with_context(shown)? else {
            continue;
        };
        requests += 1;
        let store = machine.store();
        if is_outdated(&store.auth(), &header, &command) {
            continue;
        }
        let mut batch = BatchBuilder::new();
        // Raise the database's alarms first, so that the replay rejects the same writes that etcd rejected.
        for &alarm in std::mem::take(&mut alarms) {
            batch.push_for(
                &Caller::Member,
                &Command::Alarm(AlarmChange { alarm, on: true }),
            );
        }
        batch.push_for(&caller(&header, &command), &command);
        let entry = Entry {
            position: entry.position,
            body: Body::Commands(batch.finish()),
        };
        let replies = machine.apply_for(&[entry], |_, _| Awaited::No, |_| {})?;
        if !replies.iter().flatten().all(is_as_in_etcd) {
            bail!("{} changes too much at once; {ADVICE}", shown());
        }
        if machine.needs_maintenance() {
            machine.maintain()?;
        }
    }
    if requests == 0 {
        return Ok(None);
    }
    let store = machine.store();
    store.flush()?;
    let view = store.view()?;
    let hashed = hash_kv(&view, 0, &Abandoned::default())?;
    Ok(Some(Tail {
        requests,
        revision: view.revision(),
        keys: view.head().digest.keys,
        hash: hashed.map_or(0, |hashed| hashed.hash),
    }))
}

/// The caller whose permissions are checked when a command is replayed. Commands that aren't listed here were
/// authorized before they were logged.
fn caller(header: &RequestHeader, command: &Command) -> Caller {
    match command {
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::LeaseRevoke { .. }
        | Command::ChangeAuth(_) => match header.username.as_str() {
            "" => Caller::Nobody,
            // `is_outdated` has already checked the auth revision.
            name => Caller::named(name, None),
        },
        _ => Caller::Member,
    }
}

/// Whether etcd rejected the request because its caller authenticated before the last change to users and roles.
fn is_outdated(auth: &AuthStore, header: &RequestHeader, command: &Command) -> bool {
    let is_of_keys = matches!(
        command,
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_)
    );
    is_of_keys && auth.is_enabled() && header.auth_revision < auth.state().revision
}

/// Whether the outcome matches etcd's. It doesn't if the request hit one of our size limits.
fn is_as_in_etcd(reply: &Reply) -> bool {
    !matches!(
        reply.result,
        Err(Refusal::TooLarge) | Ok(Outcome::LeaseRevoked { whole: false })
    )
}

/// Hashes a password as etcd 3.4 does when it applies the request. The salt comes from the request's ID and log index,
/// so every member that replays the same log gets the same hash.
fn hash(password: &str, id: u64, index: u64) -> Option<Bytes> {
    let salt = (u128::from(id) << 64) | u128::from(index);
    let hashed = bcrypt::hash_with_salt(password, BCRYPT_COST, salt.to_be_bytes()).ok()?;
    Some(hashed.format_for_version(bcrypt::Version::TwoA).into())
}
