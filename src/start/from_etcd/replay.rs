//! What an etcd had in its log and not yet in its database, carried out by the state machine.
//!
//! Some requests etcd refuses only when it applies them: a lease is gone, a right was taken away, an alarm is on. The state
//! machine refuses the same. Others may be in the database already, for etcd 3.4 does not note the place of each in the log:
//! a lease that exists or a revision that is compacted is refused as well, and nothing is lost by it.

use crate::api::logged_command;
use crate::backup::etcd::log::messages::{RaftRequest, RequestHeader};
use crate::backup::etcd::log::{Entries, EntryBody};
use crate::mvcc::feature_level;
use crate::mvcc::hash::hash_kv::{Abandoned, hash_kv};
use crate::rights::Rights;
use crate::state_machine::command::{Alarm, AlarmChange, Caller};
use crate::state_machine::{
    BatchBuilder, Command, Entry, EntryBody as Body, Outcome, Refusal, Reply, StateMachine,
    StateOptions,
};
use crate::types::Revision;
use anyhow::{Context, bail};
use bytes::Bytes;
use std::path::Path;

/// What etcd 3.4 hashes passwords with.
const BCRYPT_COST: u32 = 10;
/// Where this program does not know better.
const ADVICE: &str = "start etcd on this directory once more and stop it with SIGTERM, so that it writes \
     everything to its database";

/// What came from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tail {
    pub requests: u64,
    /// Those of the whole.
    pub revision: Revision,
    pub keys: u64,
    pub hash: u32,
}

/// Carries out entries on the state in `dir`. None: they change nothing.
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
        if is_outdated(&store.rights(), &header, &command) {
            continue;
        }
        let mut batch = BatchBuilder::new();
        // The database's alarms come first, so that writes that etcd refused are refused here too.
        for &alarm in std::mem::take(&mut alarms) {
            batch.push_for(
                &Caller::Member,
                &Command::Alarm(AlarmChange { alarm, on: true }),
            );
        }
        if matches!(command, Command::ChangeRights(_)) && store.level() < feature_level::RIGHTS {
            let level = feature_level::RIGHTS;
            batch.push(&Command::RaiseLevel { level });
        }
        batch.push_for(&caller(&header, &command), &command);
        let entry = Entry {
            position: entry.position,
            body: Body::Commands(batch.finish()),
        };
        let replies = machine.apply_for(&[entry], |_| false, |_| {})?;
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

/// Whose permissions count in the replay. Other requests were authorized before they were logged.
fn caller(header: &RequestHeader, command: &Command) -> Caller {
    match command {
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::LeaseRevoke { .. }
        | Command::ChangeRights(_) => match header.username.as_str() {
            "" => Caller::Nobody,
            // When it was named was looked at before.
            name => Caller::named(name, None),
        },
        _ => Caller::Member,
    }
}

/// etcd refuses whom it had named before the last change of users and roles.
fn is_outdated(rights: &Rights, header: &RequestHeader, command: &Command) -> bool {
    let is_of_keys = matches!(
        command,
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_)
    );
    is_of_keys && rights.is_enabled() && header.auth_revision < rights.state().revision
}

/// Whether etcd has done or refused the same.
fn is_as_in_etcd(reply: &Reply) -> bool {
    !matches!(
        reply.result,
        Err(Refusal::TooLarge) | Ok(Outcome::LeaseRevoked { whole: false })
    )
}

/// As etcd 3.4 does when it applies the request. The salt is made of the request's number and place: so whoever takes over
/// the same log has the same hash.
fn hash(password: &str, id: u64, index: u64) -> Option<Bytes> {
    let salt = (u128::from(id) << 64) | u128::from(index);
    let hashed = bcrypt::hash_with_salt(password, BCRYPT_COST, salt.to_be_bytes()).ok()?;
    Some(hashed.format_for_version(bcrypt::Version::TwoA).into())
}
