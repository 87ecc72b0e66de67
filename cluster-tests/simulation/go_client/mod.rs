//! Models an application that uses etcd's Go client with all endpoints. The [clients judge](lab_judges::judge::clients)
//! limits the failures that such an application may see.
//!
//! It puts and gets one key, and keeps as many leases and watches as there are members, spread over them.
//! The other judges treat its writes as those of an unknown client.
//!
//! | file | idea |
//! |---|---|
//! | `balancer` | connections, and the choice of one for each attempt |
//! | `retry` | which errors are retried |
//! | `streams` | leases and watches, which move to another member when their stream breaks |

mod balancer;
mod retry;
mod streams;

use balancer::Balancer;
use bytes::Bytes;
use lab_judges::record::request::{DEADLINE, GO_KEY, Kind, Request};
use lab_runs::caller::Caller;
use lab_runs::workload::client::ClientContext;
use quorate::env::Network;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use rand::RngExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;
use tonic::transport::Channel;

const KEY: Bytes = Bytes::from_static(GO_KEY.as_bytes());
/// The interval between requests, whether or not the previous one has completed.
const PERIOD: Duration = Duration::from_millis(80);
// The Go client's defaults. It backs off after it has tried a majority of the endpoints.
const ATTEMPTS_MAX: usize = 100;
const BACKOFF: Duration = Duration::from_millis(25);

/// Sends requests until the run is over.
pub(super) async fn work(network: Arc<dyn Network>, mut context: ClientContext) {
    let client = Arc::new(Client {
        balancer: Arc::default(),
        context: context.clone(),
        acknowledged: AtomicI64::new(0),
    });
    let (mut background, mut tasks) = (JoinSet::new(), JoinSet::new());
    background.spawn(
        client
            .balancer
            .clone()
            .run(network, context.members.clone()),
    );
    // Wait until all members are connected, so that the streams opened below are spread over all of them.
    context
        .sleep(Instant::now() + Duration::from_millis(500))
        .await;
    for _ in context.members.all() {
        background.spawn(streams::watch(client.clone()));
    }
    for _ in context.members.all() {
        tasks.spawn(streams::hold_lease(client.clone()));
    }
    let mut random = context.random("go-client");
    while context
        .sleep(Instant::now() + PERIOD * context.tempo.stretch())
        .await
    {
        let client = client.clone();
        if random.random() {
            tasks.spawn(async move { client.put().await });
        } else {
            tasks.spawn(async move { client.get().await });
        }
    }
    tasks.join_all().await;
}

struct Client {
    balancer: Arc<Balancer>,
    context: ClientContext,
    /// The revision of the newest acknowledged put.
    acknowledged: AtomicI64,
}

/// The attempts of one request so far.
struct Attempts {
    invoked: u64,
    asked: Vec<usize>,
    dialed: Vec<(usize, u64)>,
    count: usize,
    last_error: Option<String>,
}

impl Attempts {
    fn ask(&mut self, node: usize) {
        self.asked.retain(|other| *other != node);
        self.asked.push(node);
        self.count += 1;
    }

    fn fail(&mut self, status: &Status) {
        let node = self.asked.last().copied().unwrap_or_default();
        self.last_error = Some(format!("n{node} said {}", in_words(status)));
    }

    fn explain(&self, error: &str) -> String {
        match &self.last_error {
            Some(last) => format!("{error} (attempt {}; before that, {last})", self.count),
            None => error.to_owned(),
        }
    }
}

fn in_words(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

impl Client {
    fn begin(&self) -> Attempts {
        let invoked = self.context.recorder.now();
        let dialed = self.balancer.unconnected().into_iter().map(|(node, ago)| {
            let ago = u64::try_from(ago.as_micros()).unwrap_or(u64::MAX);
            (node, invoked.saturating_sub(ago))
        });
        Attempts {
            invoked,
            asked: Vec::new(),
            dialed: dialed.collect(),
            count: 0,
            last_error: None,
        }
    }

    fn record(&self, kind: Kind, attempts: &Attempts, error: Option<&str>) {
        let members = self.context.members.all().into_iter();
        let request = Request {
            kind,
            invoked: attempts.invoked,
            completed: self.context.recorder.now(),
            asked: attempts.asked.clone(),
            dialed: attempts.dialed.clone(),
            attempts: attempts.count,
            members: members.map(|(node, _)| node).collect(),
            error: error.map(|error| attempts.explain(error)),
        };
        self.context.recorder.notes().requests.push(request);
    }

    async fn put(&self) {
        let mut attempts = self.begin();
        let put = PutRequest {
            key: KEY,
            value: attempts.invoked.to_string().into(),
            ..PutRequest::default()
        };
        let send = |channel: Channel, request| async {
            KvClient::with_interceptor(channel, Caller::default())
                .put(request)
                .await
        };
        let outcome = self
            .call(&mut attempts, retry::repeats_write, put, send)
            .await;
        if let Some(header) = outcome.as_ref().ok().and_then(|it| it.header.as_ref()) {
            self.acknowledged
                .fetch_max(header.revision, Ordering::Relaxed);
        }
        self.record(Kind::Put, &attempts, outcome.err().as_deref());
    }

    async fn get(&self) {
        let mut attempts = self.begin();
        let get = RangeRequest {
            key: KEY,
            ..RangeRequest::default()
        };
        let send = |channel: Channel, request| async {
            KvClient::with_interceptor(channel, Caller::default())
                .range(request)
                .await
        };
        let outcome = self
            .call(&mut attempts, retry::repeats_read, get, send)
            .await;
        self.record(Kind::Get, &attempts, outcome.err().as_deref());
    }

    /// One unary call with its retries.
    async fn call<Q: Clone, A, Answering>(
        &self,
        attempts: &mut Attempts,
        repeats: fn(&Status) -> bool,
        message: Q,
        send: impl Fn(Channel, tonic::Request<Q>) -> Answering,
    ) -> Result<A, String>
    where
        Answering: Future<Output = Result<tonic::Response<A>, Status>>,
    {
        let deadline = Instant::now() + DEADLINE;
        let late = || format!("no answer within {DEADLINE:?}");
        let majority = self.context.members.all().len() / 2 + 1;
        loop {
            let picked = timeout_at(deadline, self.balancer.pick()).await;
            let (node, channel) = picked.map_err(|_| "no member is connected")?;
            attempts.ask(node);
            let mut request = tonic::Request::new(message.clone());
            request.set_timeout(deadline.saturating_duration_since(Instant::now()));
            match timeout_at(deadline, send(channel, request)).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) if Instant::now() < deadline => {
                    if !repeats(&status) || attempts.count == ATTEMPTS_MAX {
                        return Err(in_words(&status));
                    }
                    attempts.fail(&status);
                }
                Ok(Err(_)) | Err(_) => return Err(late()),
            }
            if attempts.count.is_multiple_of(majority) {
                sleep(BACKOFF).await;
            }
        }
    }
}
