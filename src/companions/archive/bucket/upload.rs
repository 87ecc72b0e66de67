//! Writes a large object in parts. Every request is retried for minutes, because a failure discards all earlier parts.

use super::client::{Client, Patience};
use super::error::{BucketError, Kind, Result};
use crate::stores::Store;
use bytes::Bytes;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{MultipartId, MultipartUpload, ObjectStoreExt};
use quorate_base::env::private::Handover;
use std::sync::Arc;

/// A large object that is being written. It is invisible until it is complete.
pub struct Upload<'b> {
    client: &'b Client,
    path: Path,
    parts: Parts,
    bytes: u64,
    /// Whether a part failed or was cancelled. Completing the upload would then create an object with a hole.
    lacks_part: bool,
    _handover: Option<Handover>,
}

enum Parts {
    /// Each part has a number, so sending it again replaces it.
    Numbered { id: MultipartId, sent: Vec<PartId> },
    /// Each call appends a part, so a part can't be sent again.
    Appended(Box<dyn MultipartUpload>),
}

impl<'b> Upload<'b> {
    pub(super) async fn begin(client: &'b Client, path: Path) -> Result<Self> {
        let (at, handover) = (&path, client.prepare(path.as_ref()).await);
        let attempt = |store: Store| async move {
            Ok(match store.parts {
                Some(parts) => Parts::Numbered {
                    id: client.step(parts.create_multipart(at)).await?,
                    sent: Vec::new(),
                },
                None => Parts::Appended(client.step(store.objects.put_multipart(at)).await?),
            })
        };
        let parts = client.retry(Patience::Long, attempt).await?;
        Ok(Self {
            client,
            path,
            parts,
            bytes: 0,
            lacks_part: false,
            _handover: handover,
        })
    }

    pub async fn add(&mut self, part: Bytes) -> Result<()> {
        self.check_parts()?;
        self.lacks_part = true;
        let (client, path, bytes) = (self.client, &self.path, part.len());
        match &mut self.parts {
            Parts::Numbered { id, sent } => {
                let (id, number, part) = (&*id, sent.len(), &part);
                let attempt = |store| async move {
                    let parts = numbered(store)?;
                    let request = parts.put_part(path, id, number, part.clone().into());
                    client.send(bytes, request).await
                };
                sent.push(client.retry(Patience::Long, attempt).await?);
            }
            Parts::Appended(parts) => client.send(bytes, parts.put_part(part.into())).await?,
        }
        self.bytes += bytes as u64;
        self.lacks_part = false;
        Ok(())
    }

    pub async fn complete(&mut self) -> Result<()> {
        self.check_parts()?;
        let (client, path, bytes) = (self.client, &self.path, self.bytes);
        match &mut self.parts {
            Parts::Numbered { id, sent } => {
                let (id, sent) = (&*id, &*sent);
                let attempt = |store: Store| async move {
                    let parts = numbered(store.clone())?;
                    let request = parts.complete_multipart(path, id, sent.clone());
                    match client.step(request).await {
                        Ok(_) => Ok(()),
                        Err(error) => check_arrival(client, store, path, bytes, error).await,
                    }
                };
                client.retry(Patience::Long, attempt).await
            }
            Parts::Appended(parts) => match client.step(parts.complete()).await {
                Ok(_) => Ok(()),
                // The file may be visible without being durable, so its presence would prove nothing.
                Err(error) if client.is_directory() => Err(error),
                Err(error) => {
                    let error = Kind::Refused.error(error.text);
                    let attempt = |store| check_arrival(client, store, path, bytes, error.clone());
                    client.retry(Patience::Long, attempt).await
                }
            },
        }
    }

    /// Aborts the upload and frees its parts, which would otherwise be billed until a lifecycle rule removes them.
    pub async fn abort(&mut self) {
        let (client, path) = (self.client, &self.path);
        match &mut self.parts {
            Parts::Numbered { id, .. } => {
                let id = &*id;
                let attempt = |store| async move {
                    let parts = numbered(store)?;
                    client.step(parts.abort_multipart(path, id)).await
                };
                client.retry(Patience::Brief, attempt).await.ok()
            }
            Parts::Appended(parts) => client.step(parts.abort()).await.ok(),
        };
    }

    fn check_parts(&self) -> Result<()> {
        match self.lacks_part {
            true => Err(Kind::Refused.error("an earlier part of the upload failed")),
            false => Ok(()),
        }
    }
}

fn numbered(store: Store) -> Result<Arc<dyn MultipartStore>> {
    let unsupported = || Kind::Refused.error("the store doesn't support uploads in parts");
    store.parts.ok_or_else(unsupported)
}

/// Succeeds if the upload was completed despite `error`. After a lost response, the store no longer knows the upload.
/// The size is proof enough, because an object appears whole or not at all, and each base has a name of its own.
async fn check_arrival(
    client: &Client,
    store: Store,
    path: &Path,
    bytes: u64,
    error: BucketError,
) -> Result<()> {
    match client.step(store.objects.head(path)).await {
        Ok(object) if object.size == bytes => Ok(()),
        Err(unknown) if unknown.kind.is_temporary() => Err(unknown),
        _ => Err(error),
    }
}
