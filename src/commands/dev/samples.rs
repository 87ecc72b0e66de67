//! Realistic sample keys, so that the page's lists of keys, history and leases aren't empty.

use bytes::Bytes;
use quorate_client::{Client, ClientError, Place, Session};
use quorate_proto::etcdserverpb::PutRequest;
use std::time::Duration;
use tokio::time::sleep;

const DOCUMENTS: [(&str, &str); 6] = [
    (
        "config/mail/sender.json",
        r#"{"from":"orders@shop.example","rate_per_minute":600}"#,
    ),
    (
        "config/shop/banner.txt",
        "Free shipping on orders over 50 euros",
    ),
    (
        "config/shop/limits.json",
        r#"{"max_items":40,"max_total":5000,"currency":"EUR"}"#,
    ),
    (
        "config/shop/payment.json",
        r#"{"providers":["card","transfer"],"timeout_ms":2500}"#,
    ),
    ("flags/dark-mode", "on"),
    ("flags/new-basket", "0%"),
];
/// The key that keeps changing, the size of each change in percent, and the time between changes.
const ROLLOUT: &str = "flags/new-basket";
const STEP: usize = 5;
const PAUSE: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const LOCK: &[u8] = b"locks/report";
const LOCK_TTL_SECONDS: i64 = 10;

/// Runs forever.
pub(super) async fn run(client: &Client) {
    tokio::join!(write(client), hold(client));
}

async fn write(client: &Client) {
    for (key, value) in DOCUMENTS {
        while put(client, key, value).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    }
    for percent in (0..=100).step_by(STEP).cycle() {
        sleep(PAUSE).await;
        // A failed put only leaves one step out of the key's history.
        put(client, ROLLOUT, &format!("{percent}%"))
            .await
            .unwrap_or_default();
    }
}

async fn put(client: &Client, key: &'static str, value: &str) -> Result<(), ClientError> {
    let request = PutRequest {
        key: Bytes::from_static(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        ..PutRequest::default()
    };
    client.put(request).await.map(drop)
}

/// Holds a lock, and takes it again after it was lost.
async fn hold(client: &Client) {
    loop {
        if let Ok(mut session) = Session::begin(client, LOCK_TTL_SECONDS).await
            && Place::join(&session, LOCK, Bytes::new()).await.is_ok()
        {
            session.expired().await;
        }
        sleep(RETRY_INTERVAL).await;
    }
}
