//! Initial members that discover each other through DNS, or through a token in an existing cluster.

use crate::harness::authority::Authority;
use crate::harness::name_server::{name_server, name_server_with};
use crate::harness::process::{Place, Server, TIMEOUT, serve};
use domain::base::iana::Rcode;
use quorate::config::CertificateFiles;

/// Starts a member without waiting for it to be ready.
fn member(place: Place, variables: &[(&str, &str)], flags: &[&str]) -> Server {
    let mut program = serve();
    program.envs(variables.iter().copied());
    Server::spawn(program, place, flags)
}

/// Starts three members with the given discovery settings, and checks that they form one cluster.
fn discover_cluster(places: [Place; 3], variables: &[(&str, &str)], flags: &[&str]) -> [Server; 3] {
    let mut number = 0;
    let servers = places.map(|place| {
        number += 1;
        let name = format!("n{number}");
        member(place, variables, &[&["--name", &name], flags].concat())
    });
    servers.iter().for_each(Server::becomes_ready);
    let members = servers[0].text(&["member", "list"]);
    assert_eq!(members.lines().count(), 3, "{members}");
    for name in ["n1", "n2", "n3"] {
        assert!(
            members.contains(&format!(" started, {name}, ")),
            "{members}"
        );
    }
    servers
}

#[test]
fn initial_members_discover_each_other_by_token() {
    let registry = Server::started(&[]);
    registry.run(&["put", "/_etcd/registry/t0ken/_config/size", "3"]);
    let flags = [
        "--discovery-token=t0ken",
        "--discovery-endpoints",
        &registry.place.endpoint,
    ];
    let places = [Place::new(), Place::new(), Place::new()];
    let members = discover_cluster(places, &[], &flags);
    // A fourth member finds the cluster full.
    let late = member(Place::new(), &[], &[&["--name=n4"], &flags[..]].concat());
    let sentence = late.said.recv_timeout(TIMEOUT).unwrap();
    let full = std::iter::once(sentence).chain(late.said.iter());
    let full = full.collect::<Vec<_>>().join("\n");
    assert!(
        full.contains("the cluster for this --discovery-token is full"),
        "{full}"
    );
    // A running cluster no longer needs the discovery service.
    drop(registry);
    members[0].run(&["put", "k", "v"]);
}

#[test]
fn initial_members_discover_each_other_by_dns() {
    let places = [Place::new(), Place::new(), Place::new()];
    let port = |place: &Place| place.peer_url.rsplit_once(':').unwrap().1.parse().unwrap();
    let server = name_server("_etcd-server-test._tcp", places.iter().map(port).collect());
    let variables = [("QUORATE_NAMESERVER", server.as_str())];
    let domain = "--discovery-srv=quorate.example";
    let flags = [domain, "--discovery-srv-name=test"];
    let [first, second, _third] = discover_cluster(places, &variables, &flags);
    first.run(&["put", "k", "v"]);
    assert_eq!(second.text(&["get", "k"]), "k\nv\n");
    let lost = member(Place::new(), &variables, &flags);
    let said = lost.said.iter().collect::<Vec<_>>().join("\n");
    assert!(
        said.contains("this member is not in the SRV records"),
        "{said}"
    );
    let lost = member(Place::new(), &variables, &[domain]);
    let said = lost.said.iter().collect::<Vec<_>>().join("\n");
    assert!(
        said.contains("has SRV records: a cluster needs one"),
        "{said}"
    );
}

#[test]
fn dns_discovery_fails_only_if_both_srv_lookups_are_refused() {
    let place = Place::new();
    let port = place.peer_url.rsplit_once(':').unwrap().1.parse().unwrap();
    let server = name_server_with(Rcode::REFUSED, "_etcd-server._tcp", vec![port]);
    let variables = [("QUORATE_NAMESERVER", server.as_str())];
    member(place, &variables, &["--discovery-srv=quorate.example"]).becomes_ready();

    let mut refused = member(Place::new(), &variables, &["--discovery-srv=other.example"]);
    let error = refused.remaining_log().pop().unwrap();
    assert_eq!(
        error.matches("responded with REFUSED").count(),
        2,
        "{error}"
    );
}

/// A member's TLS flags, such as `--peer-cert-file`. `side` is the prefix of each flag's name.
fn files(side: &str, certificate: &CertificateFiles, ca: &str) -> Vec<String> {
    let flag = |name: &str, file: &str| format!("--{side}{name}={file}");
    vec![
        flag("cert-file", certificate.cert.to_str().unwrap()),
        flag("key-file", certificate.key.to_str().unwrap()),
        flag("trusted-ca-file", ca),
    ]
}

fn words(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

#[test]
fn token_discovery_works_with_tls_and_auth() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let ca = authority.file();
    let ca = ca.to_str().unwrap();
    let own = authority.issue("meeting-place", "", &["127.0.0.1"]);
    let place = Place::new();
    let url = format!("https://{}", place.endpoint);
    let urls = [
        "--listen-client-urls",
        &url,
        "--advertise-client-urls",
        &url,
        "--client-cert-auth",
        "--bcrypt-cost=4",
    ];
    let files = files("", &own, ca);
    let registry = member(place, &[], &[&urls[..], &words(&files)].concat());
    registry.becomes_ready();
    let shown = authority.issue("founder", "nobody", &[]);
    let (cert, key) = (shown.cert.to_str().unwrap(), shown.key.to_str().unwrap());
    let run = |line: &str| {
        let trust = ["--cacert", ca, "--cert", cert, "--key", key];
        let line: Vec<_> = line.split(' ').collect();
        registry.text(&[&line[..], &trust].concat());
    };
    run("put /_etcd/registry/t0ken/_config/size 3");
    run("user add root:root");
    run("user grant-role root root");
    run("role add founders");
    run("role grant-permission founders readwrite /_etcd/registry/ --prefix=true");
    run("user add founder:s3cret");
    run("user grant-role founder founders");
    run("auth enable");

    let endpoints = format!("--discovery-endpoints={}", registry.place.endpoint);
    let flag = |name: &str, value: &str| format!("--discovery-{name}={value}");
    let flags = [
        flag("token", "t0ken"),
        endpoints,
        flag("cacert", ca),
        flag("cert", cert),
        flag("key", key),
        flag("user", "founder"),
    ];
    let refused = member(
        Place::new(),
        &[("ETCD_DISCOVERY_PASSWORD", "wrong")],
        &words(&flags),
    );
    let said = refused.said.iter().collect::<Vec<_>>().join("\n");
    assert!(said.contains("rejected this member"), "{said}");
    assert!(said.contains("invalid user ID or password"), "{said}");
    let places = [Place::new(), Place::new(), Place::new()];
    let password = [("ETCD_DISCOVERY_PASSWORD", "s3cret")];
    let members = discover_cluster(places, &password, &words(&flags));
    members[0].run(&["put", "k", "v"]);
    assert_eq!(members[1].text(&["get", "k"]), "k\nv\n");
}

#[test]
fn dns_discovery_works_with_tls_peers() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let own = authority.issue("peer", "", &["localhost", "127.0.0.1"]);
    let places = [(); 3].map(|()| {
        let mut place = Place::new();
        place.peer_url = place.peer_url.replace("http:", "https:");
        place
    });
    let port = |place: &Place| place.peer_url.rsplit_once(':').unwrap().1.parse().unwrap();
    let server = name_server("_etcd-server-ssl._tcp", places.iter().map(port).collect());
    let mut flags = files("peer-", &own, authority.file().to_str().unwrap());
    flags.push("--peer-client-cert-auth".to_owned());
    flags.push("--discovery-srv=quorate.example".to_owned());
    let variables = [("QUORATE_NAMESERVER", server.as_str())];
    let [first, second, _third] = discover_cluster(places, &variables, &words(&flags));
    first.run(&["put", "k", "v"]);
    assert_eq!(second.text(&["get", "k"]), "k\nv\n");
}
