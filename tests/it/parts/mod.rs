//! The guarantees of the client's parts. Each test runs on Quorate, and as an ignored test on etcd.

mod keys;
mod queues;
mod relay;
mod transactions;

use crate::harness::eventually;
use crate::harness::process::{Server, command, etcd};
use quorate::client::Client;
use quorate::proto::etcdserverpb::LeaseRevokeRequest;
use relay::{Relay, connect};
use std::time::Duration;

/// No lease expires during a test, however busy the machine is.
const TTL: Duration = Duration::from_secs(120);

struct Store {
    server: Server,
    /// A client without a prefix or a relay.
    direct: Client,
}

impl Store {
    async fn of(server: Server) -> Self {
        let direct = connect(&server.place.endpoint).await;
        Self { server, direct }
    }

    async fn quorate() -> Self {
        Self::of(Server::started(&[])).await
    }

    async fn etcd() -> Self {
        Self::of(Server::start(command(&etcd()), &["--name=old"])).await
    }

    /// A client that shares nothing with the others, like one in another process.
    async fn relay(&self) -> Relay {
        Relay::to(&self.server.place.endpoint).await
    }

    async fn keys(&self, prefix: &str) -> Vec<String> {
        let pairs = self.direct.list(prefix).to_vec().await.unwrap();
        Vec::from_iter(pairs.iter().map(|it| it.key.escape_ascii().to_string()))
    }

    async fn number(&self, key: &str) -> i64 {
        self.direct.get_json(key).await.unwrap().unwrap_or(0)
    }

    /// Ends a key's lease behind its holder's back, as if the holder had been paused.
    async fn expire(&self, key: impl AsRef<[u8]>) {
        let id = self.direct.get(key).await.unwrap().unwrap().lease;
        let revoke = self.direct.lease_revoke(LeaseRevokeRequest { id });
        revoke.await.unwrap();
    }

    async fn becomes(&self, key: &str, value: Option<&str>) {
        eventually(key, async || {
            let pair = self.direct.get(key).await.unwrap();
            (pair.as_ref().map(|it| it.value_str().unwrap()) == value).then_some(())
        })
        .await;
    }
}

macro_rules! on_both_stores {
    ($($test:ident),* $(,)?) => {
        mod on_quorate {$(
            #[tokio::test]
            async fn $test() {
                Box::pin(super::$test(&super::Store::quorate().await)).await;
            }
        )*}

        mod on_etcd {$(
            #[tokio::test]
            #[ignore = "needs etcd"]
            async fn $test() {
                Box::pin(super::$test(&super::Store::etcd().await)).await;
            }
        )*}
    };
}
use on_both_stores;
