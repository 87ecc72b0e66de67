//! Users that are identified by their client certificates. The `tls` module tests when a common name counts as a user.

use crate::harness::auth::{BAD_TOKEN, DENIED, NO_USER, of, put, refused};
use crate::harness::authority::Authority;
use crate::harness::{Cluster, eventually, http};
use ::http::{Method, Version};
use quorate::config::{Config, TlsSettings};
use quorate::env::network::secure_address;
use quorate::env::{Stream, Worker};
use quorate::tls::{ClientTls, ClientTlsSettings};
use std::sync::Arc;
use tempfile::TempDir;

/// A member that requires client certificates, and the CA that signs them.
struct Fixture {
    cluster: Cluster,
    authority: Authority,
    _dir: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::new(dir.path(), "ca");
        let mut cluster = Cluster::new(1);
        let config = cluster.config(0);
        let listen_client = config.listen_client.iter();
        let config = Config {
            listen_client: listen_client.map(|place| secure_address(place)).collect(),
            client_tls: TlsSettings {
                certificate: Some(authority.issue("member", "", &["client-0"])),
                trusted_ca_file: Some(authority.file()),
                client_cert_auth: true,
                ..TlsSettings::default()
            },
            ..config
        };
        cluster.start_with(0, config);
        let mut fixture = Self {
            cluster,
            authority,
            _dir: dir,
        };
        fixture.call_as("");
        fixture
    }

    /// Makes later calls present a certificate with this common name, or without one if `name` is empty.
    fn call_as(&mut self, name: &str) {
        let certificate = self.authority.issue("client", name, &["somewhere"]);
        let settings = ClientTlsSettings {
            trusted_ca_file: Some(self.authority.file()),
            certificate: Some(certificate),
            ..ClientTlsSettings::default()
        };
        self.cluster.tls = Some(ClientTls::new(settings, Worker::inline()));
    }

    async fn connect(&self) -> Stream {
        let tls = self.cluster.tls.as_ref().unwrap();
        let network = tls.over(Arc::new(self.cluster.network.clone()));
        let address = secure_address("client-0:2379");
        eventually("a connection", async || {
            network.connect(&address).await.ok()
        })
        .await
    }

    async fn reads_by_gateway(&self) -> http::Answer {
        let key = r#"{"key":"dQ=="}"#;
        let stream = self.connect().await;
        http::ask(stream, Version::HTTP_11, Method::POST, "/v3/kv/range", key).await
    }
}

#[tokio::test]
async fn certificate_identifies_the_user_unless_a_token_is_sent() {
    let mut fixture = Fixture::new();
    let (root, user) = fixture.cluster.enable_auth_and_log_in().await;
    refused(fixture.cluster.kv(0).put(put("u", "1")).await, NO_USER);
    let by_token = fixture.cluster.kv(0).put(of(&user, put("u", "1"))).await;
    by_token.unwrap();
    fixture.call_as("user");
    let mut kv = fixture.cluster.kv(0);
    kv.put(put("u", "2")).await.unwrap();
    refused(kv.put(put("v", "2")).await, DENIED);
    kv.put(of(&root, put("v", "2"))).await.unwrap();
    // An invalid token is rejected even with a valid certificate.
    refused(kv.put(of("junk", put("u", "3"))).await, BAD_TOKEN);
}

#[tokio::test]
async fn certificate_with_a_common_name_is_rejected_by_the_gateway_but_not_by_health() {
    let mut fixture = Fixture::new();
    fixture.call_as("user");
    eventually("a response while auth is disabled", async || {
        (fixture.reads_by_gateway().await.status == 200).then_some(())
    })
    .await;
    fixture.call_as("");
    fixture.cluster.enable_auth_and_log_in().await;
    let nameless = fixture.reads_by_gateway().await;
    assert!(
        nameless.body.contains("user name is empty"),
        "{}",
        nameless.body
    );
    fixture.call_as("user");
    let named = fixture.reads_by_gateway().await;
    assert_eq!(named.status, 400);
    assert!(
        named.body.contains("CommonName of client"),
        "{}",
        named.body
    );
    let stream = fixture.connect().await;
    let health = http::ask(stream, Version::HTTP_11, Method::GET, "/health", "").await;
    assert_eq!(health.status, 200);
}
