//! Leases and watches, as etcd's Go client keeps them (`client/v3/lease.go` and `watch.go`).

use super::{Attempts, BACKOFF, Client, KEY, in_words, retry};
use lab_judges::record::request::{DEADLINE, Kind};
use lab_runs::caller::Caller;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, WatchCreateRequest, WatchRequest,
};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;

const TTL: Duration = Duration::from_secs(10);
/// The interval at which the client resends an unanswered renewal. It is also the delay before reopening a stream.
const RESEND: Duration = Duration::from_millis(500);

/// Keeps a lease alive until the run is over, and gets a new one whenever it is lost.
pub(super) async fn hold_lease(client: Arc<Client>) {
    let mut context = client.context.clone();
    while context.sleep(Instant::now() + RESEND).await {
        let grant = LeaseGrantRequest {
            ttl: TTL.as_secs().cast_signed(),
            id: 0,
        };
        let send = |channel: Channel, request| async {
            LeaseClient::with_interceptor(channel, Caller::default())
                .lease_grant(request)
                .await
        };
        let Ok(granted) = client
            .call(&mut client.begin(), retry::repeats_read, grant, send)
            .await
        else {
            continue;
        };
        let mut lease = Lease {
            client: &client,
            id: granted.id,
            renewed: Instant::now(),
            attempts: client.begin(),
        };
        let lost = tokio::select! {
            biased;
            _ = context.stop.wait_for(|over| *over) => None,
            why = lease.keep_alive() => Some(why),
        };
        if lost.is_some() {
            client.record(Kind::Lease, &lease.attempts, lost);
        }
        // Revoke the lease now. If it expired later, it could change the members' state while they are being compared.
        let revoke = LeaseRevokeRequest { id: lease.id };
        let send = |channel: Channel, request| async {
            LeaseClient::with_interceptor(channel, Caller::default())
                .lease_revoke(request)
                .await
        };
        drop(
            client
                .call(&mut client.begin(), retry::repeats_read, revoke, send)
                .await,
        );
    }
}

struct Lease<'a> {
    client: &'a Client,
    id: i64,
    renewed: Instant,
    /// The attempts since the last successful renewal.
    attempts: Attempts,
}

impl Lease<'_> {
    /// Renews the lease until it is lost, and returns the reason.
    async fn keep_alive(&mut self) -> &'static str {
        const TOO_LATE: &str = "no renewal was answered within the TTL";
        let mut is_repeat = false;
        // Stop at the TTL. A member that is picked after that can't renew the lease in time, so it must not appear in
        // `attempts`.
        while self.renewed.elapsed() < TTL {
            let picking = tokio::time::timeout_at(self.renewed + TTL, self.client.balancer.pick());
            let Ok((node, channel)) = picking.await else {
                return TOO_LATE;
            };
            self.attempts.ask(node);
            match self.one_stream(node, channel).await {
                Ok(why) => return why,
                Err(_) if self.renewed.elapsed() >= TTL => return TOO_LATE,
                Err(status) => {
                    self.attempts.fail(&status);
                    // If the server never processed the stream, gRPC retries it once, without a pause.
                    is_repeat = !is_repeat && retry::was_never_processed(&status);
                }
            }
            if !is_repeat {
                sleep(RESEND).await;
            }
        }
        TOO_LATE
    }

    /// Renews the lease over one stream. Returns the reason if the lease is lost, or an error if the stream fails.
    async fn one_stream(&mut self, node: usize, channel: Channel) -> Result<&'static str, Status> {
        let late = |_| Status::deadline_exceeded("the lease's TTL has passed");
        let renewal = LeaseKeepAliveRequest { id: self.id };
        let (renewals, queue) = mpsc::channel(1);
        let requests = tokio_stream::once(renewal).chain(ReceiverStream::new(queue));
        let mut leases = LeaseClient::with_interceptor(channel, Caller::default());
        let opening =
            tokio::time::timeout_at(self.renewed + TTL, leases.lease_keep_alive(requests));
        let mut responses = opening.await.map_err(late)??.into_inner();
        let mut next = Instant::now() + RESEND;
        loop {
            let response = tokio::select! {
                biased;
                response = tokio::time::timeout_at(self.renewed + TTL, responses.message()) => response.map_err(late)??,
                () = sleep_until(next) => {
                    // If the queue is full, a renewal is waiting already.
                    renewals.try_send(renewal).unwrap_or_default();
                    next = Instant::now() + RESEND;
                    continue;
                }
            };
            if response.ok_or_else(ended)?.ttl <= 0 {
                return Ok("the member says that it has expired");
            }
            self.client.record(Kind::Lease, &self.attempts, None);
            (self.renewed, self.attempts) = (Instant::now(), self.client.begin());
            self.attempts.ask(node);
            next = self.renewed + TTL / 3;
        }
    }
}

fn ended() -> Status {
    Status::unavailable("the stream has ended")
}

/// Watches the key until this future is dropped, and opens a new watch whenever one ends. The watch requires a leader,
/// like the watches of Kubernetes and etcdctl.
pub(super) async fn watch(client: Arc<Client>) {
    let mut watch = Watch {
        client: &client,
        next_revision: 0,
        attempts: client.begin(),
        awaited: None,
    };
    loop {
        let (node, channel) = client.balancer.pick().await;
        watch.attempts.ask(node);
        let why = match watch.one_stream(node, channel).await {
            Ok(why) => why,
            Err(status) if retry::resumes_watch(&status) => {
                watch.attempts.fail(&status);
                None
            }
            Err(status) => Some(in_words(&status)),
        };
        if let Some(why) = why {
            client.record(Kind::Watch, &watch.attempts, Some(&why));
            (watch.attempts, watch.awaited) = (client.begin(), None);
            sleep(RESEND).await;
        }
        watch.check_progress();
        sleep(BACKOFF).await;
    }
}

struct Watch<'a> {
    client: &'a Client,
    /// The revision at which the watch resumes, or 0 before the first response.
    next_revision: i64,
    /// The attempts since the last event.
    attempts: Attempts,
    /// The revision of an acknowledged put whose event hasn't arrived, and when the wait began.
    awaited: Option<(i64, Instant)>,
}

impl Watch<'_> {
    /// Returns the reason if the member cancels the watch. Cancellation by a compaction isn't a failure, because a
    /// workload requested the compaction.
    async fn one_stream(
        &mut self,
        node: usize,
        channel: Channel,
    ) -> Result<Option<String>, Status> {
        let create = WatchCreateRequest {
            key: KEY,
            start_revision: self.next_revision,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let mut request =
            tonic::Request::new(tokio_stream::once(create).chain(tokio_stream::pending()));
        request
            .metadata_mut()
            .insert("hasleader", MetadataValue::from_static("true"));
        let mut watches = WatchClient::with_interceptor(channel, Caller::default());
        let mut responses = self
            .checking_progress(watches.watch(request))
            .await?
            .into_inner();
        loop {
            let response = self
                .checking_progress(responses.message())
                .await?
                .ok_or_else(ended)?;
            if response.compact_revision > 0 {
                (self.next_revision, self.awaited) = (0, None);
                return Ok(None);
            }
            if response.canceled {
                let is_stale = retry::is_stale_token(&response.cancel_reason);
                return Ok((!is_stale).then(|| format!("canceled: {}", response.cancel_reason)));
            }
            if let Some(newest) = response.events.last().and_then(|event| event.kv.as_ref()) {
                self.next_revision = newest.mod_revision + 1;
                self.attempts = self.client.begin();
                self.attempts.ask(node);
            } else if self.next_revision == 0 {
                self.next_revision = response.header.map_or(0, |header| header.revision + 1);
            }
        }
    }

    async fn checking_progress<T>(&mut self, waiting: impl Future<Output = T>) -> T {
        let mut waiting = std::pin::pin!(waiting);
        loop {
            self.check_progress();
            if let Ok(outcome) = tokio::time::timeout(RESEND, &mut waiting).await {
                return outcome;
            }
        }
    }

    /// Records a failure if the event of an acknowledged put is overdue.
    fn check_progress(&mut self) {
        self.awaited
            .take_if(|(revision, _)| *revision < self.next_revision);
        if let Some((revision, since)) = self
            .awaited
            .take_if(|(_, since)| since.elapsed() >= DEADLINE)
        {
            let waited = u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.attempts.invoked = self.client.context.recorder.now().saturating_sub(waited);
            let error = format!("no event for revision {revision} within {DEADLINE:?}");
            self.client
                .record(Kind::Event, &self.attempts, Some(&error));
        }
        let acknowledged = self.client.acknowledged.load(Ordering::Relaxed);
        if self.awaited.is_none() && acknowledged >= self.next_revision.max(1) {
            self.awaited = Some((acknowledged, Instant::now()));
        }
    }
}
