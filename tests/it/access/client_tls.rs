//! The commands against a member that speaks TLS: whom they trust, what they show, and how they find it.

use crate::common::authority::Authority;
use crate::common::name_server::name_server;
use crate::common::process::{Place, Server, serve};
use quorate::config::CertificateFiles;
use tempfile::TempDir;

/// A member of whom only those hear anything who speak TLS.
struct Closed {
    dir: TempDir,
    authority: Authority,
    server: Server,
}

impl Closed {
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

    /// What a command that must fail says, all of it.
    fn complains(&self, arguments: &[&str]) -> String {
        let mut client = self.server.client();
        client.args(["--command-timeout=1s", "--dial-timeout=1s"]);
        let output = client.args(arguments).output().unwrap();
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }
}

#[test]
fn whoever_knows_the_ca_reads_and_writes() {
    let closed = Closed::start(&["127.0.0.1"], &[]);
    let (server, ca) = (&closed.server, closed.ca());
    // The endpoint has no scheme: the file says what is meant.
    assert_eq!(server.text(&["put", "k", "v", "--cacert", &ca]), "OK\n");
    let url = format!("https://{}", server.place.endpoint);
    let get = ["get", "k", "--cacert", &ca, "--endpoints", &url];
    assert_eq!(server.text(&get), "k\nv\n");
    let believed = server.text(&["get", "k", "--insecure-skip-tls-verify"]);
    assert_eq!(believed, "k\nv\n");
    // The addresses that members advertise have schemes of their own.
    let health = server.text(&["endpoint", "health", "--cluster", "--cacert", &ca]);
    assert!(health.contains("is healthy"), "{health}");

    let said = closed.complains(&["get", "k", "--endpoints", &url]);
    assert!(said.contains("signed by unknown authority"), "{said}");
    assert!(said.contains("--cacert"), "{said}");
    let said = closed.complains(&["get", "k"]);
    assert!(said.contains("https://"), "{said}");
}

#[test]
fn a_file_that_is_not_there_is_said_before_anybody_is_asked() {
    let closed = Closed::start(&["127.0.0.1"], &[]);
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
        let said = closed.server.fails(&[&["get", "k"], arguments].concat());
        assert!(said.0.contains(sentence), "{said:?}");
        assert_eq!(said.1, 128, "{said:?}");
    }
}

#[test]
fn a_member_that_wants_certificates_is_shown_one() {
    let dir = tempfile::tempdir().unwrap();
    let people = Authority::new(dir.path(), "people");
    let file = people.file();
    let flags = [
        "--client-cert-auth",
        "--trusted-ca-file",
        file.to_str().unwrap(),
    ];
    let closed = Closed::start(&["127.0.0.1"], &flags);
    let ca = closed.ca();
    let CertificateFiles { cert, key } = people.issue("ann", "ann", &[]);
    let shown = [
        "--cert",
        cert.to_str().unwrap(),
        "--key",
        key.to_str().unwrap(),
    ];
    let put = ["put", "k", "v", "--cacert", &ca];
    assert_eq!(closed.server.text(&[&put[..], &shown].concat()), "OK\n");
    let said = closed.complains(&put);
    assert!(said.contains("Pass yours with --cert and --key"), "{said}");
}

#[test]
fn members_are_found_by_dns_and_must_be_of_the_domain() {
    for (host, is_of_domain) in [("quorate.example", true), ("localhost", false)] {
        let closed = Closed::start(&["localhost", host], &[]);
        let port = closed.server.place.endpoint.rsplit_once(':').unwrap().1;
        let service = "_etcd-client-ssl._tcp";
        let name_server = name_server(service, vec![port.parse().unwrap()]);
        let ca = closed.ca();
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
        assert_eq!(closed.server.text(&get), "OK\n");
        let strict = [&get[..], &["--insecure-discovery=false"]].concat();
        match is_of_domain {
            true => assert_eq!(closed.server.text(&strict), "OK\n"),
            false => {
                let said = closed.complains(&strict);
                assert!(said.contains("quorate.example"), "{said}");
            }
        }
        drop(closed.dir);
    }
}
