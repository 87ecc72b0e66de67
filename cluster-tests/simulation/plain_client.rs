//! Models applications that know one endpoint and never retry, like most that use Python, Rust or the gateway.
//!
//! During an outage, members keep such calls waiting. The [judge](lab_judges::judge::liveness::answers) checks that the
//! members release the calls again.
//!
//! The other judges treat these writes as those of an unknown client.

use lab_judges::record::request::{DEADLINE, Kind, PLAIN_KEY, Request};
use lab_judges::schedule::half_broken::log_uniform;
use lab_runs::caller::Caller;
use lab_runs::dial;
use lab_runs::workload::client::ClientContext;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// The interval between puts, which go to each member in turn.
const PERIOD: Duration = Duration::from_millis(100);
/// One put in this many can be large. It is a prime, so that each member gets some.
const LARGE_EVERY: usize = 11;

/// Sends puts until the run is over. Values are padded by up to `padding_max` bytes.
pub(super) async fn work(mut context: ClientContext, padding_max: u64) {
    let mut channels: BTreeMap<usize, Channel> = BTreeMap::new();
    let (mut puts, mut random) = (JoinSet::new(), context.random("plain-client"));
    for count in 0_usize.. {
        if !context
            .sleep(Instant::now() + PERIOD * context.tempo.stretch())
            .await
        {
            break;
        }
        let members = context.members.all();
        let Some((node, url)) = members.get(count % members.len().max(1)) else {
            continue;
        };
        let Ok(endpoint) = Endpoint::from_shared(url.clone()) else {
            continue;
        };
        let channel = channels
            .entry(*node)
            .or_insert_with(|| dial::lazily(&endpoint));
        let padding = match padding_max > 0 && count.is_multiple_of(LARGE_EVERY) {
            true => log_uniform(padding_max.div_ceil(8)..=padding_max, &mut random),
            false => 0,
        };
        puts.spawn(put(context.clone(), channel.clone(), *node, padding));
    }
    puts.join_all().await;
}

async fn put(context: ClientContext, channel: Channel, node: usize, padding: u64) {
    let invoked = context.recorder.now();
    let padding = "x".repeat(usize::try_from(padding).unwrap_or(0));
    let mut request = tonic::Request::new(PutRequest {
        key: PLAIN_KEY.into(),
        value: format!("{invoked}:{padding}").into(),
        prev_kv: true,
        ..PutRequest::default()
    });
    request.set_timeout(DEADLINE);
    let mut kv = KvClient::with_interceptor(channel, Caller::default());
    let outcome = timeout(DEADLINE, kv.put(request)).await;
    let outcome = outcome.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")));
    let request = Request {
        kind: Kind::PlainPut,
        invoked,
        completed: context.recorder.now(),
        asked: vec![node],
        attempts: 1,
        dialed: Vec::new(),
        members: context.members.all().into_iter().map(|it| it.0).collect(),
        error: outcome
            .err()
            .map(|it| format!("{:?}: {}", it.code(), it.message())),
    };
    context.recorder.notes().requests.push(request);
}
