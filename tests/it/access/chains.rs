//! Gives Quorate and `openssl verify` the same chains. `docs/certificates.md` lists the cases in which they differ.

use super::tls::Port;
use crate::harness::authority::{Authority, join, replace};
use quorate::config::{CertificateFiles, TlsSettings};
use quorate::env::Worker;
use quorate::tls::key_serial::key_serial;
use quorate::tls::{ClientTls, ClientTlsSettings};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    PublicKeyData, SerialNumber, date_time_ymd,
};
use std::fs;
use std::path::Path;
use std::process::Command;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accepted {
    ByBoth,
    ByNeither,
    OnlyByQuorate,
    OnlyByOpenssl,
}
use Accepted::{ByBoth, ByNeither, OnlyByOpenssl, OnlyByQuorate};

/// The CA file, the presented chain, and the revocation lists. The names are those in [`write_files`].
const CASES: &[(&str, &str, &str, Accepted)] = &[
    // Roots, and equal names.
    ("root", "of-root", "", ByBoth),
    ("other", "of-root", "", ByNeither),
    ("other", "of-root root", "", ByNeither),
    ("twin", "of-root", "", ByNeither),
    ("twin root", "of-root", "", ByBoth),
    ("root twin", "of-twin", "", ByBoth),
    // Intermediates.
    ("root", "of-issuing", "", ByNeither),
    ("root", "of-issuing issuing", "", ByBoth),
    ("root issuing", "of-issuing", "", ByBoth),
    ("root", "of-deep deep issuing", "", ByBoth),
    ("root issuing", "of-deep deep", "", ByBoth),
    ("other", "of-issuing issuing root-by-other", "", ByBoth),
    // Dates.
    ("root", "expired-leaf", "", ByNeither),
    ("other root-expired", "of-root", "", ByNeither),
    ("root-early", "of-root", "", ByNeither),
    ("root-expired root", "of-root", "", ByBoth),
    ("root-expired twin", "of-root", "", ByNeither),
    ("root-expired", "of-issuing issuing", "", ByNeither),
    ("root-expired issuing", "of-issuing", "", ByNeither),
    ("root", "of-issuing issuing-expired", "", ByNeither),
    ("root issuing-expired", "of-issuing", "", ByNeither),
    ("root issuing-expired deep", "of-deep", "", ByNeither),
    ("root issuing-expired issuing", "of-issuing", "", ByBoth),
    // Revocations. Every leaf has the same serial number.
    ("root", "of-root", "root", ByBoth),
    ("root", "of-root", "root-on-leaf", ByNeither),
    ("root other", "of-root", "root other-on-leaf", ByBoth),
    ("root twin", "of-root", "root twin-on-leaf", ByBoth),
    ("root twin", "of-twin", "root twin-on-leaf", ByNeither),
    ("root issuing", "of-issuing", "root-on-leaf issuing", ByBoth),
    (
        "root issuing",
        "of-issuing",
        "root issuing-on-leaf",
        ByNeither,
    ),
    (
        "root",
        "of-issuing issuing",
        "root issuing-on-leaf",
        ByNeither,
    ),
    (
        "root",
        "of-issuing issuing",
        "root-on-issuing issuing",
        ByNeither,
    ),
    (
        "root issuing",
        "of-issuing",
        "root-on-issuing issuing",
        ByNeither,
    ),
    (
        "root issuing",
        "of-issuing issuing",
        "root-on-issuing issuing",
        ByNeither,
    ),
    (
        "root issuing deep",
        "of-deep",
        "root-on-issuing issuing deep",
        ByNeither,
    ),
    ("root issuing", "of-root", "root-on-issuing issuing", ByBoth),
    ("root", "of-root", "root-on-root", ByNeither),
    ("root", "of-root", "root other-on-root", ByBoth),
    // The differences.
    ("issuing", "of-issuing", "", OnlyByQuorate),
    (
        "root issuing-expired",
        "of-issuing issuing",
        "",
        OnlyByQuorate,
    ),
    ("root", "of-root", "root-outdated", OnlyByQuorate),
    ("root other", "of-root", "other-on-leaf", OnlyByQuorate),
    (
        "root-without-intermediates",
        "of-issuing issuing",
        "",
        OnlyByQuorate,
    ),
    ("root-for-email", "of-root", "", OnlyByQuorate),
    ("root", "of-root", "root other-on-leaf", OnlyByOpenssl),
    ("root", "of-root", "root-on-key", OnlyByOpenssl),
];

const LEAF: u64 = 7;

fn write_files(dir: &Path) {
    let numbered = |serial: u64| {
        move |it: &mut CertificateParams| {
            it.serial_number = Some(serial.into());
            it.use_authority_key_identifier_extension = true;
        }
    };
    let expired = |it: &mut CertificateParams| it.not_after = date_time_ymd(2020, 1, 1);
    let root = Authority::new_as(dir, "root", None, numbered(1));
    let other = Authority::new(dir, "other");
    let twin = Authority::new_as(dir, "twin", None, |it| {
        it.distinguished_name.push(DnType::CommonName, "root");
    });
    let issuing = Authority::new_as(dir, "issuing", Some(&root), numbered(2));
    let deep = Authority::new_as(dir, "deep", Some(&issuing), numbered(3));
    issuing.again("issuing-expired", Some(&root), expired);
    root.again("root-by-other", Some(&other), |_| {});
    root.again("root-expired", None, expired);
    root.again("root-early", None, |it| {
        it.not_before = date_time_ymd(3000, 1, 1);
    });
    root.again("root-without-intermediates", None, |it| {
        it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    });
    root.again("root-for-email", None, |it| {
        it.extended_key_usages = vec![ExtendedKeyUsagePurpose::EmailProtection];
    });
    let leaf = |it: &mut CertificateParams| {
        numbered(LEAF)(it);
        it.distinguished_name.push(DnType::CommonName, "app");
    };
    root.issue_as("expired-leaf", &["member"], |it| {
        leaf(it);
        expired(it);
    });
    let list = |authority: &Authority, file: &str, serials: &[SerialNumber], until| {
        replace(
            &dir.join(format!("{file}.crl")),
            authority.list(serials, until).pem().unwrap(),
        );
    };
    for (name, it) in [
        ("root", &root),
        ("other", &other),
        ("twin", &twin),
        ("issuing", &issuing),
        ("deep", &deep),
    ] {
        it.issue_as(&format!("of-{name}"), &["member"], leaf);
        list(it, name, &[], 3000);
        for (victim, serial) in [("leaf", LEAF), ("root", 1), ("issuing", 2)] {
            list(it, &format!("{name}-on-{victim}"), &[serial.into()], 3000);
        }
    }
    list(&root, "root-outdated", &[], 2021);
    let key = KeyPair::from_pem(&fs::read_to_string(dir.join("of-root.key")).unwrap()).unwrap();
    list(
        &root,
        "root-on-key",
        &[key_serial(&key.subject_public_key_info()).to_vec().into()],
        3000,
    );
}

/// What is verified.
struct Case<'a> {
    authorities: &'a Path,
    presented: &'a CertificateFiles,
    lists: Option<&'a Path>,
}

impl Case<'_> {
    fn is_accepted_by_openssl(&self) -> bool {
        let mut openssl = Command::new("openssl");
        openssl.args([
            "verify",
            "-purpose",
            "sslclient",
            "-no-CApath",
            "-no-CAstore",
        ]);
        openssl.arg("-CAfile").arg(self.authorities);
        openssl.arg("-untrusted").arg(&self.presented.cert);
        if let Some(lists) = self.lists {
            openssl.args(["-crl_check_all", "-CRLfile"]).arg(lists);
        }
        let output = openssl.arg(&self.presented.cert).output().unwrap();
        let has_verdict = String::from_utf8_lossy(&output.stderr).contains("verification failed");
        assert!(output.status.success() || has_verdict, "{output:?}");
        output.status.success()
    }

    async fn is_accepted_as_a_client(&self, server: &CertificateFiles) -> bool {
        let port = TlsSettings {
            certificate: Some(server.clone()),
            trusted_ca_file: Some(self.authorities.to_owned()),
            crl_file: self.lists.map(Path::to_owned),
            ..TlsSettings::default()
        };
        let client = ClientTlsSettings {
            certificate: Some(self.presented.clone()),
            skips_verification: true,
            ..ClientTlsSettings::default()
        };
        connects(port, client).await
    }

    async fn is_accepted_as_a_server(&self) -> bool {
        let port = TlsSettings {
            certificate: Some(self.presented.clone()),
            ..TlsSettings::default()
        };
        let client = ClientTlsSettings {
            trusted_ca_file: Some(self.authorities.to_owned()),
            crl_file: self.lists.map(Path::to_owned),
            ..ClientTlsSettings::default()
        };
        connects(port, client).await
    }
}

async fn connects(port: TlsSettings, client: ClientTlsSettings) -> bool {
    let client = ClientTls::new(client, Worker::inline());
    client.check().unwrap();
    Port::for_clients(port).await.greets(&client).await.is_ok()
}

#[tokio::test]
async fn chains_get_the_verdict_of_openssl_in_both_directions() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    write_files(dir);
    let server = Authority::new(dir, "servers").issue("server", "", &["member"]);
    let joined = |file: &str, names: &str, ending: &str| {
        let parts = names
            .split(' ')
            .map(|it| dir.join(it).with_extension(ending));
        join(&dir.join(file), parts)
    };
    let mut wrong = Vec::new();
    for row @ (authorities, chain, lists, expected) in CASES {
        let lists = (!lists.is_empty()).then(|| joined("lists", lists, "crl"));
        let case = Case {
            authorities: &joined("authorities", authorities, "crt"),
            presented: &CertificateFiles {
                cert: joined("chain", chain, "crt"),
                key: joined("key", chain.split(' ').next().unwrap(), "key"),
            },
            lists: lists.as_deref(),
        };
        let is_accepted = case.is_accepted_as_a_client(&server).await;
        assert_eq!(case.is_accepted_as_a_server().await, is_accepted, "{row:?}");
        let found = match (is_accepted, case.is_accepted_by_openssl()) {
            (true, true) => ByBoth,
            (false, false) => ByNeither,
            (true, false) => OnlyByQuorate,
            (false, true) => OnlyByOpenssl,
        };
        wrong.extend((found != *expected).then_some((row, found)));
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[tokio::test]
async fn lists_from_openssl_cfssl_and_go_belong_to_their_ca_and_apply_to_version_1_too() {
    let dir = tempfile::tempdir().unwrap();
    let server = Authority::new(dir.path(), "servers").issue("server", "", &["member"]);
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/revocation-lists");
    for program in ["openssl-v1", "openssl-v2", "cfssl", "go"] {
        let (authorities, list) = (
            data.join("ca.crt"),
            data.join(program).with_extension("crl"),
        );
        let read = quorate::tls::read_revocations(&authorities, &list).unwrap();
        assert!(read.unknown_issuers.is_empty(), "{program}: {read:?}");
        for name in ["good", "bad", "good-v1", "bad-v1"] {
            let case = Case {
                authorities: &authorities,
                presented: &CertificateFiles {
                    cert: data.join(name).with_extension("crt"),
                    key: data.join("leaf.key"),
                },
                lists: Some(&list),
            };
            let verdicts = [
                case.is_accepted_as_a_client(&server).await,
                case.is_accepted_by_openssl(),
            ];
            assert_eq!(verdicts, [name.starts_with("good"); 2], "{program}: {name}");
        }
    }
}

#[test]
fn list_whose_signature_cannot_be_checked_belongs_to_the_only_ca_with_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/revocation-lists");
    let file = |other: &str| {
        join(
            &dir.path().join(other),
            [data.join("rsa.crt"), data.join(other)],
        )
    };
    for list in ["sha1.crl", "pss.crl"] {
        for (other, unknown) in [("ca.crt", 0), ("rsa-twin.crt", 1)] {
            let read = quorate::tls::read_revocations(&file(other), &data.join(list)).unwrap();
            assert_eq!(
                (read.lists.len(), read.unknown_issuers.len()),
                (1, unknown),
                "{list}, {other}"
            );
        }
    }
}
