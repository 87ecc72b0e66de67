//! An election is a [`Lock`] whose holder publishes a value, such as its address.

use super::error::{ClientError, WriteError};
use super::feed::Feed;
use super::fields::{copy, span};
use super::lock::Lock;
use super::queue_key::by_age;
use super::retry::Client;
use super::transaction::Op;
use bytes::Bytes;
use quorate_proto::etcdserverpb::range_request::SortOrder;
use quorate_proto::mvccpb::KeyValue;
use std::ops::Deref;
use std::time::Duration;

/// An election that was won. It has the methods of a [`Lock`].
#[must_use = "the leader resigns when it is dropped"]
pub struct Leader(Lock);

impl Client {
    /// Waits until this program leads the election `name`. In other respects it works like [`Self::lock`].
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Leader, ClientError> {
        self.win(copy(name), copy(value), ttl).await.map(Leader)
    }

    /// The leader's key and value, if there is a leader.
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<Option<KeyValue>, ClientError> {
        let oldest = by_age(&queue(name), SortOrder::Ascend);
        Ok(self.read(oldest).await?.kvs.pop())
    }

    /// The current [leader](Self::leader), and then each new leader or value. It can skip one that lasts only a moment.
    pub fn watch_leader(&self, name: impl AsRef<[u8]>) -> Feed<Option<KeyValue>> {
        let (client, prefix) = (self.clone(), queue(name));
        Feed::new(async move |out| {
            let mut contenders = client
                .start_mirror(span(prefix), false, Box::new(|_, _| ()))
                .await?;
            let (mut now, mut told) = (contenders.current()?, None);
            loop {
                let leader = now.iter().min_by_key(|it| it.create_revision).cloned();
                if told.as_ref() != Some(&leader) {
                    out.send(vec![told.insert(leader).clone()]).await.ok();
                }
                now = contenders.changed().await?;
            }
        })
    }
}

impl Leader {
    /// Publishes a new value. Returns `false` if this program no longer leads.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<bool, WriteError> {
        let proclaim = self.transaction().then(Op::replace(self.key(), value));
        Ok(proclaim.commit().await?.succeeded)
    }

    /// Like [`Lock::release`].
    pub async fn resign(self) -> Result<(), ClientError> {
        self.0.release().await
    }
}

impl Deref for Leader {
    type Target = Lock;

    fn deref(&self) -> &Lock {
        &self.0
    }
}

fn queue(name: impl AsRef<[u8]>) -> Bytes {
    [name.as_ref(), b"/"].concat().into()
}
