//! Locks and elections, built from a [`Session`] and a queue of keys.
//!
//! Both use etcd's recipe. Each contender puts the key `<name>/<lease in hexadecimal>`, attached to its lease. The
//! contender with the oldest key under the name holds the lock, and each of the others waits for its predecessor. A
//! contender that dies loses its lease, and with it its key. In this queue, lease 1f holds the lock and two contenders
//! wait:
//!
//! ```text
//! jobs/1f  created at 7
//! jobs/3a  created at 9     watches jobs/1f
//! jobs/22  created at 12    watches jobs/3a
//! ```
//!
//! A former holder may not know yet that it has lost its lease. To guard against that, use a fencing token: the create
//! revision of the holder's key, or the revision at which it learned that it holds the lock. Either is greater than
//! that of every earlier holder, so a resource is safe if it rejects tokens lower than the highest it has seen.
//!
//! A session can join a queue twice, for example to retry. [`quorate_base::lock_claim`] has the rules for that.

use super::error::ClientError;
use super::retry::Client;
use super::session::Session;
use super::transaction::{Check, Is, Op};
use super::watch::Watch;
use bytes::Bytes;
use quorate_base::lock_claim::{Claim, SESSION_EXPIRED, Seen, Step, Withdrawal};
use quorate_base::types::{HexId, LeaseId, Revision, prefix_end};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
use std::marker::PhantomData;
use std::time::Duration;

/// The pause before a holder checks its key again after an error.
const CHECK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// A contender's key in the queue of a lock or an election. It borrows nothing, so its lifetime can be `'static`.
pub struct Place<'c> {
    client: Client,
    lifetime: PhantomData<&'c ()>,
    /// The prefix of all contenders' keys.
    prefix: Bytes,
    pub key: Bytes,
    pub create_revision: Revision,
    /// The store's revision at which this key was found to be first in the queue.
    pub held_since: Revision,
    lease: LeaseId,
    claim: Claim,
    /// The latest state that this place has seen.
    view: View,
    has_won: bool,
}

/// A contender's key and the one before it, at one revision.
#[derive(Default)]
struct View {
    revision: Revision,
    own: Option<Seen>,
    ahead: Option<Bytes>,
}

impl View {
    /// Reads the responses to [`Place::reads`].
    fn of(response: TxnResponse) -> Self {
        let responses = response.responses.into_iter();
        let mut pairs = responses.filter_map(|it| match it.response? {
            Response::ResponseRange(range) => Some(range.kvs.into_iter().next()),
            _ => None,
        });
        let ahead = pairs.next().flatten().map(|it| it.key);
        let own = pairs.next().flatten().map(|it| Seen {
            create_revision: it.create_revision,
            mod_revision: it.mod_revision,
            lease: it.lease,
            is_first: ahead.is_none(),
        });
        Self {
            revision: response.header.map_or(0, |header| header.revision),
            own,
            ahead,
        }
    }
}

impl Place<'_> {
    /// Puts the session's key into the queue `name`. If it is already there, it gets this value, and keeps its place and
    /// its create revision.
    pub async fn join(
        session: &Session<'_>,
        name: &[u8],
        value: Bytes,
    ) -> Result<Self, ClientError> {
        Self::enter(&session.client, session.lease, name, value).await
    }

    pub(super) async fn enter(
        client: &Client,
        lease: LeaseId,
        name: &[u8],
        value: Bytes,
    ) -> Result<Self, ClientError> {
        let prefix = Bytes::from([name, b"/"].concat());
        let id = HexId(lease.cast_unsigned()).to_string();
        let mut place = Self {
            client: client.clone(),
            lifetime: PhantomData,
            key: Bytes::from([&prefix, id.as_bytes()].concat()),
            prefix,
            create_revision: 0,
            held_since: 0,
            lease,
            claim: Claim::new(lease),
            view: View::default(),
            has_won: false,
        };
        loop {
            place.write(Some(value.clone())).await?;
            if let Some(create_revision) = place.claim.create_revision() {
                (place.create_revision, place.held_since) = (create_revision, place.view.revision);
                return Ok(place);
            }
        }
    }

    /// Whether another contender was ahead when this place last looked.
    pub fn must_wait(&self) -> bool {
        self.view.ahead.is_some()
    }

    /// Waits until there is no older key under the prefix. Fails over if the member becomes unreachable or has no
    /// leader. Fails as soon as this contender's own key is gone. Cancel safe.
    pub async fn wait_turn(&mut self) -> Result<(), ClientError> {
        loop {
            match self.try_to_win().await {
                Err(error) if error.is_passing() => self.client.pause().await,
                ended => return ended,
            }
        }
    }

    async fn try_to_win(&mut self) -> Result<(), ClientError> {
        // The key may have expired since it was last seen.
        self.view = self.look().await?;
        loop {
            match self.claim.next(self.view.own) {
                Step::Write(_) => self.write(None).await?,
                Step::Wait => {
                    let ahead = self.view.ahead.clone().unwrap_or_default();
                    tokio::select! {
                        woken = self.changed(ahead, &[FilterType::Noput], self.view.revision) => woken?,
                        woken = self.changed(self.key.clone(), &[], self.view.revision) => woken?,
                    }
                    self.view = self.look().await?;
                }
                Step::Won if self.has_won => return Ok(()),
                Step::Won => {
                    (self.has_won, self.held_since) = (true, self.view.revision);
                    return Ok(());
                }
                Step::Lost => return Err(tonic::Status::unknown(SESSION_EXPIRED).into()),
            }
        }
    }

    /// Returns when the key is gone, because it was deleted or its lease has ended. It can't tell while no member
    /// responds, so await [`Session::expired`] too. Cancel safe.
    pub async fn lost(&self) {
        loop {
            let woken = match self.look().await {
                Ok(view) if self.claim.next(view.own) == Step::Lost => return,
                Ok(view) => {
                    self.changed(self.key.clone(), &[FilterType::Noput], view.revision)
                        .await
                }
                Err(error) => Err(error),
            };
            if woken.is_err() {
                tokio::time::sleep(CHECK_AGAIN_AFTER).await;
            }
        }
    }

    /// Releases the lock, if [`Self::wait_turn`] has succeeded. Otherwise leaves the queue.
    ///
    /// All places that one session has in a queue share a key, which stays while another of them uses it. If the
    /// session had another `Place` earlier, the key isn't deleted but left to expire, which takes a few seconds.
    pub async fn leave(&self) -> Result<(), ClientError> {
        let delete = || Op::delete(&self.key).0;
        if self.has_won {
            // Each delete checks the key's mod revision, so a delete that arrives late can't remove the key of a later
            // join.
            let mut own = self.view.own;
            while let Some(seen) = own.filter(|it| it.create_revision == self.create_revision) {
                let release = || self.if_unchanged(seen.mod_revision, vec![delete()]);
                own = View::of(self.client.hedged(release).await?).own;
            }
            return Ok(());
        }
        let (at, then) = match self.claim.withdrawal() {
            None => return Ok(()),
            Some(Withdrawal::Delete(at)) => (at, delete()),
            Some(Withdrawal::LetExpire(at)) => {
                // The server raises this TTL to its minimum.
                let shortest = LeaseGrantRequest { ttl: 1, id: 0 };
                let lease = self.client.lease_grant(shortest).await?.id;
                (at, self.put(None, lease))
            }
        };
        let withdraw = || self.if_unchanged(at, vec![then.clone()]);
        self.client.hedged(withdraw).await.map(drop)
    }

    /// Requests for the key ahead of this contender's, and then for its own key. If it has no key yet, the first
    /// request reads the last key in the queue.
    fn reads(&self) -> Vec<Request> {
        let ahead = RangeRequest {
            max_create_revision: self.view.own.map_or(0, |it| it.create_revision - 1),
            keys_only: true,
            ..by_age(&self.prefix, SortOrder::Descend)
        };
        vec![Request::RequestRange(ahead), Op::get(&self.key).0]
    }

    async fn look(&self) -> Result<View, ClientError> {
        let request = TxnRequest {
            success: operations(self.reads()),
            ..TxnRequest::default()
        };
        let read = || self.client.txn(request.clone());
        Ok(View::of(self.client.hedged(read).await?))
    }

    /// A request that puts this contender's key. Without a `value`, the key must exist, and keeps its current value.
    fn put(&self, value: Option<Bytes>, lease: LeaseId) -> Request {
        Request::RequestPut(PutRequest {
            key: self.key.clone(),
            ignore_value: value.is_none(),
            value: value.unwrap_or_default(),
            lease,
            ..PutRequest::default()
        })
    }

    /// Puts the key, unless it has changed since it was last seen.
    async fn write(&mut self, value: Option<Bytes>) -> Result<(), ClientError> {
        let before = self.view.own;
        let mut then = self.reads();
        // Put the key between the two reads. If our key is new, the first read looks for the last key in the queue,
        // which is the one ahead of ours. After the put, it would find our own key instead.
        then.insert(1, self.put(value, self.lease));
        let at = before.map_or(0, |it| it.mod_revision);
        let response = self.if_unchanged(at, then).await?;
        let succeeded = response.succeeded;
        self.view = View::of(response);
        if let Some(after) = self.view.own.filter(|_| succeeded) {
            self.claim.wrote(before, after);
        }
        Ok(())
    }

    /// Runs `then` if the key has this mod revision, and [`Self::reads`] otherwise.
    async fn if_unchanged(
        &self,
        mod_revision: Revision,
        then: Vec<Request>,
    ) -> Result<TxnResponse, ClientError> {
        let Check(unchanged) = Check::mod_revision(&self.key, Is::Equal, mod_revision);
        let request = TxnRequest {
            compare: vec![unchanged],
            success: operations(then),
            failure: operations(self.reads()),
        };
        self.client.txn(request).await
    }

    /// Waits for an event of `key` after `revision`, or for a compaction of that history.
    async fn changed(
        &self,
        key: Bytes,
        filters: &[FilterType],
        revision: Revision,
    ) -> Result<(), ClientError> {
        let request = WatchCreateRequest {
            key,
            start_revision: revision + 1,
            filters: filters.iter().map(|&it| it.into()).collect(),
            ..WatchCreateRequest::default()
        };
        let event = || {
            Box::pin(async {
                let mut watch = Watch::new(&self.client, request.clone());
                while let Some(answer) = watch.next().await
                    && answer?.events.is_empty()
                {}
                Ok(())
            })
        };
        // A frozen member can't be told apart from one that has no events to send, so watch on the next endpoint too.
        tokio::select! {
            biased;
            woken = event() => woken,
            woken = event(), if self.client.endpoint_count() > 1 => woken,
        }
    }
}

/// A request for the oldest or the newest key with this prefix, depending on `order`.
pub fn by_age(prefix: &Bytes, order: SortOrder) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

fn operations(requests: Vec<Request>) -> Vec<RequestOp> {
    let requests = requests.into_iter().map(Some);
    requests.map(|request| RequestOp { request }).collect()
}
