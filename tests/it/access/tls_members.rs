//! TLS between members, including the migration of a running cluster to TLS.

use crate::harness::auth::{DENIED, of, put, refused};
use crate::harness::authority::{Authority, join};
use crate::harness::{Cluster, eventually};
use quorate::config::{CertificateFiles, Config, TlsSettings};
use quorate::env::Worker;
use quorate::env::network::secure_address;
use quorate::proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberUpdateRequest, PutRequest, StatusRequest,
};
use quorate::proto::quorate::{AddReplicaRequest, DiagnoseRequest};
use quorate::tls::{ClientTls, ClientTlsSettings};
use rcgen::{DnType, date_time_ymd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};
use tempfile::TempDir;

/// Whether a member listens for both plaintext and TLS, or only for TLS.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ports {
    Both,
    Secure,
}

struct Certificates {
    dir: TempDir,
    authority: Authority,
    member: CertificateFiles,
}

impl Certificates {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::new(dir.path(), "ca");
        let hosts: Vec<_> = (0..4)
            .flat_map(|number| [format!("peer-{number}"), format!("client-{number}")])
            .collect();
        let hosts: Vec<_> = hosts.iter().map(String::as_str).collect();
        Self {
            member: authority.issue("member", "member", &hosts),
            authority,
            dir,
        }
    }

    fn settings(&self) -> TlsSettings {
        TlsSettings {
            certificate: Some(self.member.clone()),
            trusted_ca_file: Some(self.authority.file()),
            client_cert_auth: true,
            ..TlsSettings::default()
        }
    }

    /// Enables TLS for clients and peers in `config`.
    fn protect(&self, config: Config, ports: Ports) -> Config {
        let listen = |places: &[String]| {
            let secure = places.iter().map(|place| secure_address(place));
            let plain = places.iter().filter(|_| ports == Ports::Both).cloned();
            plain.chain(secure).collect()
        };
        Config {
            listen_client: listen(&config.listen_client),
            listen_peer: listen(&config.listen_peer),
            client_tls: self.settings(),
            peer_tls: self.settings(),
            ..config
        }
    }

    fn caller(&self) -> ClientTls {
        let settings = ClientTlsSettings::of_member(&self.settings());
        ClientTls::new(settings, Worker::inline())
    }
}

fn secured(url: &str) -> String {
    url.replace("http://", "https://")
}

/// Switches the advertised URLs and the initial cluster to `https`, for a cluster that uses TLS from the start.
fn with_secure_urls(config: Config) -> Config {
    let urls = |urls: Vec<String>| urls.iter().map(|url| secured(url)).collect();
    let members = config.initial_cluster.into_iter();
    Config {
        advertise_peer_urls: urls(config.advertise_peer_urls),
        advertise_client_urls: urls(config.advertise_client_urls),
        initial_cluster: members.map(|(name, list)| (name, urls(list))).collect(),
        ..config
    }
}

async fn members(cluster: &Cluster, asked: usize) -> Vec<Member> {
    eventually("a list of members", async || {
        let request = MemberListRequest { linearizable: true };
        let list = cluster.cluster_api(asked).member_list(request).await;
        Some(list.ok()?.into_inner().members)
    })
    .await
}

#[tokio::test]
async fn new_member_receives_a_snapshot_over_tls() {
    let certificates = Certificates::new();
    let mut cluster = Cluster::new(4);
    cluster.initial_members = 3;
    cluster.snapshot_count = 100;
    cluster.tls = Some(certificates.caller());
    for number in 0..3 {
        let config = certificates.protect(cluster.config(number), Ports::Secure);
        cluster.start_with(number, with_secure_urls(config));
    }
    cluster.put(0, "first", "1").await;
    let leader = cluster.leader().await;
    let last = cluster.last_log(leader).await;
    // Reuse one connection, to avoid a handshake for each put.
    let mut kv = cluster.kv(leader);
    for number in 0..300 {
        let request = PutRequest {
            key: format!("key-{number}").into(),
            value: "value".into(),
            ..PutRequest::default()
        };
        // Retry, because the leader may have changed.
        eventually("a put", async || kv.put(request.clone()).await.ok()).await;
    }
    eventually("a purge", async || {
        let purged = cluster.inspect(leader).await?.purged?;
        (purged.index > last).then_some(())
    })
    .await;
    let url = secured(&cluster.peer_url(3));
    eventually("an added member", async || {
        let request = MemberAddRequest {
            peer_ur_ls: vec![url.clone()],
            is_learner: false,
        };
        cluster.cluster_api(leader).member_add(request).await.ok()
    })
    .await;
    let config = certificates.protect(cluster.joining(3, &[0, 1, 2]), Ports::Secure);
    cluster.start_with(3, with_secure_urls(config));
    assert_eq!(
        eventually("a response from the new member", async || cluster
            .get(3, "first", false)
            .await)
        .await,
        "1"
    );
    cluster.converged().await;
}

#[tokio::test]
async fn replica_checks_permissions_and_takes_a_vote_over_tls() {
    let certificates = Certificates::new();
    let mut cluster = Cluster::new(4);
    (cluster.initial_members, cluster.replace_after) = (3, Duration::from_secs(1));
    cluster.tls = Some(certificates.caller());
    for number in 0..3 {
        let config = certificates.protect(cluster.config(number), Ports::Secure);
        cluster.start_with(number, with_secure_urls(config));
    }
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let add = AddReplicaRequest {
        peer_urls: vec![secured(&cluster.peer_url(3))],
    };
    refused(
        cluster
            .members_api(0)
            .add_replica(of(&user, add.clone()))
            .await,
        DENIED,
    );
    cluster
        .members_api(0)
        .add_replica(of(&root, add))
        .await
        .unwrap();
    let config = certificates.protect(cluster.joining(3, &[0, 1, 2]), Ports::Secure);
    cluster.start_with(3, with_secure_urls(config));
    let mut kv = cluster.kv(3);
    eventually("a put", async || {
        kv.put(of(&user, put("u", "1"))).await.ok()
    })
    .await;
    refused(kv.put(of(&user, put("x", "1"))).await, DENIED);
    cluster.kill(0);
    cluster.voters_become(&[1, 2, 3]).await;
    cluster.kill(1);
    eventually("a put", async || {
        kv.put(of(&user, put("u", "2"))).await.ok()
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn cluster_migrates_to_tls_one_member_at_a_time_under_load() {
    let certificates = Certificates::new();
    let mut cluster = Cluster::started(3);
    cluster.put(0, "first", "1").await;
    let enough = Arc::new(AtomicBool::new(false));
    let written = Arc::new(AtomicU64::new(0));
    // The writer moves to the next member whenever one is restarting.
    let mut clients: Vec<_> = (0..3).map(|number| cluster.kv(number)).collect();
    let (stop, count) = (enough.clone(), written.clone());
    let writer = tokio::spawn(async move {
        let mut number = 0;
        while !stop.load(Ordering::Relaxed) {
            let request = PutRequest {
                key: format!("key-{number}").into(),
                value: "value".into(),
                ..PutRequest::default()
            };
            while clients[0].put(request.clone()).await.is_err() {
                clients.rotate_left(1);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            number += 1;
            count.store(number, Ordering::Relaxed);
        }
    });
    let makes_progress = async || {
        let before = written.load(Ordering::Relaxed);
        let more = async || (written.load(Ordering::Relaxed) > before + 20).then_some(());
        eventually("more acknowledged writes", more).await;
    };
    // Every member must accept both protocols before any peer URL changes to TLS.
    for number in 0..3 {
        cluster.stop(number);
        let config = certificates.protect(cluster.config(number), Ports::Both);
        cluster.start_with(number, config);
        makes_progress().await;
    }
    for member in members(&cluster, 0).await {
        eventually("a member's new URL", async || {
            let request = MemberUpdateRequest {
                id: member.id,
                peer_ur_ls: member.peer_ur_ls.iter().map(|url| secured(url)).collect(),
            };
            cluster.cluster_api(0).member_update(request).await.ok()
        })
        .await;
        makes_progress().await;
    }
    // All peers use TLS now. Stop the plaintext writer, then close the plaintext ports.
    enough.store(true, Ordering::Relaxed);
    writer.await.unwrap();
    cluster.tls = Some(certificates.caller());
    for number in 0..3 {
        cluster.stop(number);
        let config = certificates.protect(cluster.config(number), Ports::Secure);
        cluster.start_with(number, config);
        cluster.put(number, "last", &number.to_string()).await;
    }
    for member in members(&cluster, 1).await {
        assert!(member.peer_ur_ls[0].starts_with("https://"), "{member:?}");
    }
    let last = written.load(Ordering::Relaxed) - 1;
    for key in [0, last / 2, last] {
        let value = cluster.get(2, &format!("key-{key}"), false).await;
        assert_eq!(value.as_deref(), Some("value"), "key-{key}");
    }
    cluster.converged().await;
}

#[tokio::test]
async fn reversed_connection_needs_a_server_certificate_for_that_member() {
    let certificates = Certificates::new();
    let mut cluster = Cluster::new(3);
    cluster.tls = Some(certificates.caller());
    cluster.cuts.close_port(0);
    let configs = [0, 1, 2]
        .map(|it| with_secure_urls(certificates.protect(cluster.config(it), Ports::Secure)));
    for (number, config) in configs.iter().enumerate() {
        cluster.start_with(number, config.clone());
    }
    cluster.put(0, "a", "shared").await;
    eventually("the entry", async || cluster.get(0, "a", true).await).await;
    cluster.stop(0);
    cluster.put(1, "a", "secret").await;
    let mut impostor = configs[0].clone();
    impostor.peer_tls.certificate =
        Some(certificates.authority.issue("other", "other", &["peer-1"]));
    cluster.start_with(0, impostor);
    let id = eventually("a status", async || {
        cluster
            .maintenance(0)
            .status(StatusRequest {})
            .await
            .ok()?
            .into_inner()
            .header
    })
    .await
    .member_id;
    let failing = async || {
        let links = cluster.inspect(1).await?.condition?.links;
        links
            .into_iter()
            .find(|it| it.peer == id && it.is_heard)?
            .failing_ms
    };
    let since = eventually("calls from the impostor", failing).await;
    eventually("more failed probes", async || {
        failing().await.filter(|it| *it > since + 3000)
    })
    .await;
    // Use `Status`, which reports the member's own state. A read would be relayed through a peer.
    let revision = async |number| {
        let status = cluster.maintenance(number).status(StatusRequest {}).await;
        status.unwrap().into_inner().header.unwrap().revision
    };
    assert_eq!((revision(0).await, revision(1).await), (2, 3));
}

async fn diagnosis(cluster: &Cluster, number: usize) -> String {
    let ask = async || {
        cluster
            .insight(number)
            .diagnose(DiagnoseRequest {})
            .await
            .ok()
    };
    eventually("a diagnosis", ask).await.into_inner().json
}

async fn diagnosis_with(cluster: &Cluster, number: usize, text: &str) -> String {
    let ask = async || Some(diagnosis(cluster, number).await).filter(|it| it.contains(text));
    eventually(text, ask).await
}

#[tokio::test]
async fn revoked_member_receives_no_later_write() {
    let certificates = Certificates::new();
    let authority = &certificates.authority;
    let mut cluster = Cluster::new(3);
    cluster.tls = Some(certificates.caller());
    for number in 0..3 {
        let mut config =
            with_secure_urls(certificates.protect(cluster.config(number), Ports::Secure));
        let host = format!("peer-{number}");
        let own = authority.issue_as(&host, &[&host], |it| {
            it.serial_number = Some((10 + number as u64).into());
        });
        config.peer_tls.certificate = Some(own);
        config.peer_tls.crl_file = Some(authority.revoke(&format!("{number}.crl"), &[]));
        cluster.start_with(number, config);
    }
    cluster.put(0, "a", "shared").await;
    let leader = cluster.leader().await;
    let (other, stolen) = ((leader + 1) % 3, (leader + 2) % 3);
    eventually("the entry", async || cluster.get(stolen, "a", true).await).await;
    let id = cluster.member_id(stolen).await;

    authority.revoke(&format!("{other}.crl"), &[10 + stolen as u64]);
    diagnosis_with(&cluster, leader, "revocations-differ").await;
    authority.revoke(&format!("{leader}.crl"), &[10 + stolen as u64]);
    for number in [leader, other] {
        eventually("a failing link", async || {
            let links = cluster.inspect(number).await?.condition?.links;
            links.into_iter().find(|it| it.peer == id)?.failing_ms
        })
        .await;
    }
    cluster.put(leader, "a", "secret").await;
    diagnosis_with(&cluster, leader, "member-down").await;
    assert_eq!(cluster.get(stolen, "a", true).await.unwrap(), "shared");
}

#[tokio::test]
async fn users_of_an_old_ca_are_named_on_both_ports_although_the_new_one_has_its_name() {
    let certificates = Certificates::new();
    let (new, dir) = (&certificates.authority, certificates.dir.path());
    let old = Authority::new_as(dir, "old", None, |it| {
        it.distinguished_name.push(DnType::CommonName, "ca");
        it.not_before = date_time_ymd(1971, 1, 1);
    });
    // The peer certificate comes from an intermediate that only its own file has.
    let issuing = Authority::new_as(dir, "issuing", Some(&old), |_| {});
    let peer = issuing.issue("peer", "peer", &["peer-0"]);
    join(&peer.cert, [peer.cert.clone(), issuing.file()]);
    let both = join(&dir.join("both"), [new.file(), old.file()]);
    let mut cluster = Cluster::new(1);
    let mut config = with_secure_urls(certificates.protect(cluster.config(0), Ports::Secure));
    config.client_tls.trusted_ca_file = Some(both.clone());
    config.peer_tls.trusted_ca_file = Some(both);
    config.peer_tls.certificate = Some(peer.clone());
    cluster.start_with(0, config);

    let mut app = ClientTlsSettings::of_member(&certificates.settings());
    app.certificate = Some(old.issue("app", "app", &[]));
    cluster.tls = Some(ClientTls::new(app, Worker::inline()));
    cluster.put(0, "k", "v").await;
    cluster.tls = Some(certificates.caller());
    let report = diagnosis(&cluster, 0).await;
    assert!(
        report.contains(r#"lock out: the member n0 and \"app\" at"#),
        "{report}"
    );
    new.issue("peer", "peer", &["peer-0"]);
    let report = diagnosis_with(&cluster, 0, r#"lock out: \"app\" at"#).await;
    assert!(!report.contains("the member n0"), "{report}");
    // An operator who switches to a root with an earlier start date needs this count.
    let peers =
        r#"peer port, the older CA is \"CN=ca\". The newer one is \"CN=ca\", which 1 member"#;
    assert!(report.contains(peers), "{report}");
}

#[tokio::test]
async fn expiry_is_reported_for_each_ca_that_is_needed_and_for_no_other() {
    let certificates = Certificates::new();
    let (root, dir) = (&certificates.authority, certificates.dir.path());
    let ending = |name, parent, days: u32| {
        Authority::new_as(dir, name, parent, |it| {
            it.not_before = date_time_ymd(1971, 1, 1);
            it.not_after =
                (SystemTime::now() + days * Duration::from_hours(24) + Duration::from_hours(1))
                    .into();
        })
    };
    let (unused, old) = (ending("unused", None, 3), ending("old", None, 20));
    let (sent, issuing) = (
        ending("sent", Some(root), 15),
        ending("issuing", Some(root), 10),
    );
    let mut cluster = Cluster::new(1);
    let mut config = with_secure_urls(certificates.protect(cluster.config(0), Ports::Secure));
    let listed = join(
        &dir.join("listed"),
        [unused.file(), old.file(), root.file()],
    );
    let for_peers = join(&dir.join("for-peers"), [root.file()]);
    config.client_tls.trusted_ca_file = Some(listed);
    config.peer_tls.trusted_ca_file = Some(for_peers.clone());
    config.peer_tls.certificate = Some(root.issue("peer", "peer", &["peer-0"]));
    cluster.start_with(0, config);
    cluster.tls = Some(certificates.caller());
    let report = diagnosis(&cluster, 0).await;
    assert!(!report.contains("certificate-expiring"), "{report}");

    for (authority, name, days) in [(&old, "one", 20), (&sent, "two", 15)] {
        let (mut settings, own) = (
            ClientTlsSettings::of_member(&certificates.settings()),
            authority.issue(name, name, &[]),
        );
        join(&own.cert, [own.cert.clone(), authority.file()]);
        settings.certificate = Some(own);
        cluster.tls = Some(ClientTls::new(settings, Worker::inline()));
        diagnosis_with(&cluster, 0, &format!("expires in {days} days")).await;
    }
    join(&for_peers, [root.file(), issuing.file()]);
    issuing.issue("peer", "peer", &["peer-0"]);
    diagnosis_with(&cluster, 0, "expires in 10 days").await;
}
