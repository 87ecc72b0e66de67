//! The calls of a queue.

use super::job::{Job, Shared};
use super::state::{Backlog, FAILED, Failure, Keys, TAIL};
use crate::error::{ClientError, WriteError};
use crate::feed::Feed;
use crate::json::{decode, encode};
use crate::prefix::Prefix;
use crate::retry::Client;
use crate::transact::Tx;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

const ATTEMPTS: u32 = 5;

/// A queue of jobs, oldest first. Each job is delivered until one worker finishes it or it is set aside, and only its
/// current claim can finish it. Clones are cheap.
pub struct Queue<T> {
    shared: Shared,
    jobs: PhantomData<fn() -> T>,
}

/// A job that was set aside. It stays until you requeue or discard it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FailedJob {
    pub id: i64,
    pub attempts: u32,
    pub error: String,
    /// The job as it was pushed, which may not be a valid `T`.
    pub json: Bytes,
}

impl Client {
    /// The queue whose keys are under `name/`. This makes no call, and a queue needs no setup.
    pub fn queue<T>(&self, name: impl AsRef<[u8]>) -> Queue<T> {
        let shared = Shared {
            client: self.clone(),
            keys: Keys(Prefix([name.as_ref(), b"/"].concat().into())),
            attempts_max: ATTEMPTS,
            spare: Arc::default(),
        };
        Queue {
            shared,
            jobs: PhantomData,
        }
    }
}

impl<T> Queue<T> {
    /// Makes the workers that use this handle set a job aside after this many deliveries, instead of 5. 0 counts as 1.
    #[must_use]
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.shared.attempts_max = attempts.max(1);
        self
    }

    /// Adds a job exactly once, as [`Client::transact`] does, and returns its ID. [`Tx::push`] adds several at once.
    pub async fn push(&self, job: &T) -> Result<i64, WriteError>
    where
        T: Serialize,
    {
        let (client, keys) = (&self.shared.client, self.shared.keys.clone());
        let job = encode(&client.prefix, &keys.0.0, job).map_err(WriteError::NotApplied)?;
        let turn = client.turn(&keys.of(TAIL)).await;
        let push = async move |t: Tx| t.append(&keys, job.into()).await;
        client.run_attempts(None, turn, push).await
    }

    /// Waits for a job, even through outages. If this program dies, the job is delivered again after `ttl`, rounded up to
    /// whole seconds. A job that isn't a valid `T` is set aside. Cancel safe.
    pub async fn claim(&self, ttl: Duration) -> Result<Job<T>, ClientError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let job = self.shared.claim(ttl, true).await?;
        job.ok_or_else(ClientError::stopped)
    }

    /// Like [`Self::claim`], but returns `None` if no job is waiting, and fails during an outage.
    pub async fn try_claim(&self, ttl: Duration) -> Result<Option<Job<T>>, ClientError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        self.shared.claim(ttl, false).await
    }

    pub async fn backlog(&self) -> Result<Backlog, ClientError> {
        Ok(self.shared.state().await?.0.backlog())
    }

    /// The jobs that were set aside, oldest first.
    pub fn failed(&self) -> Feed<FailedJob> {
        let (client, keys) = (self.shared.client.clone(), self.shared.keys.clone());
        Feed::new(async move |out| {
            let mut failures = client.list(keys.of(FAILED));
            while let Some(pair) = failures.next().await.transpose()? {
                let failure: Failure = decode(&client.prefix, &pair.key, &pair.value)?;
                let job = client.get(keys.job(failure.id)).await?;
                let job = job.map(|job| FailedJob {
                    id: failure.id,
                    attempts: failure.attempts,
                    error: failure.error,
                    json: job.value,
                });
                out.send(Vec::from_iter(job)).await.ok();
            }
            Ok(())
        })
    }

    /// Moves a job that was set aside to the end of the queue. Returns its new ID, or `None` if there is no such job.
    pub async fn requeue(&self, id: i64) -> Result<Option<i64>, WriteError> {
        let keys = self.shared.keys.clone();
        let requeue = async move |t: Tx| match t.remove_failed(&keys, id).await? {
            Some(job) => t.append(&keys, job).await.map(Some),
            None => Ok(None),
        };
        self.shared.client.transact(requeue).await
    }

    /// Deletes a job that was set aside, and returns whether there was one.
    pub async fn discard(&self, id: i64) -> Result<bool, WriteError> {
        let keys = self.shared.keys.clone();
        let discard = async move |t: Tx| Ok(t.remove_failed(&keys, id).await?.is_some());
        self.shared.client.transact(discard).await
    }
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            jobs: PhantomData,
        }
    }
}

impl Tx {
    /// Adds a job to a queue when the transaction commits, and returns its ID. The queue must be inside the transaction's view.
    pub async fn push<T: Serialize>(&self, queue: &Queue<T>, job: &T) -> Result<i64, ClientError> {
        let (view, name) = (&queue.shared.client.prefix, &queue.shared.keys.0.0);
        let whole = view.join(name);
        let Some(inside) = whole.strip_prefix(&self.client.prefix.0[..]) else {
            let (queue, view) = (view.show(name), self.client.prefix.show(""));
            let text = format!("the queue {queue} is outside the transaction's prefix {view}");
            return Err(Status::invalid_argument(text).into());
        };
        let keys = Keys(Prefix(whole.slice_ref(inside)));
        let job = encode(view, name, job)?;
        self.append(&keys, job.into()).await
    }

    async fn append(&self, keys: &Keys, job: Bytes) -> Result<i64, ClientError> {
        let id = self.add(keys.of(TAIL), 1).await?;
        self.set(keys.job(id), job);
        Ok(id)
    }

    /// Deletes a job that was set aside, and returns it.
    async fn remove_failed(&self, keys: &Keys, id: i64) -> Result<Option<Bytes>, ClientError> {
        if self.get(keys.failed(id)).await?.is_none() {
            return Ok(None);
        }
        let job = self.get(keys.job(id)).await?;
        self.delete(keys.failed(id));
        self.delete(keys.job(id));
        Ok(job)
    }
}
