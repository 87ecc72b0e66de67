//! `adopt`: how the new cluster takes over the old cluster's leases and users.

use crate::harness::authority::Authority;
use crate::harness::process::{BINARY, Place, Server, TIMEOUT, command, serve};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The shortest TTL that a member grants.
const TTL: Duration = Duration::from_secs(2);

fn adopt(old: &Server, new: &Server, flags: &[&str]) -> Command {
    let mut command = new.client();
    command.args(["adopt", "--from", &old.place.endpoint]);
    command.args(flags);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Puts the key `lock` with a lease. The lease is renewed until the returned process handle is dropped.
fn renewed_key(server: &Server) -> Background {
    let granted = server.text(&["lease", "grant", &TTL.as_secs().to_string()]);
    let lease = granted.split_whitespace().nth(1).unwrap();
    let mut renewal = server.client();
    renewal.args(["lease", "keep-alive", lease]);
    let renewal = Background(renewal.stdout(Stdio::null()).spawn().unwrap());
    server.text(&["put", "lock", "held", "--lease", lease]);
    renewal
}

/// A process that is killed when dropped.
struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Checks that the key `lock` exists for longer than its lease would last without renewals.
fn assert_key_stays(server: &Server) {
    let begun = Instant::now();
    while begun.elapsed() < TTL * 3 {
        assert_eq!(server.text(&["get", "lock"]), "lock\nheld\n");
    }
}

/// Waits until `adopt` is replicating the old cluster's changes.
fn wait_until_following(follower: &mut Child) {
    let said = BufReader::new(follower.stderr.take().unwrap());
    let mut said = said.lines().map_while(Result::ok);
    assert!(said.any(|line| line.ends_with(" behind")));
}

fn stop(mut follower: Child) {
    let id = rustix::process::Pid::from_child(&follower);
    rustix::process::kill_process(id, Signal::TERM).unwrap();
    assert!(follower.wait().unwrap().success());
}

fn assert_succeeds(child: Child) {
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn lease_stays_alive_while_the_old_cluster_is_unresponsive() {
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    let _renewal = renewed_key(&old);
    let mut follower = adopt(&old, &new, &[]).spawn().unwrap();
    wait_until_following(&mut follower);
    old.signal(Signal::STOP);
    assert_key_stays(&new);
    old.signal(Signal::CONT);
    stop(follower);
}

#[test]
fn lease_granted_while_adopt_waits_for_another_adopt_is_renewed() {
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    let mut first = Background(adopt(&old, &new, &[]).spawn().unwrap());
    wait_until_following(&mut first.0);
    // The first `adopt` holds its lock through a lease. The test takes over that lease, so it controls when the second
    // `adopt` gets the lock.
    let leases = new.text(&["lease", "list"]);
    let turn = leases.lines().last().unwrap();
    let mut holder = new.client();
    holder.args(["lease", "keep-alive", turn]);
    let holder = Background(holder.stdout(Stdio::null()).spawn().unwrap());
    drop(first);
    let mut second = Background(adopt(&old, &new, &[]).spawn().unwrap());
    let mut said = BufReader::new(second.0.stderr.take().unwrap()).lines();
    assert!(said.any(|line| line.unwrap().contains("another `adopt`")));
    // Pause the old cluster, to simulate a slow snapshot or hash.
    old.signal(Signal::STOP);
    let renewal = renewed_key(&new);
    drop(holder);
    new.text(&["lease", "revoke", turn]);
    wait_until(|| new.text(&["lease", "list"]).contains(turn));
    drop(renewal);
    assert_key_stays(&new);
}

#[test]
#[ignore = "slow"]
fn leases_stay_alive_while_clients_switch_to_the_new_cluster() {
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    let _renewal = renewed_key(&old);
    let flags = ["--cut-over", "--keep-leases", "10m"];
    let mut moving = adopt(&old, &new, &flags).spawn().unwrap();
    let mut said = BufReader::new(moving.stdout.take().unwrap());
    let mut line = String::new();
    said.read_line(&mut line).unwrap();
    assert!(line.starts_with("the new cluster has everything"), "{line}");
    assert_key_stays(&new);
    // Once the old cluster has stopped, no client can still be using it, so `adopt` exits.
    old.signal(Signal::TERM);
    let mut rest = String::new();
    said.read_to_string(&mut rest).unwrap();
    assert_succeeds(moving);
    while !new.text(&["get", "lock"]).is_empty() {}
}

/// Runs a client command as `root`, and returns its output.
fn root(server: &Server, words: &[&str]) -> String {
    server.text(&[&["--user", "root:secret"], words].concat())
}

#[test]
fn cutover_copies_the_current_users_and_roles() {
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    old.text(&["put", "app/name", "quorate"]);
    for words in [
        &["user", "add", "root:secret"][..],
        &["user", "grant-role", "root", "root"],
        &["role", "add", "reader"],
        &[
            "role",
            "grant-permission",
            "reader",
            "read",
            "app/",
            "--prefix",
        ],
        &["user", "add", "ann:first"],
        &["user", "grant-role", "ann", "reader"],
        &["user", "add", "bob:first"],
        &["auth", "enable"],
    ] {
        old.text(words);
    }
    // `--password` applies only to the new cluster, because `--from-user` includes its own password.
    let logins = [
        "--from-user=root:secret",
        "--user=root",
        "--password=secret",
    ];
    let mut follower = adopt(&old, &new, &logins).spawn().unwrap();
    wait_until_following(&mut follower);
    for words in [
        &["user", "delete", "bob"][..],
        &["user", "add", "web", "--no-password"],
        &["role", "delete", "reader"],
        &["role", "add", "writer"],
        &[
            "role",
            "grant-permission",
            "writer",
            "readwrite",
            "app/",
            "--prefix",
        ],
        &["user", "grant-role", "ann", "writer"],
        &["user", "grant-role", "web", "writer"],
    ] {
        root(&old, words);
    }
    let mut passwd = old.client();
    passwd.args(["--user", "root:secret", "user", "passwd", "ann"]);
    let passwd = passwd.arg("--interactive=false").stdin(Stdio::piped());
    let mut passwd = passwd.spawn().unwrap();
    let mut typed = passwd.stdin.take().unwrap();
    typed.write_all(b"second\n").unwrap();
    drop(typed);
    assert_succeeds(passwd);
    let flags = ["--cut-over", "--user", "root:secret"];
    assert_succeeds(adopt(&old, &new, &flags).spawn().unwrap());
    // The first `adopt` has exited, to let the second one perform the cutover.
    assert_eq!(follower.wait().unwrap().code(), Some(5));
    for words in [
        &["user", "list"][..],
        &["user", "get", "ann", "--detail"],
        &["user", "get", "web", "--detail"],
        &["role", "list"],
    ] {
        assert_eq!(root(&new, words), root(&old, words), "{words:?}");
    }
    new.text(&["--user", "ann:second", "put", "app/name", "Quorate"]);
    for (words, why) in [
        (
            &["--user", "ann:first", "get", "a"][..],
            "authentication failed",
        ),
        (&["get", "app/name"], "user name is empty"),
    ] {
        let output = new.client().args(words).output().unwrap();
        let refusal = String::from_utf8(output.stderr).unwrap();
        assert!(refusal.contains(why), "{refusal}");
    }
}

/// Once a key has been created and deleted, nothing is left for a transaction to compare against. So two concurrent
/// `adopt` processes could apply its creation twice.
#[test]
fn running_adopt_yields_to_the_cutover_while_locks_are_created_and_deleted() {
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    old.text(&["put", "app", "1"]);
    let (is_over, endpoint) = (AtomicBool::new(false), &old.place.endpoint);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let write = |words: &[&str]| {
                let mut client = command(Path::new(BINARY));
                client.args(["--endpoints", endpoint]).args(words);
                client.output().unwrap().status.success()
            };
            for key in ["lock/1", "lock/2", "lock/3"].iter().cycle() {
                // Writes fail once the cutover has made the old cluster read-only.
                let is_open = write(&["put", key, "held"]) && write(&["del", key]);
                if !is_open || is_over.load(Ordering::Relaxed) {
                    return;
                }
            }
        });
        let mut follower = adopt(&old, &new, &[]).spawn().unwrap();
        wait_until_following(&mut follower);
        let moved = adopt(&old, &new, &["--cut-over"]).output().unwrap();
        is_over.store(true, Ordering::Relaxed);
        assert!(moved.status.success(), "{moved:?}");
        assert_eq!(follower.wait().unwrap().code(), Some(5));
    });
}

#[test]
fn adopt_rejects_an_unrelated_cluster_without_changing_it() {
    let (old, other) = (Server::started(&[]), Server::started(&[]));
    for server in [&old, &other] {
        server.text(&["user", "add", "root:secret"]);
        server.text(&["put", "app", &server.place.endpoint]);
    }
    for value in ["2", "3", "4"] {
        old.text(&["put", "app", value]);
    }
    old.text(&["compaction", "4"]);
    other.text(&["put", "b", "1"]);
    other.text(&["put", "b", "2"]);
    for (from, to, why) in [
        (&old, &other, "is not a copy"),
        (&other, &old, "they do not share the same history"),
        (&old, &old, "points to the new cluster itself"),
    ] {
        let output = adopt(from, to, &["--cut-over"]).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(said.contains(why), "{said}");
    }
    for server in [&old, &other] {
        assert_eq!(server.text(&["user", "list"]), "root\n");
        server.text(&["put", "still", "open"]);
    }
    assert_eq!(
        other.text(&["get", "b", "--rev", "3", "--print-value-only"]),
        "1\n"
    );
}

fn wait_until(condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < TIMEOUT);
    }
}

#[test]
fn lease_that_expired_while_adopt_was_stopped_is_reported() {
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    let _renewal = renewed_key(&old);
    let leases = old.text(&["lease", "list"]);
    let expected = format!("lease {} expired", leases.lines().last().unwrap());
    assert_succeeds(adopt(&old, &new, &["--cut-over"]).spawn().unwrap());
    old.text(&["alarm", "disarm"]);
    wait_until(|| new.text(&["get", "lock"]).is_empty());
    let refusal = |from: &Server| new.fails(&["adopt", "--from", &from.place.endpoint]).0;
    // Cover three cases in turn: the new cluster's revision is higher, the keys differ, and the put with the lease has
    // been compacted.
    for words in [&["get", "a"][..], &["put", "a", "1"], &["compaction", "3"]] {
        old.text(words);
        let said = refusal(&old);
        assert!(said.contains(&expected), "{said}");
    }
    let said = refusal(&Server::started(&[]));
    assert!(said.contains("do not share the same history"), "{said}");
}

#[test]
fn cutover_can_authenticate_with_a_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let member = authority.issue("member", "", &["127.0.0.1"]);
    let [admin, root] = ["admin", "root"].map(|name| authority.issue(name, name, &["client"]));
    let [old, new] = [Place::new(), Place::new()].map(|place| {
        let mut program = serve();
        program.env("ETCD_CERT_FILE", &member.cert);
        program.env("ETCD_KEY_FILE", &member.key);
        program.env("ETCD_TRUSTED_CA_FILE", authority.file());
        let url = format!("https://{}", place.endpoint);
        let flags = ["--client-cert-auth", "--listen-client-urls", &url];
        let server = Server::spawn(program, place, &flags);
        server.becomes_ready();
        server
    });
    let as_admin = |mut client: Command| {
        client.env("ETCDCTL_CACERT", authority.file());
        client.env("ETCDCTL_CERT", &admin.cert);
        client.env("ETCDCTL_KEY", &admin.key);
        client
    };
    let run = |server: &Server, words: &str| {
        let output = as_admin(server.client())
            .args(words.split(' '))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    };
    let first_lines = |mut command: Command| {
        let mut follower = Background(command.spawn().unwrap());
        let said = BufReader::new(follower.0.stderr.take().unwrap());
        let said = said.lines().map_while(Result::ok);
        let said: String = said.take_while(|line| !line.ends_with(" behind")).collect();
        (follower, said)
    };
    run(&old, "put a 1");
    for name in ["root", "admin"] {
        run(&old, &format!("user add {name} --no-password"));
        run(&old, &format!("user grant-role {name} root"));
    }
    run(&old, "auth enable");
    let (_follower, said) = first_lines(as_admin(adopt(&old, &new, &[])));
    assert!(!said.contains("warning"), "{said}");
    run(&old, "user add web --no-password");
    assert_succeeds(
        as_admin(adopt(&old, &new, &["--cut-over"]))
            .spawn()
            .unwrap(),
    );
    assert_eq!(run(&new, "user list"), b"admin\nroot\nweb\n");

    // If the user has the permissions to replicate but not to cut over, `adopt` warns when it starts.
    run(&old, "alarm disarm");
    run(&old, "user delete admin");
    let mut command = as_admin(adopt(&old, &new, &[]));
    command.arg("--from-cert").arg(&root.cert);
    command.arg("--from-key").arg(&root.key);
    let (_follower, said) = first_lines(command);
    assert!(said.contains("warning: --cut-over needs"), "{said}");
}

/// The sum of a member's metrics whose line contains all of `words`.
fn metric(server: &Server, words: &[&str]) -> u64 {
    let mut stream = TcpStream::connect(&server.place.endpoint).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    lines
        .filter(|line| words.iter().all(|word| line.contains(word)))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}

#[test]
fn adopt_writes_through_the_leader_until_that_member_fails() {
    let places = ["a", "b", "c"].map(|name| (name, Place::new()));
    let initial_cluster = places
        .each_ref()
        .map(|(name, place)| format!("{name}={}", place.peer_url));
    let initial_cluster = format!("--initial-cluster={}", initial_cluster.join(","));
    let mut new = places.map(|(name, place)| {
        // Use a long election timeout, so that a busy machine doesn't cause an election.
        let flags = ["--name", name, &initial_cluster, "--election-timeout=3000"];
        Server::spawn(serve(), place, &flags)
    });
    new.iter().for_each(Server::becomes_ready);
    new.sort_by_cached_key(|server| metric(server, &["etcd_server_is_leader"]));
    let all = new
        .each_ref()
        .map(|server| &*server.place.endpoint)
        .join(",");
    let old = Server::started(&[]);
    old.text(&["put", "first", "1"]);
    let mut follower = adopt(&old, &new[0], &["--to", &all]).spawn().unwrap();
    wait_until_following(&mut follower);
    let _follower = Background(follower);
    let copy = |keys: [&str; 3]| {
        for key in keys {
            old.text(&["put", key, "1"]);
        }
        wait_until(|| !new[0].text(&["get", keys[2], "--consistency=s"]).is_empty());
    };
    copy(["a", "b", "c"]);
    let has_txns = |server| metric(server, &["grpc_server_started_total", "\"Txn\""]) > 0;
    assert_eq!(new.each_ref().map(has_txns), [false, false, true]);
    new[2].signal(Signal::KILL);
    copy(["d", "e", "f"]);
}
