//! The binary under a service manager such as systemd, which starts, monitors, stops, kills and restarts it.

use crate::harness::process::{BINARY, Place, Server, TIMEOUT, command, serve};
use crate::harness::{Cluster, eventually};
use quorate::proto::etcdserverpb::kv_client::KvClient;
use quorate::proto::etcdserverpb::request_op::Request;
use quorate::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_directory::start::{Needed, StartMode};
use quorate_directory::{InitialCluster, NewCluster};
use quorate_node::{self as node, Availability, Node, Progress};
use quorate_store::state_machine::{Caller, Command as LogCommand};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};

/// Sends a plain HTTP request. Returns the raw response, or `None` if the member is unreachable.
fn ask(endpoint: &str, question: &str, body: &str) -> Option<String> {
    let mut stream = TcpStream::connect(endpoint).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let length = body.len();
    let request = format!(
        "{question} HTTP/1.1\r\nhost: m\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    (!answer.is_empty()).then_some(answer)
}

/// A stand-in for systemd, with a socket that receives its services' notifications.
struct Manager {
    socket: UnixDatagram,
    dir: tempfile::TempDir,
}

impl Manager {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let socket = UnixDatagram::bind(dir.path().join("notify")).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { socket, dir }
    }

    fn service(&self, watchdog: Duration) -> Command {
        let mut program = serve();
        program.env("NOTIFY_SOCKET", self.dir.path().join("notify"));
        program.env("WATCHDOG_USEC", watchdog.as_micros().to_string());
        program
    }

    /// Receives notifications until a line starts with `beginning`, and returns all their lines.
    fn wait_for(&self, beginning: &str) -> Vec<String> {
        let mut received = Vec::new();
        let mut message = [0; 4096];
        loop {
            let bytes = self.socket.recv(&mut message).expect(beginning);
            let text = std::str::from_utf8(&message[..bytes]).unwrap();
            received.extend(text.lines().map(str::to_owned));
            if received.iter().any(|line| line.starts_with(beginning)) {
                return received;
            }
        }
    }
}

#[test]
fn member_notifies_systemd_of_readiness_liveness_and_shutdown() {
    let manager = Manager::new();
    let watchdog = Duration::from_millis(900);
    let mut server = Server::spawn(manager.service(watchdog), Place::new(), &[]);
    let start = manager.wait_for("READY=1");
    assert!(start[0].starts_with("STATUS="), "{start:?}");
    let extended = "EXTEND_TIMEOUT_USEC=";
    assert!(start.iter().any(|line| line.starts_with(extended)));
    let serves = "STATUS=serving as leader; the only member".to_owned();
    assert!(start.contains(&serves), "{start:?}");
    assert_eq!(server.text(&["put", "k", "v"]), "OK\n");
    for _ in 0..5 {
        let begun = Instant::now();
        let received = manager.wait_for("WATCHDOG=1");
        assert!(!received.contains(&"READY=1".to_owned()), "{received:?}");
        // The limit is generous, so that a stalled machine doesn't fail the test.
        assert!(begun.elapsed() < TIMEOUT / 2);
    }
    server.signal(Signal::TERM);
    manager.wait_for("STOPPING=1");
    assert!(server.child.wait().unwrap().success());
    manager.wait_for("STATUS=stopped");
}

#[test]
fn repair_of_a_running_member_does_not_look_like_a_stop_to_systemd() {
    let manager = Manager::new();
    let server = Server::spawn(
        manager.service(Duration::from_millis(900)),
        Place::new(),
        &[],
    );
    manager.wait_for("READY=1");
    server.gets_all_features();
    server.run(&["put", "k", "v"]);
    server.delete_log();
    for _ in 0..2 {
        server.wait_for_log("ready to serve client requests");
    }
    // Read more notifications than fit in the socket's queue, so that all those from the time of the repair are
    // checked.
    for _ in 0..15 {
        let received = manager.wait_for("WATCHDOG=1");
        assert!(!received.contains(&"STOPPING=1".to_owned()), "{received:?}");
    }
    assert_eq!(server.text(&["get", "k"]), "k\nv\n");
}

#[tokio::test]
async fn liveness_check_fails_while_the_disk_hangs() {
    let cluster = Cluster::new(1);
    let (config, env) = (cluster.config(0), cluster.env(0));
    let (running, started) = oneshot::channel();
    let (stop, stopping) = watch::channel(false);
    let (candidate, stands) = oneshot::channel();
    let founded = NewCluster::of(&InitialCluster::of(&config)).unwrap();
    let life = node::run(
        config.clone(),
        env.clone(),
        node::Startup {
            upgraded_ms: None,
            keeps_revisions: false,
            mode: StartMode::Found(founded, Needed::Most),
            bucket_env: env.clone(),
            likely_peers: Vec::new(),
            pods: None,
            progress: Progress::default(),
            stop: stopping.clone(),
            halt: stopping,
        },
        node::Wiring {
            port: node::PeerPort::open(Vec::new()).0,
            candidate,
            running,
        },
    );
    let life = tokio::spawn(life);
    stands.await.unwrap().confirm().await;
    let running = started.await.unwrap();
    let node = Node::start(&running, tokio::sync::mpsc::channel(1).0, &config, &env).unwrap();
    let upkeep = node::Upkeep::new(node.clone(), &running, &config, &env).unwrap();
    let upkeep = tokio::spawn(upkeep.run());
    drop(running);
    node.availability.becomes(Availability::has_started).await;
    let limit = Duration::from_millis(100);
    let becomes = async |well: bool| {
        eventually("the pulse to change", async || {
            (node.replica.is_alive(limit).await == well).then_some(())
        })
        .await;
    };
    becomes(true).await;
    cluster.gates[0].hang();
    let grant = LogCommand::LeaseGrant { id: 1, ttl: 60 };
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let granted = node.writes.propose(&Caller::Nobody, grant, deadline);
    let (granted, ()) = tokio::join!(granted, async {
        becomes(false).await;
        cluster.gates[0].release();
    });
    granted.unwrap();
    becomes(true).await;
    upkeep.abort();
    drop(node);
    stop.send_replace(true);
    life.await.unwrap().unwrap();
}

/// A command that runs the member with these soft and hard limits on open files.
fn limited(soft: u32, hard: u32) -> Command {
    let mut shell = command(Path::new("/bin/sh"));
    let script = format!("ulimit -Sn {soft}; ulimit -Hn {hard}; exec \"$0\" \"$@\"");
    shell.args(["-c", &script, BINARY, "serve"]);
    shell
}

#[test]
fn member_raises_its_open_file_limit_and_exits_if_it_is_still_too_low() {
    let mut server = Server::start(limited(256, 1500), &[]);
    let page = ask(&server.place.endpoint, "GET /metrics", "").unwrap();
    let limit = page
        .lines()
        .find(|line| line.starts_with("process_max_fds"));
    assert_eq!(limit, Some("process_max_fds 1500"));
    server.signal(Signal::TERM);
    assert!(server.child.wait().unwrap().success());
    // Add too many table files for the limit. Empty ones will do: the member counts the files before it opens RocksDB,
    // which deletes the tables that it doesn't know.
    let state = server.place.data_dir.join("member/state-000001");
    for number in 0..200 {
        std::fs::write(state.join(format!("9{number:05}.sst")), "").unwrap();
    }
    server.spawn_again(limited(256, 256), &[]);
    let end = server.wait_for_log("hard limit on open files");
    assert!(end.contains("can only open 256"), "{end}");
    assert_eq!(server.child.wait().unwrap().code(), Some(1));
    server.spawn_again(limited(256, 1500), &[]);
    server.becomes_ready();
}

/// Puts 100 keys at a time.
async fn put_many(endpoint: &str, txns: i64) {
    let mut kv = KvClient::connect(format!("http://{endpoint}"))
        .await
        .unwrap();
    for txn in 0..txns {
        let put = |number| RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: format!("key-{txn}-{number}").into(),
                value: vec![b'v'; 100].into(),
                ..PutRequest::default()
            })),
        };
        let request = TxnRequest {
            success: (0..100).map(put).collect(),
            ..TxnRequest::default()
        };
        kv.txn(request).await.unwrap();
    }
}

#[tokio::test]
async fn member_never_reports_older_state_after_a_kill() {
    const TXNS: i64 = 400;
    let mut server = Server::started(&[]);
    for _ in 0..20 {
        server.run(&["lease", "grant", "600"]);
    }
    put_many(&server.place.endpoint, TXNS).await;
    let revision = format!("\"revision\":\"{}\"", TXNS + 1);
    for _ in 0..3 {
        server.signal(Signal::KILL);
        server.child.wait().unwrap();
        server.spawn_again(serve(), &[]);
        let endpoint = server.place.endpoint.clone();
        let mut answers = 0;
        let until = Instant::now() + TIMEOUT;
        while answers < 20 {
            assert!(Instant::now() < until, "the member doesn't respond");
            let questions = ["POST /v3/lease/leases", "POST /v3/maintenance/status"];
            let [leases, status] = questions.map(|question| ask(&endpoint, question, "{}"));
            let (Some(leases), Some(status)) = (leases, status) else {
                continue;
            };
            if leases.contains("does not serve yet") || status.contains("does not serve yet") {
                continue;
            }
            assert_eq!(leases.matches("\"ID\"").count(), 20, "{leases}");
            assert!(leases.contains(&revision), "{leases}");
            assert!(status.contains(&revision), "{status}");
            answers += 1;
        }
    }
}

#[tokio::test]
async fn graceful_stop_completes_the_requests_in_flight() {
    for _ in 0..3 {
        let mut server = Server::started(&[]);
        let done = Arc::new(AtomicUsize::new(0));
        let workers: Vec<_> = (0..8)
            .map(|worker| {
                let (endpoint, done) = (server.place.endpoint.clone(), done.clone());
                tokio::spawn(async move {
                    let client = KvClient::connect(format!("http://{endpoint}")).await;
                    let mut client = client.unwrap();
                    loop {
                        let request = PutRequest {
                            key: format!("key-{worker}").into(),
                            value: "v".into(),
                            ..PutRequest::default()
                        };
                        match client.put(request).await {
                            Ok(_) => done.fetch_add(1, Ordering::SeqCst),
                            Err(status) => return status,
                        };
                    }
                })
            })
            .collect();
        while done.load(Ordering::SeqCst) < 100 {
            tokio::task::yield_now().await;
        }
        server.signal(Signal::TERM);
        for worker in workers {
            let status = worker.await.unwrap();
            let mut cause = std::error::Error::source(&status);
            let mut causes = Vec::new();
            while let Some(error) = cause {
                causes.push(error.to_string());
                cause = error.source();
            }
            // The first failure must show that the call was never executed: the connection was refused, or the member's
            // GOAWAY arrived just before the call was sent.
            let refused = causes.iter().any(|cause| cause.contains("refused"));
            let unsent = format!("{status:?}").contains(r#"GoAway(b"", NO_ERROR, Remote)"#);
            assert!(refused || unsent, "{status:?}: {causes:?}");
        }
        let ended = tokio::task::spawn_blocking(move || server.child.wait().unwrap());
        assert!(ended.await.unwrap().success());
    }
}

#[test]
fn watch_resumes_after_the_only_member_restarts() {
    let mut server = Server::started(&[]);
    let mut watcher = server.client();
    let watcher = watcher.args(["watch", "k"]).stdout(Stdio::piped());
    let mut watcher = watcher.spawn().unwrap();
    let lines = BufReader::new(watcher.stdout.take().unwrap()).lines();
    let (sender, said) = mpsc::channel();
    std::thread::spawn(move || {
        for line in lines.map_while(Result::ok) {
            sender.send(line).ok();
        }
    });
    let wait_for = |value: &str| {
        let until = Instant::now() + TIMEOUT;
        while said.recv_timeout(TIMEOUT).expect("the watch stopped") != value {
            assert!(Instant::now() < until, "{value} was not delivered");
        }
    };
    // Repeat the put, because the watch may not be established yet.
    let until = Instant::now() + TIMEOUT;
    while said.try_recv().is_err() {
        assert!(Instant::now() < until, "the watch never started");
        server.run(&["put", "k", "0"]);
    }
    for (number, signal) in [Signal::TERM, Signal::KILL, Signal::TERM, Signal::KILL]
        .into_iter()
        .enumerate()
    {
        server.signal(signal);
        server.child.wait().unwrap();
        server.spawn_again(serve(), &[]);
        server.becomes_ready();
        let value = format!("after {number}");
        server.run(&["put", "k", &value]);
        wait_for(&value);
    }
    watcher.kill().unwrap();
    watcher.wait().unwrap();
}

#[test]
fn survivor_logs_the_lost_quorum_and_how_to_recover() {
    let places: Vec<Place> = (0..3).map(|_| Place::new()).collect();
    let listed = places.iter().enumerate();
    let listed: Vec<String> = listed
        .map(|(number, place)| format!("n{number}={}", place.peer_url))
        .collect();
    let cluster = listed.join(",");
    let members = places.into_iter().enumerate().map(|(number, place)| {
        let name = format!("n{number}");
        let mut program = serve();
        program.args(["--name", &name, "--initial-cluster", &cluster]);
        program.args(["--election-timeout", "100", "--heartbeat-interval", "20"]);
        Server::spawn(program, place, &[])
    });
    let mut members: Vec<Server> = members.collect();
    for member in &members {
        member.becomes_ready();
    }
    members[0].run(&["put", "k", "v"]);
    members.truncate(1);
    let said = members[0].wait_for_log("quorum is lost");
    for words in [
        "2 of 3 voting members are not responding (n1 at http://",
        "--force-new-cluster",
    ] {
        assert!(said.contains(words), "{said}");
    }
    // The backup that the message recommends works without a quorum.
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup.db");
    let (_, advice) = said.split_once("`quorate snapshot save").unwrap();
    let (advice, _) = advice.split_once('`').unwrap();
    let advice = advice.replace("FILE", backup.to_str().unwrap());
    let words = ["snapshot", "save"].into_iter();
    let mut save = command(Path::new(BINARY));
    let saved = save.args(words.chain(advice.split_whitespace())).output();
    assert!(backup.exists(), "{saved:?}");
}

#[test]
fn the_lost_quorum_message_names_a_member_that_joined_later() {
    let timers = ["--election-timeout=100", "--heartbeat-interval=20"];
    let first = Server::started(&["--name=first", timers[0], timers[1]]);
    let place = Place::new();
    let (first_url, url) = (&first.place.peer_url, place.peer_url.clone());
    first.run(&["member", "add", "later", "--peer-urls", &url]);
    let cluster = format!("--initial-cluster=first={first_url},later={url}");
    let flags = ["--name=later", "--initial-cluster-state=existing", &cluster];
    let later = Server::spawn(serve(), place, &flags);
    later.becomes_ready();
    first.wait_for_log("is now a voter");
    drop(later);
    let said = first.wait_for_log("quorum is lost");
    assert!(said.contains(&format!("(later at {url})")), "{said}");
}

#[test]
fn membership_changes_are_logged_with_names_and_hex_ids() {
    let server = Server::started(&["--name=first"]);
    let logged = |parts: &[&str]| {
        let line = server.wait_for_log("membership changed");
        assert!(parts.iter().all(|part| line.contains(part)), "{line}");
    };
    let listed = server.text(&["member", "list"]);
    let (id, url) = (listed.split(',').next().unwrap(), &server.place.peer_url);
    server.run(&["member", "update", id, "--peer-urls", url]);
    logged(&["update", id, "first", url]);

    let place = Place::new();
    let added = server.text(&[
        "member",
        "add",
        "later",
        "--learner",
        "--peer-urls",
        &place.peer_url,
    ]);
    let id = added.split_whitespace().nth(1).unwrap();
    logged(&["add-learner", id, &place.peer_url]);
    server.run(&["member", "remove", id]);
    logged(&["remove", id]);
}
