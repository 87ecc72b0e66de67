//! `adopt`: how the new cluster takes over the old cluster's leases and users, and how two runs keep apart.

use super::other_cluster::started_etcd;
use crate::harness::authority::Authority;
use crate::harness::process::{BINARY, Place, Server, TIMEOUT, command, serve, signal};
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
    signal(&follower, Signal::TERM);
    assert!(follower.wait().unwrap().success());
}

/// The leases with which `adopt` processes hold their lock.
fn locks(server: &Server) -> Vec<String> {
    let leases = server.text(&["lease", "list"]);
    let is_lock = |id: &&str| id.starts_with("51756f7261") && *id != "51756f7261746502";
    leases.lines().filter(is_lock).map(str::to_owned).collect()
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
    wait_until(|| !locks(&new).is_empty());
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

/// `adopt` relies on a transaction's compares to avoid repeating a change. But a key that was created and deleted
/// leaves nothing to compare, so two concurrent processes could both apply its creation.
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

fn wait_until(mut condition: impl FnMut() -> bool) {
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

fn enable_auth(server: &Server) {
    server.text(&["user", "add", "root:secret"]);
    server.text(&["auth", "enable"]);
}

const LARGE_REQUESTS: &str = "--max-request-bytes=4000000";

/// Returns an old cluster with the key `password`, and that key's lease. A new cluster with the default request limit
/// gets that key, and then rejects the next batch.
fn too_large_to_copy() -> (Server, String) {
    let old = Server::started(&[LARGE_REQUESTS]);
    let granted = old.text(&["lease", "grant", "3600"]);
    let lease = granted.split_whitespace().nth(1).unwrap().to_owned();
    old.text(&["put", "password", "hunter2", "--lease", &lease]);
    let mut put = old.client();
    put.args(["put", "large"]).stdin(Stdio::piped());
    let mut put = put.stdout(Stdio::null()).spawn().unwrap();
    let value = vec![b'x'; 1_700_000];
    put.stdin.take().unwrap().write_all(&value).unwrap();
    assert_succeeds(put);
    (old, lease)
}

/// Tries each way to read, and checks that it fails for the reason `why`.
fn assert_serves_no_data(server: &Server, lease: &str, why: &str) {
    let backup = server.place.data_dir.with_extension("db");
    for words in [
        &["get", "password"][..],
        &["get", "", "--prefix", "--consistency=s"],
        &["get", "", "--prefix", "--stream"],
        &["ls"],
        &["history", "password"],
        &["watch", "password", "--rev=1"],
        &["lease", "timetolive", lease, "--keys"],
        &["endpoint", "hashkv"],
        &["snapshot", "save", backup.to_str().unwrap()],
        &["snapshot", "save", "-", "--consistency=s"],
    ] {
        let mut client = server.client();
        client.args(words).stdout(Stdio::null());
        let mut client = Background(client.stderr(Stdio::piped()).spawn().unwrap());
        wait_until(|| client.0.try_wait().unwrap().is_some());
        let said = std::io::read_to_string(client.0.stderr.take().unwrap()).unwrap();
        assert!(said.contains(why), "{words:?}: {said}");
    }
    let txn = server.txn("\nget password\n\n\n");
    assert!(String::from_utf8(txn.stderr).unwrap().contains(why));
    for (path, body) in [
        ("/v3/kv/range", r#"{"key":"cGFzc3dvcmQ="}"#),
        ("/v3/maintenance/snapshot", "{}"),
    ] {
        let response = server.post(path, body);
        assert!(response.contains(why), "{path}: {response}");
    }
}

#[test]
fn partly_filled_cluster_serves_no_data_even_after_a_restart() {
    let ((old, lease), mut new) = (too_large_to_copy(), Server::started(&[]));
    let failed = adopt(&old, &new, &[]).output().unwrap();
    let said = String::from_utf8(failed.stderr).unwrap();
    assert!(said.contains("--max-request-bytes"), "{said}");
    assert_serves_no_data(&new, &lease, "until `adopt` has filled it");
    new.restart_with(serve(), &[LARGE_REQUESTS]);
    new.becomes_ready();
    assert_serves_no_data(&new, &lease, "until `adopt` has filled it");
    assert_succeeds(adopt(&old, &new, &["--cut-over"]).spawn().unwrap());
    assert_eq!(new.text(&["get", "password"]), "password\nhunter2\n");
    // The lease came after its key, and still owns it.
    new.text(&["lease", "revoke", &lease]);
    assert_eq!(new.text(&["get", "password"]), "");
}

#[test]
fn keys_get_their_leases_although_the_old_cluster_dies_during_the_first_copy() {
    let ((mut old, lease), new) = (too_large_to_copy(), Server::started(&[LARGE_REQUESTS]));
    let _follower = Background(adopt(&old, &new, &[]).spawn().unwrap());
    // Rows arrive only after everything was read from the old cluster.
    wait_until(|| {
        !new.post("/v3/maintenance/status", "{}")
            .contains(r#""revision":"1""#)
    });
    old.kill();
    wait_until(|| new.text(&["lease", "list"]).contains(&lease));
    new.text(&["lease", "revoke", &lease]);
    assert_eq!(new.text(&["get", "password"]), "");
}

#[test]
fn cluster_has_every_lease_as_soon_as_it_serves_the_copy() {
    const LEASES: usize = 300;
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    for id in 1..=LEASES {
        old.post("/v3/lease/grant", &format!(r#"{{"ID":{id},"TTL":3600}}"#));
    }
    let last = format!("{LEASES:x}");
    old.text(&["put", "lock", "held", "--lease", &last]);
    let follower = Background(adopt(&old, &new, &[]).spawn().unwrap());
    let begun = Instant::now();
    while !(new.post("/v3/kv/range", r#"{"key":"bG9jaw=="}"#)).contains("kvs") {
        assert!(begun.elapsed() < TIMEOUT);
    }
    drop(follower);
    let leases = new.text(&["lease", "list"]);
    let copied = leases.lines().filter(|it| it.starts_with("00000000"));
    assert_eq!(copied.count(), LEASES);
    new.text(&["lease", "revoke", &last]);
    assert_eq!(new.text(&["get", "lock"]), "");
}

#[test]
fn import_takes_the_sample_lease_only_from_its_level() {
    use quorate_base::types::Position;
    use quorate_store::mvcc::feature_level::{IMPORTED_LEASES, PREVIOUS};
    use quorate_store::state_machine::command::{AlarmChange, FILLED, Fill};
    use quorate_store::state_machine::{self as state, BatchBuilder, Entry, EntryBody};
    let (key, value) = include_bytes!("../../data/level-16/imported-lease.row").split_at(8);
    let row = (key.to_vec().into(), value.to_vec().into());
    assert_eq!(Fill::lease_row(0x1234, 60), row);
    for (level, ttl) in [(PREVIOUS, None), (IMPORTED_LEASES, Some(60))] {
        let (dir, options) = (tempfile::tempdir().unwrap(), state::StateOptions::default());
        let mut machine = state::StateMachine::open(dir.path(), &options).unwrap();
        let (alarm, on) = (FILLED, true);
        let step = state::Command::Fill(Fill {
            compacted: -1,
            rows: vec![row.clone()],
            last: None,
        });
        let commands = [
            state::Command::RaiseLevel { level },
            state::Command::Alarm(AlarmChange { alarm, on }),
            step.clone(),
            step,
        ];
        for (index, command) in (1..).zip(&commands) {
            let mut batch = BatchBuilder::new();
            batch.push(command);
            let entry = Entry {
                position: Position { term: 1, index },
                body: EntryBody::Commands(batch.finish()),
            };
            let reply = machine.apply(&[entry]).unwrap().concat().remove(0);
            assert_eq!(reply.result.is_ok(), index <= 2 || ttl.is_some());
        }
        let lease = machine.store().view().unwrap().lease(0x1234).unwrap();
        assert_eq!(lease.map(|it| it.ttl), ttl);
    }
}

#[test]
fn resumed_adopt_never_clears_the_alarm_of_a_partly_filled_cluster() {
    let ((old, _), new) = (too_large_to_copy(), Server::started(&[]));
    let other = Server::started(&[]);
    assert!(!adopt(&old, &new, &[]).output().unwrap().status.success());
    let leases = new.text(&["lease", "list"]);
    // Users that appear meanwhile have to be copied under the alarm too.
    old.text(&["user", "add", "bob:first"]);
    let mut resumed = adopt(&old, &new, &[]).spawn().unwrap();
    wait_until(|| {
        let read = new.post("/v3/kv/range", r#"{"key":"cGFzc3dvcmQ="}"#);
        assert!(read.contains("until `adopt` has filled it"), "{read}");
        std::thread::sleep(Duration::from_millis(5));
        resumed.try_wait().unwrap().is_some()
    });
    let said = String::from_utf8(resumed.wait_with_output().unwrap().stderr).unwrap();
    assert!(said.contains("--max-request-bytes"), "{said}");
    assert_eq!(new.text(&["user", "list"]), "bob\n");
    // No lease can come or go while the alarm is active, so this also shows a gap that the reads have missed.
    assert_eq!(new.text(&["lease", "list"]), leases);
    let (refusal, _) = new.fails(&["adopt", "--from", &other.place.endpoint]);
    assert!(refusal.contains("another cluster's data"), "{refusal}");
}

#[test]
fn resumed_adopt_adds_nothing_from_another_cluster_that_is_further_ahead() {
    let ((old, _), mut new) = (too_large_to_copy(), Server::started(&[]));
    assert!(!adopt(&old, &new, &[]).output().unwrap().status.success());
    let other = Server::started(&[]);
    for key in ["a", "b", "c"] {
        other.text(&["put", key, "staging"]);
    }
    other.text(&["user", "add", "eve:secret"]);
    let refusal = String::from_utf8(adopt(&other, &new, &[]).output().unwrap().stderr).unwrap();
    assert!(refusal.contains("another cluster's data"), "{refusal}");
    assert!(new.text(&["alarm", "list"]).contains("CORRUPT"));
    assert_eq!(new.text(&["user", "list"]), "");
    new.restart_with(serve(), &[LARGE_REQUESTS]);
    new.becomes_ready();
    assert_succeeds(adopt(&old, &new, &["--cut-over"]).spawn().unwrap());
}

/// Until the compacted revision has arrived, all copies have the same revision, whatever keys they hold.
#[test]
#[ignore = "slow"]
fn resumed_adopt_compares_the_keys_from_before_a_compaction() {
    let compact = |server: &Server| {
        server.text(&["put", "last", "v"]);
        server.text(&["compaction", "4", "--physical"]);
    };
    let ((old, _), other) = (too_large_to_copy(), Server::started(&[]));
    other.text(&["put", "a", "staging"]);
    other.text(&["put", "b", "staging"]);
    compact(&old);
    compact(&other);
    for (source, is_right) in [(&other, false), (&old, true)] {
        let mut new = Server::started(&[]);
        assert!(!adopt(&old, &new, &[]).output().unwrap().status.success());
        new.restart_with(serve(), &[LARGE_REQUESTS]);
        new.becomes_ready();
        let resumed = adopt(source, &new, &["--cut-over"]).output().unwrap();
        assert_eq!(resumed.status.success(), is_right, "{resumed:?}");
        assert_eq!(new.text(&["alarm", "list"]).is_empty(), is_right);
    }
}

fn set_quota(server: &Server, prefix: &str, size: &str) {
    let output = server
        .client()
        .args(["quota", "set", prefix, size])
        .output();
    assert!(output.unwrap().status.success());
}

#[test]
fn cutover_copies_the_quotas() {
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    old.text(&["put", "shop/price", "10"]);
    set_quota(&old, "shop/", "1kB");
    set_quota(&old, "search/", "1MB");
    set_quota(&new, "search/", "5MB");
    set_quota(&new, "shop/old/", "5MB");
    assert_succeeds(adopt(&old, &new, &["--cut-over"]).spawn().unwrap());
    assert_eq!(new.text(&["quota", "list"]), old.text(&["quota", "list"]));
    let (refusal, _) = new.fails(&["put", "shop/large", &"v".repeat(2000)]);
    assert!(refusal.contains("prefix quota exceeded"), "{refusal}");
}

#[test]
#[ignore = "needs etcd"]
fn cutover_to_etcd_names_the_quotas_that_it_leaves_behind() {
    let old = Server::started(&[]);
    let new = started_etcd();
    set_quota(&old, "shop/", "1kB");
    let output = adopt(&old, &new, &["--cut-over"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(
        said.contains("except the quotas") && said.contains("shop/ 1000 bytes"),
        "{said}"
    );
}

#[test]
fn users_protect_a_partly_filled_cluster_even_without_its_alarm() {
    let ((old, lease), mut new) = (too_large_to_copy(), Server::started(&[]));
    old.text(&["user", "add", "bob:first"]);
    enable_auth(&old);
    let failed = adopt(&old, &new, &["--user=root:secret"]).output().unwrap();
    assert!(!failed.status.success(), "{failed:?}");
    new.fails(&["alarm", "disarm"]);
    root(&new, &["alarm", "disarm"]);
    assert_serves_no_data(&new, &lease, "user name is empty");
    root(&old, &["user", "delete", "bob"]);
    new.restart_with(serve(), &[LARGE_REQUESTS]);
    new.becomes_ready();
    let flags = ["--cut-over", "--user=root:secret"];
    assert_succeeds(adopt(&old, &new, &flags).spawn().unwrap());
    assert_eq!(root(&new, &["get", "password"]), "password\nhunter2\n");
    assert_eq!(root(&new, &["user", "list"]), "root\n");
}

#[test]
fn users_arrive_before_the_changes_of_a_cluster_that_needs_no_fill() {
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    enable_auth(&old);
    let mut follower = Background(adopt(&old, &new, &["--user=root:secret"]).spawn().unwrap());
    wait_until_following(&mut follower.0);
    root(&old, &["put", "password", "hunter2"]);
    let (refusal, _) = new.fails(&["get", "password"]);
    assert!(refusal.contains("user name is empty"), "{refusal}");
    wait_until(|| root(&new, &["get", "password"]).contains("hunter2"));
}

#[test]
fn adopt_that_stalled_until_its_lock_expired_exits_and_leaves_its_successor_alone() {
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    let mut stalled = Background(adopt(&old, &new, &[]).spawn().unwrap());
    wait_until_following(&mut stalled.0);
    signal(&stalled.0, Signal::STOP);
    new.text(&["lease", "revoke", &locks(&new)[0]]);
    let mut successor = Background(adopt(&old, &new, &[]).spawn().unwrap());
    wait_until_following(&mut successor.0);
    let held = locks(&new);
    signal(&stalled.0, Signal::CONT);
    wait_until(|| stalled.0.try_wait().unwrap().is_some());
    assert_eq!(stalled.0.wait().unwrap().code(), Some(5));
    assert_eq!(locks(&new), held);
    old.text(&["put", "later", "1"]);
    wait_until(|| !new.text(&["get", "later"]).is_empty());
}

#[test]
fn adopt_that_has_kept_the_leases_leaves_its_successors_lock_alone() {
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    let flags = ["--cut-over", "--keep-leases=2s"];
    let mut first = Background(adopt(&old, &new, &flags).spawn().unwrap());
    let mut said = BufReader::new(first.0.stdout.take().unwrap()).lines();
    assert!(said.any(|line| line.unwrap().contains("has everything")));
    signal(&first.0, Signal::STOP);
    let mut successor = Background(adopt(&old, &new, &[]).spawn().unwrap());
    wait_until_following(&mut successor.0);
    signal(&first.0, Signal::CONT);
    assert!(first.0.wait().unwrap().success());
    assert_eq!(locks(&new).len(), 1);
}

#[test]
fn failed_second_cutover_leaves_the_old_cluster_fenced() {
    let (old, new) = (Server::started(&[]), Server::started(&[]));
    old.text(&["put", "app", "1"]);
    assert_succeeds(adopt(&old, &new, &["--cut-over"]).spawn().unwrap());
    // Make a second cutover fail after it has raised its alarm. That happens if the roles change after it has copied
    // them, so keep adding roles while it runs.
    let mut roles = 0;
    let mut said = String::new();
    wait_until(|| {
        let mut again = adopt(&old, &new, &["--cut-over"]).spawn().unwrap();
        while again.try_wait().unwrap().is_none() {
            roles += 1;
            old.text(&["role", "add", &format!("role-{roles}")]);
        }
        said = String::from_utf8(again.wait_with_output().unwrap().stderr).unwrap();
        said.contains("users or roles have changed")
    });
    let (refusal, _) = old.fails(&["put", "app", "lost"]);
    assert!(refusal.contains("corrupt cluster"), "{refusal}");
    assert!(said.contains("still rejects writes"), "{said}");
}
