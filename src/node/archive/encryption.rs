//! Decides whether a member can upload. Once an archive is encrypted, no member adds plaintext to it.
//!
//! The cluster's state records that encryption is on. A restored or empty cluster doesn't have that record, so the
//! bucket has one too: the object `encrypted`.

use super::archiver::{Archiver, RETRY_PAUSE};
use anyhow::ensure;
use bytes::Bytes;
use quorate_archive::{ArchiveLine, BucketError, Keys, Point, names};
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

const MARKER: &str = "encrypted";
const MARKER_TEXT: &str = "This Quorate archive is encrypted. Members without --archive-key-file refuse to write to it.\n\
    To turn encryption off, run the cluster once with --archive none. Then delete this object, or use another URL.\n";
const NO_KEY: &str = "the archive is encrypted, but this member has no --archive-key-file, so it uploads nothing: \
    give it the key. To turn encryption off, run the cluster once with --archive none, then delete the object \
    `encrypted` from the archive or use another URL";
const KEYS_TEXT: &str =
    "This object's name identifies the public keys that the base next to it is encrypted to.\n";

impl Archiver {
    /// Fails if this member must not upload. Otherwise, if it has keys, marks the bucket as encrypted.
    pub(super) async fn check_encryption(&self) -> anyhow::Result<()> {
        if self.key_file.is_none() {
            // Ask the state first, so that the reason is reported even if the bucket is down.
            ensure!(!self.is_encrypted_in_state(), NO_KEY);
            ensure!(!self.read_marker().await?, NO_KEY);
            return Ok(());
        }
        if !self.read_marker().await? {
            let text = Bytes::from_static(MARKER_TEXT.as_bytes());
            self.bucket.put(MARKER, text).await?;
        }
        Ok(())
    }

    /// Whether the bucket says that it is encrypted.
    pub(super) async fn read_marker(&self) -> Result<bool, BucketError> {
        let has_marker = self.bucket.head(MARKER).await?.is_some();
        self.has_marker.store(has_marker, Relaxed);
        Ok(has_marker)
    }

    /// Fails if this member lacks a key although it has learned that the archive is encrypted. Makes no request.
    pub(super) fn check_has_key(&self) -> anyhow::Result<()> {
        let needs_key = self.is_encrypted_in_state() || self.has_marker.load(Relaxed);
        ensure!(self.key_file.is_some() || !needs_key, NO_KEY);
        Ok(())
    }

    fn is_encrypted_in_state(&self) -> bool {
        let archived = self.node.replica.store().archived();
        archived.is_some_and(|it| it.is_encrypted)
    }

    /// Returns the keys for the next upload. If the key file has become unusable, returns the last valid keys, because
    /// a backup with old keys is better than no backup.
    pub(super) fn keys(&self) -> Keys {
        let problem = match self.key_file.as_ref().map(|file| file.read_if_changed()) {
            Some(Ok(Some(keys))) if keys != self.bucket.keys() => {
                tracing::info!(%keys, "the archive's keys have changed");
                self.bucket.set_keys(keys);
                None
            }
            Some(Ok(_)) => None,
            Some(Err(error)) => Some(format!("{error:#}; the previous keys stay in use")),
            None => self.check_has_key().err().map(|error| error.to_string()),
        };
        self.report_key_problem(problem);
        self.bucket.keys()
    }

    /// Followers check their keys too, so that a problem is noticed before one of them becomes the leader.
    pub(super) async fn check_keys_regularly(&self) {
        loop {
            self.keys();
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Records which keys a chapter's base is encrypted to. The next leader can then tell if it has other keys.
    pub(super) async fn record_keys(
        &self,
        line: ArchiveLine,
        chapter: Point,
        keys: &Keys,
    ) -> Result<(), BucketError> {
        if keys.is_empty() {
            return Ok(());
        }
        let text = Bytes::from_static(KEYS_TEXT.as_bytes());
        let path = keys_path(line, chapter, keys);
        self.bucket.put_patiently(&path, text).await
    }

    /// Whether a chapter's base is encrypted to exactly `keys`. Always true without keys.
    pub(super) async fn base_has_keys(
        &self,
        line: ArchiveLine,
        chapter: Point,
        keys: &Keys,
    ) -> Result<bool, BucketError> {
        let path = keys_path(line, chapter, keys);
        Ok(keys.is_empty() || self.bucket.head(&path).await?.is_some())
    }
}

fn keys_path(line: ArchiveLine, chapter: Point, keys: &Keys) -> String {
    let hash = xxh3_64(keys.to_string().as_bytes());
    format!("{}/keys-{hash:016x}", names::chapter(line, chapter))
}
