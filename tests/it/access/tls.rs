//! TLS: who gets in, on which port, and what changes while a member runs.

use crate::common::authority::{Authority, replace};
use quorate::config::{Allowed, CertificateFiles, TlsSettings};
use quorate::env::network::{Network, secure_address};
use quorate::env::network_memory::MemoryNetwork;
use quorate::env::{Listener, Stream, Worker};
use quorate::tls::{Callers, ClientTls, ClientTlsSettings, SecureListener, ServerTls};
use std::io;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A port that greets whoever it lets in with the name that it knows of them, and answers what they say.
struct Port {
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
                    let mut said = [0; 4096];
                    while let Ok(read @ 1..) = stream.read(&mut said).await {
                        stream.write_all(&said[..read]).await.ok();
                        stream.flush().await.ok();
                    }
                });
            }
        });
        Self { network, serving }
    }

    async fn for_clients(settings: TlsSettings) -> Self {
        Self::open(settings, Callers::Clients, false).await
    }

    /// How it greets this client.
    async fn greets(&self, client: &ClientTls) -> io::Result<String> {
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
    let said = b"are you there?";
    if stream.write_all(said).await.is_err() || stream.flush().await.is_err() {
        return false;
    }
    let mut heard = Vec::new();
    while !heard.ends_with(said) {
        match stream.read_buf(&mut heard).await {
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

fn scene() -> (TempDir, Authority, CertificateFiles) {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let member = authority.issue("member", "", &["member"]);
    (dir, authority, member)
}

/// Trap 34.
#[tokio::test]
async fn a_common_name_is_a_user_only_with_client_cert_auth() {
    let (_dir, authority, member) = scene();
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

/// Trap 36, the first half; `config` has the other.
#[tokio::test]
async fn a_ca_file_alone_demands_a_certificate_from_everybody() {
    let (dir, authority, member) = scene();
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

/// Trap 37; with real clients in the stories below.
#[tokio::test]
async fn a_port_for_tls_closes_on_plain_text_without_a_byte_and_one_for_both_serves_it() {
    let (_dir, authority, member) = scene();
    let settings = port_with(&member, &authority);
    for takes_plain in [false, true] {
        let port = Port::open(settings.clone(), Callers::Clients, takes_plain).await;
        let mut plain = port.network.connect("member:1").await.unwrap();
        plain.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        let mut heard = [0; 23];
        match takes_plain {
            true => {
                plain.read_exact(&mut heard).await.unwrap();
                assert_eq!(&heard, b"nobody\nGET / HTTP/1.1\r\n");
            }
            false => assert_eq!(plain.read(&mut heard).await.unwrap_or(0), 0),
        }
        let alice = authority.issue("alice", "alice", &[]);
        assert!(port.greets(&client(&authority, Some(&alice))).await.is_ok());
    }
}

/// Trap 38.
#[tokio::test]
async fn new_files_count_for_the_next_connection_and_half_a_pair_harms_nobody() {
    let (dir, authority, member) = scene();
    let settings = TlsSettings {
        certificate: Some(member.clone()),
        ..TlsSettings::default()
    };
    let port = Port::for_clients(settings).await;
    let new = Authority::new(dir.path(), "new");
    let believes = async |authority| port.greets(&client(authority, None)).await.is_ok();
    assert!(believes(&authority).await);
    let next = new.issue("next", "", &["member"]);
    replace(&member.cert, std::fs::read(&next.cert).unwrap());
    assert!(believes(&authority).await, "the key does not fit yet");
    replace(&member.key, std::fs::read(&next.key).unwrap());
    assert!(believes(&new).await);
    assert!(!believes(&authority).await);
    std::fs::remove_file(&member.cert).unwrap();
    assert!(believes(&new).await, "while the file is away");
}

/// Trap 39.
#[tokio::test]
async fn a_revoked_client_is_refused_at_once_also_when_it_resumes() {
    let (dir, authority, member) = scene();
    let issue = |name: &str, serial: u64| {
        authority.issue_as(name, &[], |wanted| {
            wanted.serial_number = Some(serial.into());
        })
    };
    let (good, bad) = (issue("good", 200), issue("bad", 201));
    // Another CA's number 200.
    let stranger = Authority::new(dir.path(), "stranger");
    let listed = dir.path().join("listed.crt");
    replace(&listed, std::fs::read(authority.file()).unwrap());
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
    assert!(!echoes(&mut kept).await, "a connection of before");
    // A CA that is taken out of the file.
    replace(&listed, std::fs::read(stranger.file()).unwrap());
    let refused = port.greets(&good).await.unwrap_err();
    assert_eq!(
        refused.to_string(),
        "remote error: tls: unknown certificate authority"
    );
}

#[tokio::test]
async fn only_those_with_an_allowed_name_get_in() {
    let (_dir, authority, member) = scene();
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

/// What `openssl x509 -addtrust serverAuth` (tag 0x30) or `-addreject serverAuth` (0xa0) writes.
fn with_trust_settings(pem: &str, tag: u8) -> String {
    use base64::prelude::{BASE64_STANDARD, Engine};
    let body: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    let mut der = BASE64_STANDARD.decode(body).unwrap();
    der.extend([0x30, 12, tag, 10, 6, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1]);
    let body = BASE64_STANDARD.encode(der);
    format!("-----BEGIN TRUSTED CERTIFICATE-----\n{body}\n-----END TRUSTED CERTIFICATE-----\n")
}

#[tokio::test]
async fn pem_files_are_read_as_people_save_them() {
    let (dir, authority, member) = scene();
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
    let (_dir, authority, member) = scene();
    replace(&member.cert, include_str!("../../data/rsa-1024.crt"));
    let error = client(&authority, Some(&member)).check().unwrap_err();
    assert!(
        format!("{error:#}").contains("too short: it has 1024 bits"),
        "{error:#}"
    );
}

#[tokio::test]
async fn a_dropped_connection_points_to_the_other_log() {
    let (_dir, authority, member) = scene();
    let port = Port::for_clients(port_with(&member, &authority)).await;
    let network = client(&authority, Some(&member)).over(Arc::new(port.network.clone()));
    let mut stream = network.connect(&secure_address("member:1")).await.unwrap();
    assert!(echoes(&mut stream).await);
    // The port reacts by dropping the connection without an alert, as it does with a refused peer.
    stream.shutdown().await.unwrap();
    let error = stream.read_u8().await.unwrap_err().to_string();
    assert!(error.contains("check its log"), "{error}");
}
