//! The error that ends a member names the file, the cause and the next step, and shows no Rust types.

use crate::harness::authority::Authority;
use crate::harness::process::{Place, Server, serve};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use std::fs;
use std::net::TcpListener;

fn ends_with_error(server: &mut Server, expected: &[&str]) {
    let error = loop {
        let line = server.wait_for_log("quorate: ");
        if line.starts_with("quorate: ") {
            break line;
        }
    };
    for words in expected {
        assert!(error.contains(*words), "no {words:?} in: {error}");
    }
    for rust in [
        "::",
        "{",
        "[",
        "Some(",
        "struct ",
        "u32",
        "InvalidCharacter",
    ] {
        assert!(!error.contains(rust), "{rust:?} in: {error}");
    }
    assert_eq!(server.child.wait().unwrap().code(), Some(1));
}

#[test]
fn failed_log_write_names_the_file_and_the_limit() {
    let mut server = Server::started(&[]);
    // A starting member writes a second copy of its vote. Wait until that is done, or that write could fail instead of
    // the write to the log.
    server.gets_all_features();
    server.run(&["put", "k", "v"]);
    let limit = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    prlimit(Some(Pid::from_child(&server.child)), Resource::Fsize, limit).unwrap();
    let mut client = server.client();
    client.env("ETCDCTL_COMMAND_TIMEOUT", "5s");
    client.args(["put", "k", "w"]).output().unwrap();
    ends_with_error(&mut server, &["member/log/", "File too large", "ulimit -f"]);
}

#[test]
fn used_port_says_how_to_find_its_owner() {
    let place = Place::new();
    let address = place.endpoint.clone();
    let _owner = TcpListener::bind(&address).unwrap();
    let mut server = Server::spawn(serve(), place, &[]);
    ends_with_error(&mut server, &[&address, "already in use", "ss -lnp"]);
}

#[test]
fn damaged_json_files_are_named() {
    let mut server = Server::started(&[]);
    server.kill();
    let member = server.place.data_dir.join("member");
    for file in ["peers.json", "identity.json"] {
        fs::write(member.join(file), "true").unwrap();
        fs::write(member.join(format!("{file}.copy")), "true").unwrap();
        server.spawn_again(serve(), &[]);
        ends_with_error(&mut server, &[file, "line 1", "replace this member"]);
    }
}

#[test]
fn damaged_certificates_and_keys_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let good = authority.issue("peer", "peer", &["127.0.0.1"]);
    let bad = dir.path().join("bad.pem");
    let begin = "-----BEGIN CERTIFICATE-----\n";
    let block = |body: &str| format!("{begin}{body}\n-----END CERTIFICATE-----\n");
    let jwt = "auth-token=jwt,sign-method=RS256,priv-key";
    for (flag, text, cause) in [
        ("peer-cert-file", begin.to_owned(), "END line"),
        (
            "peer-cert-file",
            "-----BEGIN X--\n".to_owned(),
            "BEGIN line",
        ),
        ("peer-cert-file", block("!!!!"), "base64"),
        ("peer-trusted-ca-file", block("MAMC"), "CA certificate"),
        ("peer-crl-file", block("MAMC"), "revocation list"),
        (jwt, block("MAMC"), "private key"),
    ] {
        fs::write(&bad, text).unwrap();
        let mut program = serve();
        program.arg("--peer-cert-file").arg(&good.cert);
        program.arg("--peer-key-file").arg(&good.key);
        program.arg("--peer-trusted-ca-file").arg(authority.file());
        program.arg(format!("--{flag}={}", bad.display()));
        let mut place = Place::new();
        place.peer_url = place.peer_url.replace("http:", "https:");
        let mut server = Server::spawn(program, place, &[]);
        ends_with_error(&mut server, &["bad.pem", cause, "; "]);
    }
}
