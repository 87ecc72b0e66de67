//! Uploads one object with log entries.

use super::archiver::Archiver;
use super::takeover::reaches_back;
use anyhow::ensure;
use quorate_archive::object::{self, ENTRY_BYTES_MAX};
use quorate_archive::{ArchiveLine, LogName, LogObject, Point};
use quorate_store::mvcc::hash::digest::MARK_FORMAT;

const PURGED: &str = "the log was purged before it could be archived";

pub(super) struct Uploaded {
    pub(super) name: LogName,
    /// The hash of all changes to the state (`Digest::changes`), as of the object's last entry for which it was
    /// recorded. `None` if there is no such entry.
    pub(super) changes: Option<u64>,
    pub(super) bytes: u64,
}

/// Uploads as many of the entries after `sent`, up to `applied`, as fit into an object. Retries for as long as the log
/// has the entries that follow.
pub(super) async fn upload(
    archiver: &Archiver,
    line: ArchiveLine,
    chapter: Point,
    sent: Point,
    applied: u64,
) -> anyhow::Result<Uploaded> {
    archiver.check_has_key()?;
    let Archiver { node, bucket, .. } = archiver;
    let (replica, first) = (&node.replica, sent.index + 1);
    let entries = replica.log().read(first, applied + 1, ENTRY_BYTES_MAX)?;
    let is_next = entries.first().is_some_and(|it| it.position.index == first);
    ensure!(is_next, PURGED);
    let (last, notes, marks) = node
        .archive
        .between(sent, sent.index + entries.len() as u64);
    let entries = entries
        .into_iter()
        .take_while(|entry| entry.position.index <= last);
    let entries = entries.map(|entry| object::Entry {
        term: entry.position.term,
        payload: entry.payload,
    });
    let object = LogObject {
        line: line.random,
        cluster: replica.identity.cluster_id,
        member: replica.identity.name.clone(),
        level: replica.store().level(),
        first,
        entries: entries.collect(),
        notes: notes.iter().map(|note| note.point.into()).collect(),
        mark_format: MARK_FORMAT,
        marks,
        held_level: node.upgrade.held_level(),
    };
    let end = Point {
        index: last,
        ..notes.last().map_or(sent, |note| note.point)
    };
    let name = LogName {
        end,
        first,
        chapter,
    };
    let (path, bytes) = (name.path(line), object.pack(&archiver.keys())?);
    drop(object);
    while let Err(error) = bucket.put(&path, bytes.clone()).await {
        archiver.failed(&error.into()).await;
        ensure!(reaches_back(replica.log(), last), PURGED);
    }
    archiver.report_upload(None);
    Ok(Uploaded {
        name,
        changes: notes.last().map(|note| note.changes),
        bytes: bytes.len() as u64,
    })
}
