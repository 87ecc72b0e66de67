//! Puts a key, updates it with a compare-and-swap, reads it, and gets both changes from a watch.
//!
//! It connects to the members in `ETCDCTL_ENDPOINTS`. `docs/rust-client.md` shows how to run it.
#![allow(clippy::print_stdout, reason = "the example prints its results")]

use quorate_client::env::Env;
use quorate_client::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_client::proto::etcdserverpb::request_op::Request;
use quorate_client::proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use quorate_client::{Client, Watch};
use std::error::Error;
use std::time::Duration;

const KEY: &str = "example/greeting";
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Covers a whole call, including its retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::var("ETCDCTL_ENDPOINTS")
        .map_err(|_| "set ETCDCTL_ENDPOINTS, for example to 127.0.0.1:2379")?;
    let endpoints: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
    let client = Client::new(&Env::real().network, &endpoints, DIAL_TIMEOUT, CALL_TIMEOUT);

    // If a write times out, it can still take effect. See `docs/guarantees.md`.
    let response = client.put(put("hello")).await?;
    let revision = response.header.ok_or("no response header")?.revision;

    // Replace the value only if no other client has changed it since.
    let unchanged = Compare {
        key: KEY.into(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let swap = TxnRequest {
        compare: vec![unchanged],
        success: vec![RequestOp {
            request: Some(Request::RequestPut(put("goodbye"))),
        }],
        ..Default::default()
    };
    let swapped = client.txn(swap).await?.succeeded;
    println!("swapped: {swapped}");

    let get = RangeRequest {
        key: KEY.into(),
        ..Default::default()
    };
    let pairs = client.range(get).await?.kvs;
    let latest = pairs.first().ok_or("the key was deleted")?.mod_revision;

    // A watch can start in the past, so this one delivers both changes.
    let since_put = WatchCreateRequest {
        key: KEY.into(),
        start_revision: revision,
        ..Default::default()
    };
    let mut watch = Watch::new(&client, since_put);
    while let Some(response) = watch.next().await {
        for pair in response?.events.into_iter().filter_map(|event| event.kv) {
            let value = String::from_utf8_lossy(&pair.value);
            println!("revision {}: {value}", pair.mod_revision);
            if pair.mod_revision >= latest {
                return Ok(());
            }
        }
    }
    Err("the watch's start revision was compacted".into())
}

fn put(value: &'static str) -> PutRequest {
    PutRequest {
        key: KEY.into(),
        value: value.into(),
        ..Default::default()
    }
}
