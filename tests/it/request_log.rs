//! Slow requests are logged in etcd's format. The member in these tests treats every request as slow.

use crate::harness::{Cluster, Member};
use quorate::env::Env;
use quorate::proto::etcdserverpb::request_op::Request;
use quorate::proto::etcdserverpb::{
    LeaseLeasesRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use serde_json::{Value, json};
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracing_subscriber::fmt::MakeWriter;

/// The log output of the member's thread.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for Lines {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }
}

impl Lines {
    /// The fields of the newest line with this message. Skips the lines about applying entries, which can appear at any
    /// time. Their `prefix` field is empty.
    fn last(&self, message: &str) -> Value {
        let text = self.0.lock().unwrap().clone();
        let lines = text.split(|byte| *byte == b'\n').rev();
        let mut lines = lines.filter_map(|line| serde_json::from_slice::<Value>(line).ok());
        let found = lines.find(|line| {
            let fields = &line["fields"];
            fields["message"] == message && fields["prefix"] != ""
        });
        let found = found.unwrap_or_else(|| panic!("no log line with {message:?}"));
        assert_eq!(found["level"], "WARN");
        found["fields"].clone()
    }
}

/// Starts the cluster's only member on a thread that logs to `lines`.
fn start(cluster: &mut Cluster, lines: &Lines) {
    let config = quorate::config::Config {
        warning_apply_duration: Duration::ZERO,
        warning_unary_request_duration: Duration::ZERO,
        ..cluster.config(0)
    };
    let env = Env {
        network: Arc::new(cluster.network.clone()),
        ..Env::real()
    };
    let subscriber = tracing_subscriber::fmt()
        .json()
        .with_max_level(tracing::Level::WARN)
        .with_writer(lines.clone())
        .finish();
    let member = Member::spawn(|stopping| async move {
        // Keep the subscriber for the life of the thread.
        std::mem::forget(tracing::subscriber::set_default(subscriber));
        quorate::server::serve(config, env, stopping).await
    });
    cluster.members[0] = Some(member);
}

#[tokio::test]
async fn slow_requests_are_logged_in_etcds_format() {
    let (mut cluster, lines) = (Cluster::new(1), Lines::default());
    start(&mut cluster, &lines);
    cluster.put(0, "secret", "a value").await;
    let stats = lines.last("request stats");
    let expected = json!({
        "response type": "/etcdserverpb.KV/Put",
        "request count": 1,
        "request size": 17,
        "response count": 0,
        "request content": "key:\"secret\" value_size:7 ",
    });
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(stats[name], *value, "{name}");
    }
    for name in ["start time", "time spent", "remote", "response size"] {
        assert!(!stats[name].is_null(), "{name} in {stats}");
    }
    let mut kv = cluster.kv(0);
    let range = |revision| RangeRequest {
        key: "s".into(),
        range_end: "t".into(),
        revision,
        ..RangeRequest::default()
    };
    kv.range(range(0)).await.unwrap();
    let read = lines.last("apply request took too long");
    assert_eq!(read["prefix"], "read-only range ");
    assert_eq!(read["request"], r#"key:"s" range_end:"t""#);
    assert_eq!(read["expected-duration"], "0s");
    let response = read["response"].as_str().unwrap();
    assert!(
        response.starts_with("range_response_count:1 size:"),
        "{read}"
    );
    assert_eq!(lines.last("request stats")["response count"], 1);
    kv.range(range(99)).await.unwrap_err();
    let read = lines.last("apply request took too long");
    assert_eq!(read["response"], "");
    let why = "etcdserver: mvcc: required revision is a future revision";
    assert_eq!(read["error"], why);
    let txn = TxnRequest {
        success: vec![RequestOp {
            request: Some(Request::RequestRange(range(0))),
        }],
        ..TxnRequest::default()
    };
    kv.txn(txn.clone()).await.unwrap();
    let read = lines.last("apply request took too long");
    assert_eq!(read["prefix"], "read-only txn ");
    let content = r#"compare:<> success:<request_range:{key:"s" range_end:"t"}> failure:<>"#;
    assert_eq!(read["request"], content);
    let stats = lines.last("request stats");
    assert_eq!(stats["request content"], content);
    assert_eq!(stats["request count"], 1);
    // A request is still summarized in the log if it is too large for the member to keep a copy of it.
    let request = PutRequest {
        key: "long".into(),
        value: vec![b'v'; 100_000].into(),
        ..PutRequest::default()
    };
    kv.put(request).await.unwrap();
    let content = &lines.last("request stats")["request content"];
    assert_eq!(*content, "key:\"long\" value_size:100000 ");
    // For calls that etcd doesn't summarize, the log has a size of -1 and no request content.
    let request = LeaseLeasesRequest {};
    cluster.lease(0).lease_leases(request).await.unwrap();
    let stats = lines.last("request stats");
    assert_eq!(stats["response type"], "/etcdserverpb.Lease/LeaseLeases");
    assert_eq!(
        (&stats["request size"], &stats["request content"]),
        (&json!(-1), &json!(""))
    );
    let all = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
    assert!(
        !all.contains("a value") && !all.contains("vvvv"),
        "values must not be logged"
    );
}
