//! The command-line client against a TLS member: trusted CAs, client certificates and DNS discovery.

use crate::harness::authority::Authority;
use crate::harness::name_server::name_server;
use crate::harness::process::{Place, Server, serve};
use quorate::config::CertificateFiles;
use tempfile::TempDir;

/// A member that accepts only TLS clients.
struct TlsMember {
    dir: TempDir,
    authority: Authority,
    server: Server,
}

impl TlsMember {
    fn start(hosts: &[&str], flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::new(dir.path(), "ca");
        let CertificateFiles { cert, key } = authority.issue("member", "", hosts);
        let place = Place::new();
        let url = format!("https://{}", place.endpoint);
        let files = [
            "--cert-file",
            cert.to_str().unwrap(),
            "--key-file",
            key.to_str().unwrap(),
        ];
        let urls = [
            "--listen-client-urls",
            &url,
            "--advertise-client-urls",
            &url,
        ];
        let server = Server::spawn(serve(), place, &[&files[..], &urls, flags].concat());
        server.becomes_ready();
        Self {
            dir,
            authority,
            server,
        }
    }

    fn ca(&self) -> String {
        self.authority.file().to_str().unwrap().to_owned()
    }

    /// Runs a command that must fail, and returns all of its stderr.
    fn error_output(&self, arguments: &[&str]) -> String {
        let mut client = self.server.client();
        client.args(["--command-timeout=3s", "--dial-timeout=3s"]);
        let output = client.args(arguments).output().unwrap();
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }
}

#[test]
fn client_that_trusts_the_ca_can_read_and_write() {
    let member = TlsMember::start(&["127.0.0.1"], &[]);
    let (server, ca) = (&member.server, member.ca());
    // The endpoint has no scheme, so `--cacert` implies TLS.
    assert_eq!(server.text(&["put", "k", "v", "--cacert", &ca]), "OK\n");
    let url = format!("https://{}", server.place.endpoint);
    let get = ["get", "k", "--cacert", &ca, "--endpoints", &url];
    assert_eq!(server.text(&get), "k\nv\n");
    let believed = server.text(&["get", "k", "--insecure-skip-tls-verify"]);
    assert_eq!(believed, "k\nv\n");
    // `--cluster` uses the advertised URLs, which have their own schemes.
    let health = server.text(&["endpoint", "health", "--cluster", "--cacert", &ca]);
    assert!(health.contains("is healthy"), "{health}");

    let said = member.error_output(&["get", "k", "--endpoints", &url]);
    assert!(said.contains("signed by unknown authority"), "{said}");
    assert!(said.contains("--cacert"), "{said}");
    let said = member.error_output(&["get", "k"]);
    assert!(said.contains("https://"), "{said}");
}

#[test]
fn bad_tls_flags_are_reported_before_connecting() {
    let member = TlsMember::start(&["127.0.0.1"], &[]);
    for (arguments, sentence) in [
        (&["--cacert", "/no/file"][..], "/no/file"),
        (
            &["--cert=/a"],
            "KeyFile and CertFile must both be present[key: , cert: /a]",
        ),
        (
            &["--key=/a"],
            "KeyFile and CertFile must both be present[key: /a, cert: ]",
        ),
        (&["--cacert="], "empty string is passed to --cacert option"),
    ] {
        let said = member.server.fails(&[&["get", "k"], arguments].concat());
        assert!(said.0.contains(sentence), "{said:?}");
        assert_eq!(said.1, 128, "{said:?}");
    }
}

#[test]
fn client_presents_its_certificate_when_the_member_requires_one() {
    let dir = tempfile::tempdir().unwrap();
    let people = Authority::new(dir.path(), "people");
    let file = people.file();
    let flags = [
        "--client-cert-auth",
        "--trusted-ca-file",
        file.to_str().unwrap(),
    ];
    let member = TlsMember::start(&["127.0.0.1"], &flags);
    let ca = member.ca();
    let CertificateFiles { cert, key } = people.issue("ann", "ann", &[]);
    let shown = [
        "--cert",
        cert.to_str().unwrap(),
        "--key",
        key.to_str().unwrap(),
    ];
    let put = ["put", "k", "v", "--cacert", &ca];
    assert_eq!(member.server.text(&[&put[..], &shown].concat()), "OK\n");
    let said = member.error_output(&put);
    assert!(said.contains("Pass yours with --cert and --key"), "{said}");
}

#[test]
fn secure_dns_discovery_requires_a_certificate_for_the_domain() {
    for (host, is_of_domain) in [("quorate.example", true), ("localhost", false)] {
        let member = TlsMember::start(&["localhost", host], &[]);
        let port = member.server.place.endpoint.rsplit_once(':').unwrap().1;
        let service = "_etcd-client-ssl._tcp";
        let name_server = name_server(service, vec![port.parse().unwrap()]);
        let ca = member.ca();
        let get = [
            "put",
            "k",
            "v",
            "--cacert",
            &ca,
            "--discovery-srv=quorate.example",
            "--nameserver",
            &name_server,
        ];
        assert_eq!(member.server.text(&get), "OK\n");
        let strict = [&get[..], &["--insecure-discovery=false"]].concat();
        match is_of_domain {
            true => assert_eq!(member.server.text(&strict), "OK\n"),
            false => {
                let said = member.error_output(&strict);
                assert!(said.contains("quorate.example"), "{said}");
            }
        }
        drop(member.dir);
    }
}
