//! TLS listeners: which clients they accept, and how they reload their files.

use crate::harness::authority::{Authority, join, replace};
use quorate::config::{Allowed, CertificateFiles, TlsSettings};
use quorate::env::network::{Network, secure_address};
use quorate::env::network_memory::MemoryNetwork;
use quorate::env::{Listener, Stream, Worker};
use quorate::tls::{Callers, ClientTls, ClientTlsSettings, SecureListener, ServerTls};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// A listener that greets each accepted client with its common name, then echoes its input.
pub(super) struct Port {
    network: MemoryNetwork,
    serving: tokio::task::JoinHandle<()>,
}

impl Drop for Port {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Port {
    async fn open(settings: TlsSettings, callers: Callers, takes_plain: bool) -> Self {
        let network = MemoryNetwork::default();
        let listener = network.listen("member:1").await.unwrap();
        let tls = ServerTls::new(settings, callers, vec![Worker::inline()]);
        tls.check().unwrap();
        let mut listener = SecureListener::new(listener, tls, takes_plain);
        let serving = tokio::spawn(async move {
            loop {
                let mut stream = listener.accept().await.unwrap();
                tokio::spawn(async move {
                    let name = stream
                        .common_name()
                        .map_or("nobody", |name| name)
                        .to_owned();
                    stream.write_all(format!("{name}\n").as_bytes()).await.ok();
                    stream.flush().await.ok();
                    let mut buffer = [0; 4096];
                    while let Ok(read @ 1..) = stream.read(&mut buffer).await {
                        stream.write_all(&buffer[..read]).await.ok();
                        stream.flush().await.ok();
                    }
                });
            }
        });
        Self { network, serving }
    }

    pub(super) async fn for_clients(settings: TlsSettings) -> Self {
        Self::open(settings, Callers::Clients, false).await
    }

    /// Connects as `client` and returns the greeting.
    pub(super) async fn greets(&self, client: &ClientTls) -> io::Result<String> {
        let network = client.over(Arc::new(self.network.clone()));
        greeting(network.connect(&secure_address("member:1")).await?).await
    }
}

async fn greeting(mut stream: Stream) -> io::Result<String> {
    let mut line = Vec::new();
    loop {
        match stream.read_u8().await? {
            b'\n' => return Ok(String::from_utf8(line).unwrap()),
            letter => line.push(letter),
        }
    }
}

/// Whether the port still answers on this connection.
async fn echoes(stream: &mut Stream) -> bool {
    let buffer = b"are you there?";
    if stream.write_all(buffer).await.is_err() || stream.flush().await.is_err() {
        return false;
    }
    let mut received = Vec::new();
    while !received.ends_with(buffer) {
        match stream.read_buf(&mut received).await {
            Ok(1..) => {}
            Ok(0) | Err(_) => return false,
        }
    }
    true
}

fn port_with(certificate: &CertificateFiles, authority: &Authority) -> TlsSettings {
    TlsSettings {
        certificate: Some(certificate.clone()),
        trusted_ca_file: Some(authority.file()),
        ..TlsSettings::default()
    }
}

fn client(authority: &Authority, certificate: Option<&CertificateFiles>) -> ClientTls {
    let settings = ClientTlsSettings {
        trusted_ca_file: Some(authority.file()),
        certificate: certificate.cloned(),
        ..ClientTlsSettings::default()
    };
    ClientTls::new(settings, Worker::inline())
}

fn fixture() -> (TempDir, Authority, CertificateFiles) {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let member = authority.issue("member", "", &["member"]);
    (dir, authority, member)
}

#[tokio::test]
async fn common_name_identifies_a_user_only_with_client_cert_auth() {
    let (_dir, authority, member) = fixture();
    let alice = authority.issue("alice", "alice", &[]);
    let nameless = authority.issue("nameless", "", &["somewhere"]);
    let asking = port_with(&member, &authority);
    let port = Port::for_clients(asking.clone()).await;
    assert_eq!(
        port.greets(&client(&authority, Some(&alice)))
            .await
            .unwrap(),
        "nobody"
    );
    let naming = TlsSettings {
        client_cert_auth: true,
        ..asking
    };
    let port = Port::for_clients(naming).await;
    assert_eq!(
        port.greets(&client(&authority, Some(&alice)))
            .await
            .unwrap(),
        "alice"
    );
    assert_eq!(
        port.greets(&client(&authority, Some(&nameless)))
            .await
            .unwrap(),
        "nobody"
    );
}

/// The tests in `config` cover a related case: `--client-cert-auth` with `--auto-tls`.
#[tokio::test]
async fn ca_file_alone_requires_client_certificates() {
    let (dir, authority, member) = fixture();
    let port = Port::for_clients(port_with(&member, &authority)).await;
    let refused = port.greets(&client(&authority, None)).await.unwrap_err();
    assert_eq!(
        refused.to_string(),
        "remote error: tls: certificate required"
    );
    let stranger = Authority::new(dir.path(), "stranger").issue("eve", "eve", &[]);
    let refused = port
        .greets(&client(&authority, Some(&stranger)))
        .await
        .unwrap_err();
    assert_eq!(
        refused.to_string(),
        "remote error: tls: unknown certificate authority"
    );
    let open = TlsSettings {
        certificate: Some(member),
        ..TlsSettings::default()
    };
    let port = Port::for_clients(open).await;
    assert_eq!(
        port.greets(&client(&authority, None)).await.unwrap(),
        "nobody"
    );
}

#[tokio::test]
async fn plaintext_is_served_on_a_dual_port_but_dropped_on_a_tls_only_port() {
    let (_dir, authority, member) = fixture();
    let settings = port_with(&member, &authority);
    for takes_plain in [false, true] {
        let port = Port::open(settings.clone(), Callers::Clients, takes_plain).await;
        let mut plain = port.network.connect("member:1").await.unwrap();
        plain.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        let mut received = [0; 23];
        match takes_plain {
            true => {
                plain.read_exact(&mut received).await.unwrap();
                assert_eq!(&received, b"nobody\nGET / HTTP/1.1\r\n");
            }
            false => assert_eq!(plain.read(&mut received).await.unwrap_or(0), 0),
        }
        let alice = authority.issue("alice", "alice", &[]);
        assert!(port.greets(&client(&authority, Some(&alice))).await.is_ok());
    }
}

#[tokio::test]
async fn new_certificate_is_used_only_once_its_key_matches() {
    let (dir, authority, member) = fixture();
    let settings = TlsSettings {
        certificate: Some(member.clone()),
        ..TlsSettings::default()
    };
    let port = Port::for_clients(settings).await;
    let new = Authority::new(dir.path(), "new");
    let is_trusted_by = async |authority| port.greets(&client(authority, None)).await.is_ok();
    assert!(is_trusted_by(&authority).await);
    let next = new.issue("next", "", &["member"]);
    replace(&member.cert, std::fs::read(&next.cert).unwrap());
    assert!(
        is_trusted_by(&authority).await,
        "the old pair stays until the key matches"
    );
    replace(&member.key, std::fs::read(&next.key).unwrap());
    assert!(is_trusted_by(&new).await);
    assert!(!is_trusted_by(&authority).await);
    std::fs::remove_file(&member.cert).unwrap();
    assert!(
        is_trusted_by(&new).await,
        "the last pair stays while a file is missing"
    );
}

#[tokio::test]
async fn revoked_client_is_rejected_immediately_even_on_a_resumed_session() {
    let (dir, authority, member) = fixture();
    let issue = |name: &str, serial: u64| {
        authority.issue_as(name, &[], |wanted| {
            wanted.serial_number = Some(serial.into());
        })
    };
    let (good, bad) = (issue("good", 200), issue("bad", 201));
    // A second CA will revoke the certificate that it issued with serial number 200. That must not affect the
    // certificate `good`, which comes from the first CA.
    let stranger = Authority::new(dir.path(), "stranger");
    let listed = dir.path().join("listed.crt");
    join(&listed, [authority.file(), stranger.file()]);
    let mut settings = port_with(&member, &authority);
    settings.trusted_ca_file = Some(listed.clone());
    settings.crl_file = Some(authority.revoke("list.crl", &[7]));
    let port = Port::for_clients(settings).await;
    let [good, bad] = [good, bad].map(|files| client(&authority, Some(&files)));
    for _ in 0..3 {
        port.greets(&good).await.unwrap();
        port.greets(&bad).await.unwrap();
    }
    stranger.revoke("list.crl", &[200]);
    port.greets(&good).await.unwrap();
    let network = bad.over(Arc::new(port.network.clone()));
    let mut kept = network.connect(&secure_address("member:1")).await.unwrap();
    assert!(echoes(&mut kept).await);
    authority.revoke("list.crl", &[7, 201]);
    assert!(port.greets(&bad).await.is_err());
    port.greets(&good).await.unwrap();
    assert!(
        !echoes(&mut kept).await,
        "existing connections must be closed too"
    );
    // Remove the CA from the trusted file.
    join(&listed, [stranger.file()]);
    let refused = port.greets(&good).await.unwrap_err();
    assert_eq!(
        refused.to_string(),
        "remote error: tls: unknown certificate authority"
    );
}

#[tokio::test(start_paused = true)]
async fn dialed_connection_closes_when_its_server_is_revoked_or_no_longer_trusted() {
    for is_revoked in [true, false] {
        let (dir, authority, caller) = fixture();
        let member = authority.issue_as("server", &["member"], |it| {
            it.serial_number = Some(5.into());
        });
        let port = Port::for_clients(port_with(&member, &authority)).await;
        let (listed, other) = (
            dir.path().join("listed"),
            Authority::new(dir.path(), "other"),
        );
        let settings = ClientTlsSettings {
            trusted_ca_file: Some(join(&listed, [authority.file()])),
            crl_file: Some(authority.revoke("list.crl", &[])),
            certificate: Some(caller),
            ..ClientTlsSettings::default()
        };
        let network =
            ClientTls::new(settings, Worker::inline()).over(Arc::new(port.network.clone()));
        let address = secure_address("member:1");
        let mut idle = network.connect(&address).await.unwrap();
        let mut writing = network.connect(&address).await.unwrap();
        assert!(echoes(&mut idle).await);
        authority.revoke("list.crl", &[4]);
        network.connect(&address).await.unwrap();
        assert!(echoes(&mut idle).await, "another certificate was revoked");
        match is_revoked {
            true => authority.revoke("list.crl", &[4, 5]),
            false => join(&listed, [other.file()]),
        };
        let read = timeout(Duration::from_secs(60), idle.read_u8())
            .await
            .unwrap();
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        assert!(writing.write_all(b"secret").await.is_err() || writing.flush().await.is_err());
        assert!(network.connect(&address).await.is_err());
    }
}

#[tokio::test]
async fn mismatched_key_of_the_port_holds_up_no_revocation() {
    let (_dir, authority, member) = fixture();
    let app = authority.issue_as("app", &[], |it| it.serial_number = Some(5.into()));
    let mut settings = port_with(&member, &authority);
    settings.crl_file = Some(authority.revoke("list.crl", &[]));
    let port = Port::for_clients(settings).await;
    join(&member.key, [app.key.clone()]);
    port.greets(&client(&authority, Some(&app))).await.unwrap();
    authority.revoke("list.crl", &[5]);
    assert!(port.greets(&client(&authority, Some(&app))).await.is_err());
}

#[tokio::test]
async fn only_certificates_with_an_allowed_name_are_accepted() {
    let (_dir, authority, member) = fixture();
    let one = authority.issue("one", "one", &["a.cluster.local"]);
    let two = authority.issue("two", "two", &["b.elsewhere"]);
    let wild = authority.issue("wild", "wild", &["*.cluster.local"]);
    for (allowed, let_in) in [
        (
            Allowed::CommonNames(vec!["one".to_owned()]),
            [true, false, false],
        ),
        (
            Allowed::HostNames(vec!["a.cluster.local".to_owned()]),
            [true, false, true],
        ),
    ] {
        let settings = TlsSettings {
            allowed,
            ..port_with(&member, &authority)
        };
        let port = Port::for_clients(settings).await;
        for (certificate, is_let_in) in [&one, &two, &wild].into_iter().zip(let_in) {
            match port.greets(&client(&authority, Some(certificate))).await {
                Ok(_) => assert!(is_let_in),
                Err(error) => {
                    assert!(!is_let_in, "{error}");
                    assert_eq!(error.to_string(), "remote error: tls: bad certificate");
                }
            }
        }
    }
}

/// Adds the trust settings that `openssl x509 -addtrust serverAuth` (tag 0x30) or `-addreject serverAuth` (tag 0xa0)
/// would add to a PEM certificate.
fn with_trust_settings(pem: &str, tag: u8) -> String {
    use base64::prelude::{BASE64_STANDARD, Engine};
    let body: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let mut der = BASE64_STANDARD.decode(body).unwrap();
    der.extend([0x30, 12, tag, 10, 6, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1]);
    let body = BASE64_STANDARD.encode(der);
    format!("-----BEGIN TRUSTED CERTIFICATE-----\n{body}\n-----END TRUSTED CERTIFICATE-----\n")
}

#[tokio::test]
async fn pem_files_are_accepted_in_common_encodings() {
    let (dir, authority, member) = fixture();
    let read = |path: &std::path::Path| std::fs::read_to_string(path).unwrap();
    let (ca, other) = (
        read(&authority.file()),
        read(&Authority::new(dir.path(), "other").file()),
    );
    let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for file in [&member.cert, &member.key] {
        replace(file, windows(&read(file)));
    }
    for file in [
        (windows(&other) + &windows(&ca)).into_bytes(),
        windows(&ca)
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect(),
        [other.trim_end(), &ca].concat().into_bytes(),
        with_trust_settings(&ca, 0x30).into_bytes(),
    ] {
        replace(&authority.file(), file);
        let port = Port::for_clients(port_with(&member, &authority)).await;
        port.greets(&client(&authority, Some(&member)))
            .await
            .unwrap();
    }
    replace(&authority.file(), with_trust_settings(&ca, 0xa0));
    let error = client(&authority, None).check().unwrap_err();
    assert!(format!("{error:#}").contains("not trusted"), "{error:#}");
}

#[test]
fn a_short_key_is_reported_as_too_short() {
    let (_dir, authority, member) = fixture();
    replace(&member.cert, include_str!("../../data/rsa-1024.crt"));
    let error = client(&authority, Some(&member)).check().unwrap_err();
    assert!(
        format!("{error:#}").contains("too short: it has 1024 bits"),
        "{error:#}"
    );
}

#[tokio::test]
async fn error_for_a_dropped_connection_suggests_checking_the_server_log() {
    let (_dir, authority, member) = fixture();
    let port = Port::for_clients(port_with(&member, &authority)).await;
    let network = client(&authority, Some(&member)).over(Arc::new(port.network.clone()));
    let mut stream = network.connect(&secure_address("member:1")).await.unwrap();
    assert!(echoes(&mut stream).await);
    // Make the listener close the connection without a TLS alert, as it does when it rejects a peer.
    stream.shutdown().await.unwrap();
    let error = stream.read_u8().await.unwrap_err().to_string();
    assert!(error.contains("check its log"), "{error}");
}
