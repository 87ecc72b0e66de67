//! Replacing keys and CAs, and revoking certificates.

use crate::tests::{Site, THREE, install, tree};
use quorate_base::tls::key_serial::key_serial;
use std::fs;
use std::path::Path;
use x509_cert::Certificate;
use x509_cert::certificate::Rfc5280;
use x509_cert::crl::CertificateList;
use x509_cert::der::{DecodePem, Encode};

/// The serial number by which a list revokes the certificate's key.
pub(crate) fn key_entry(certificate: &Certificate) -> [u8; 20] {
    let key = certificate.tbs_certificate().subject_public_key_info();
    key_serial(&key.to_der().unwrap())
}

/// Whether the files in n1's folder admit this certificate.
pub(crate) fn admits(site: &Site, role: &str, certificate: &Certificate) -> bool {
    let body = certificate.tbs_certificate();
    let trusted =
        Certificate::load_pem_chain(site.read(&format!("members/n1/{role}-ca.crt")).as_bytes())
            .unwrap();
    let lists = site.read(&format!("members/n1/{role}.crl"));
    let lists = lists.split_inclusive("-----END X509 CRL-----\n");
    let lists = lists.map(|it| {
        CertificateList::<Rfc5280>::from_pem(it)
            .unwrap()
            .tbs_cert_list
    });
    let mut revoked = lists
        .filter(|it| it.issuer == *body.issuer())
        .flat_map(|it| it.revoked_certificates.unwrap_or_default());
    trusted
        .iter()
        .any(|it| it.tbs_certificate().subject() == body.issuer())
        && !revoked.any(|it| {
            it.serial_number == *body.serial_number()
                || it.serial_number.as_bytes() == key_entry(certificate)
        })
}

pub(crate) const APP: &str = "clients/app/client.crt";

pub(crate) fn with_app() -> Site {
    let site = Site::with(&format!("{THREE} --days 90"));
    site.init("--add-client app").unwrap();
    site
}

#[test]
fn renewal_remembers_the_period_and_can_be_limited_to_one_name() {
    let site = with_app();
    let (member, key) = (
        site.read("members/n1/peer.crt"),
        site.read("clients/app/client.key"),
    );
    assert!(site.init("--renew app").unwrap().contains("2030-04-01"));
    assert_eq!(
        (
            site.read("members/n1/peer.crt"),
            site.read("clients/app/client.key")
        ),
        (member, key)
    );
    site.init("--renew app --days 10").unwrap();
    assert!(site.init("--renew app").unwrap().contains("2030-01-11"));
    site.rejects("--renew ap", "clients/app");
    site.init("--add-client n1").unwrap();
    site.rejects("--revoke n1", "write members/n1 or clients/n1");
}

#[test]
fn revocation_covers_every_certificate_of_a_name_and_no_other() {
    let site = with_app();
    let first = site.certificate(APP);
    site.init("--renew").unwrap();
    let second = site.certificate(APP);
    let [peer, server] =
        ["peer", "server"].map(|it| site.certificate(&format!("members/n2/{it}.crt")));
    let all = || {
        [
            ("client", &first),
            ("client", &second),
            ("peer", &peer),
            ("client", &server),
        ]
        .map(|(role, it)| admits(&site, role, it))
    };
    assert_eq!(all(), [true; 4]);
    for _ in 0..2 {
        site.init("--revoke app").unwrap();
        assert_eq!(all(), [false, false, true, true]);
    }
    site.init("--revoke n2").unwrap();
    assert_eq!(all(), [false; 4]);
    site.init("--add-client app").unwrap();
    assert!(admits(&site, "client", &site.certificate(APP)));
    site.rejects("--revoke root", "--new-keys");
    fs::remove_file(site.dir.join("ca/issued")).unwrap();
    site.rejects("--renew", "says what is revoked");
}

#[test]
fn a_revoked_key_gets_no_new_certificate() {
    let site = with_app();
    site.init("--revoke app").unwrap();
    let aside = fs::read_dir(site.dir.join("revoked"))
        .unwrap()
        .next()
        .unwrap();
    fs::rename(aside.unwrap().path(), site.dir.join("clients/app")).unwrap();
    site.rejects("--renew", "is revoked");
}

#[test]
fn replaced_keys_and_folders_are_revoked_but_moved_ones_are_not() {
    let site = with_app();
    let (app, root) = (
        site.certificate(APP),
        site.certificate("clients/root/client.crt"),
    );
    fs::remove_dir_all(site.dir.join("clients/app")).unwrap();
    assert!(
        site.init("--renew --new-keys")
            .unwrap()
            .contains("--revoke-replaced")
    );
    let both = || [&app, &root].map(|it| admits(&site, "client", it));
    assert_eq!(both(), [true, true], "the new keys aren't in use yet");
    site.init("--revoke-replaced").unwrap();
    assert_eq!(both(), [true, false]);
    assert!(admits(
        &site,
        "peer",
        &site.certificate("members/n1/peer.crt")
    ));
    assert!(
        site.init("--add-client app")
            .unwrap()
            .contains("install.sh")
    );
    assert_eq!(both(), [false, false]);
}

#[test]
fn clients_follow_the_members_unless_they_use_a_load_balancer() {
    let site = with_app();
    let balanced = "export ETCDCTL_ENDPOINTS=https://lb:443\n";
    fs::write(site.dir.join("clients/app/env"), balanced).unwrap();
    site.init("--add-member n4=10.0.0.4").unwrap();
    site.init("--revoke n1").unwrap();
    let variables = site.read("clients/root/env");
    assert!(
        variables.contains("10.0.0.4:2379") && !variables.contains("10.0.0.1"),
        "{variables}"
    );
    assert_eq!(site.read("clients/app/env"), balanced);
}

#[test]
fn each_step_of_a_ca_change_accepts_the_certificates_of_the_one_before() {
    let site = with_app();
    site.rejects("--replace-ca switch", "begin with --replace-ca");
    let old = site.certificate(APP);
    for line in ["--replace-ca", "--replace-ca", "--replace-ca trust"] {
        assert!(site.init(line).unwrap().starts_with("Step 1"));
    }
    assert_eq!(site.certificate(APP), old);
    site.rejects("--replace-ca finish", "not the next step");
    let trusted = site.read("clients/app/client-ca.crt");

    // The second step is interrupted right after it has taken effect.
    fs::rename(site.dir.join("ca/trusted"), site.dir.join("ca/issuing")).unwrap();
    site.rejects("--replace-ca finish", "still from the old CAs");
    assert!(site.init("--replace-ca").unwrap().starts_with("Step 2"));
    let new = site.certificate(APP);
    site.init("--replace-ca switch").unwrap();
    assert_eq!(
        (
            site.certificate(APP),
            site.read("clients/app/client-ca.crt")
        ),
        (new.clone(), trusted)
    );
    assert_eq!(
        [&old, &new].map(|it| admits(&site, "client", it)),
        [true, true]
    );

    // So is the third, halfway through a pair of files.
    fs::rename(site.dir.join("ca/issuing"), site.dir.join("ca/final")).unwrap();
    fs::copy(
        site.dir.join("ca/final/peer-ca.crt"),
        site.dir.join("ca/peer-ca.crt"),
    )
    .unwrap();
    fs::write(site.dir.join("ca/.quorate-init-abcdef"), "a key").unwrap();
    site.init("--replace-ca finish").unwrap();
    assert_eq!(
        [&old, &new].map(|it| admits(&site, "client", it)),
        [false, true]
    );
    assert!(site.is_signed_by("members/n3/peer.crt", "peer"));
    assert_eq!(fs::read_dir(site.dir.join("ca")).unwrap().count(), 5);
}

/// Removes everything that release 0.1.0 didn't write.
pub(crate) fn as_in_first_release(dir: &Path) {
    for (path, (_, text)) in tree(dir) {
        if path.ends_with("issued") || path.extension() == Some("crl".as_ref()) {
            fs::remove_file(path).unwrap();
        } else if path.ends_with("settings") {
            fs::write(
                path,
                String::from_iter(text.split_inclusive('\n').filter(|it| !it.contains("CRL"))),
            )
            .unwrap();
        }
    }
}

#[test]
fn a_folder_of_the_first_release_takes_new_keys_and_restarts_once_for_a_revocation() {
    let (site, machine) = (with_app(), tempfile::tempdir().unwrap());
    let machine = machine.path();
    fs::create_dir_all(machine.join("etc/default")).unwrap();
    as_in_first_release(&site.dir);
    let app = site.certificate(APP);
    site.init("--renew").unwrap();
    let restarts = || {
        install(&site, "n1", machine)
            .unwrap()
            .contains("try-restart")
    };
    assert!(!restarts());
    site.init("--renew --new-keys").unwrap();
    site.init("--renew n1 --new-keys").unwrap();
    assert!(!restarts());
    assert_eq!(
        tree(machine)[&machine.join("etc/quorate/peer.key")].1,
        site.read("members/n1/peer.key")
    );
    assert!(site.init("--revoke app").unwrap().contains("one restart"));
    assert_eq!([restarts(), restarts()], [true, false]);
    assert!(
        tree(machine)[&machine.join("etc/default/quorate")]
            .1
            .contains("ETCD_CLIENT_CRL_FILE=")
    );
    assert!(!admits(&site, "client", &app));
}
