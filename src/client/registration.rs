//! A key that exists while its program runs, and comes back after a lost lease.

use super::backoff::Backoff;
use super::error::{ClientError, WriteError};
use super::fields::copy;
use super::reason::ErrorKind;
use super::renewal::{Ending, Lease, end};
use super::retry::Client;
use super::transaction::{Check, Is, Op};
use bytes::Bytes;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use tonic::Status;

/// A registered key. If you drop it, the key is deleted in the background, as long as the runtime lives.
#[must_use = "the key is deleted when its registration is dropped"]
pub struct Registration {
    error: watch::Receiver<Option<ClientError>>,
    ending: Ending,
}

/// The task behind a [`Registration`].
struct Registrar {
    client: Client,
    key: Bytes,
    value: Bytes,
    ttl: Duration,
    lease: Lease,
    /// Lost leases that may still hold the key. Revoking them before the key has moved would delete it for a moment.
    former: Vec<Lease>,
    error: watch::Sender<Option<ClientError>>,
}

impl Client {
    /// Puts a key that disappears `ttl` after this program dies, and that comes back whenever it is lost or deleted while the
    /// program runs. Cancel safe.
    ///
    /// A later registration of the same key takes it over. The earlier one then waits until the key is gone.
    pub async fn register(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Registration, ClientError> {
        let (key, value) = (copy(key), copy(value));
        // After an error, dropping the lease also undoes a put whose outcome is unknown.
        let lease = self.lease(ttl).await?;
        (lease.set(&key, &value).await).map_err(WriteError::into_cause)?;
        let ((sender, error), (ending, ended)) = (watch::channel(None), oneshot::channel());
        let registrar = Registrar {
            client: self.clone(),
            key,
            value,
            ttl,
            lease,
            former: Vec::new(),
            error: sender,
        };
        tokio::spawn(Box::pin(registrar.run(ended)));
        Ok(Registration { error, ending })
    }
}

impl Registration {
    /// Why the key may be missing at the moment, for example because of an outage. The registration keeps trying.
    pub fn error(&self) -> Option<ClientError> {
        match self.error.has_changed() {
            Ok(_) => self.error.borrow().clone(),
            Err(_) => Some(ClientError::stopped()),
        }
    }

    /// Deletes the key, unless another registration has taken it over. After an error, the key expires by itself.
    pub async fn leave(self) -> Result<(), ClientError> {
        end(self.ending).await
    }
}

impl Registrar {
    async fn run(mut self, ended: oneshot::Receiver<oneshot::Sender<Result<(), ClientError>>>) {
        let maintain = async {
            let (mut backoff, mut is_lost) = (Backoff::default(), false);
            loop {
                let Err(error) = Box::pin(self.maintain(is_lost)).await;
                is_lost = error.kind() == ErrorKind::Lost;
                self.error.send_replace(Some(error));
                sleep(backoff.next(self.client.randomness())).await;
            }
        };
        let confirm = tokio::select! {
            biased;
            confirm = ended => confirm,
            () = maintain => return,
        };
        let mut revoked = self.lease.revoke().await;
        for lease in self.former {
            revoked = revoked.and(lease.revoke().await);
        }
        if let Ok(confirm) = confirm {
            drop(confirm.send(revoked));
        }
    }

    /// Keeps the key in place, until something fails.
    async fn maintain(&mut self, is_lost: bool) -> Result<Infallible, ClientError> {
        let (client, key) = (&self.client, &self.key);
        if is_lost || self.lease.is_lost() {
            let new = client.lease(self.ttl).await?;
            self.former.push(std::mem::replace(&mut self.lease, new));
        }
        let (lease, former) = (&self.lease, &mut self.former);
        let restore = async {
            loop {
                let read = client.read_key(key.clone()).await?;
                let pair = read.kvs.first();
                if pair.is_none_or(|pair| former.iter().any(|it| it.id() == pair.lease)) {
                    let seen = pair.map_or(0, |it| it.mod_revision);
                    let put = client.transaction();
                    let put = put.when(Check::mod_revision(key, Is::Equal, seen));
                    let put = put.then(Op::put_with_lease(key, &self.value, lease.id()));
                    put.commit().await.map_err(WriteError::into_cause)?;
                    continue;
                }
                former.clear();
                let is_taken = pair.is_some_and(|it| it.lease != lease.id());
                self.error.send_replace(is_taken.then(|| {
                    let text = format!("another client has taken over {}", client.prefix.show(key));
                    Status::already_exists(text).into()
                }));
                let header = read.header.unwrap_or_default();
                client
                    .await_change((key.clone(), Bytes::new()), &header)
                    .await?;
            }
        };
        tokio::select! {
            biased;
            () = lease.lost() => Err(ClientError::lost(&client.prefix.show(key))),
            failed = restore => failed,
        }
    }
}
