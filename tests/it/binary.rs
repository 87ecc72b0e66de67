//! The real binary: the names it runs under, its command lines, its output and its exit codes.

use crate::harness::process::{BINARY, Place, Server, command, failure, free_port, serve};
use quorate::proto::health::HealthCheckRequest;
use quorate::proto::health::health_check_response::ServingStatus;
use quorate::proto::health::health_client::HealthClient;
use std::ffi::{OsStr, OsString};
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

#[test]
fn client_output_matches_etcdctl() {
    let server = Server::started(&[]);
    assert_eq!(server.text(&["put", "a", "1"]), "OK\n");
    assert_eq!(server.text(&["put", "b", "2"]), "OK\n");
    assert_eq!(server.text(&["get", "a"]), "a\n1\n");
    assert_eq!(
        server.text(&["get", "a", "--prefix=t", "--prefix=f"]),
        "a\n1\n"
    );
    assert_eq!(server.text(&["get", "", "--from-key"]), "a\n1\nb\n2\n");
    let output = server.txn("value(\"a\") = \"1\"\n\nput c 3\nget c\n\n\n");
    assert_eq!(
        String::from_utf8(output.stdout).unwrap(),
        "SUCCESS\n\nOK\n\nc\n3\n"
    );
    assert_eq!(server.text(&["del", "--range", "a", "c"]), "2\n");
    assert_eq!(server.text(&["compaction", "4"]), "compacted revision 4\n");
    assert_eq!(
        server.fails(&["get", "a", "--rev=3"]),
        (
            "Error: etcdserver: mvcc: required revision has been compacted".to_owned(),
            1
        )
    );

    let status = server.text(&["status"]);
    let fields: Vec<&str> = status.trim_end().split(", ").collect();
    assert_eq!(fields[0], server.place.endpoint);
    assert_eq!(fields[2], "3.7.5");
    assert_eq!(fields[4], "true", "the only member leads: {status}");
    let members = server.text(&["member", "list"]);
    let expected = format!(
        "{}, started, default, {}, http://{}, false\n",
        fields[1], server.place.peer_url, server.place.endpoint
    );
    assert_eq!(members, expected);
    let health = server.text(&["endpoint", "health"]);
    assert!(health.contains("is healthy"), "{health}");
}

#[test]
fn hex_flag_prints_ids_in_the_form_that_other_commands_accept() {
    let server = Server::started(&[]);
    let json = |words: &[&str]| -> serde_json::Value {
        serde_json::from_slice(&server.run(&[&["-w", "json", "member"], words].concat())).unwrap()
    };
    let header = &json(&["list"])["header"];
    let [cluster, member] =
        ["cluster_id", "member_id"].map(|id| format!("{:x}", header[id].as_u64().unwrap()));
    let update = [
        "update",
        &member,
        "--hex",
        "--peer-urls",
        &server.place.peer_url,
    ];
    for answer in [json(&["list", "--hex"]), json(&update)] {
        assert_eq!(answer["header"]["cluster_id"], cluster);
        assert_eq!(answer["header"]["member_id"], member);
        assert_eq!(answer["members"][0]["ID"], member);
    }
    let fields = |words: &[&str]| server.text(&[&["-w", "fields", "--hex"], words].concat());
    let members = fields(&["member", "list"]);
    for (name, id) in [
        ("ClusterID", &cluster),
        ("MemberID", &member),
        ("ID", &member),
    ] {
        assert!(
            members.contains(&format!("\"{name}\" : {id}\n")),
            "{members}"
        );
    }
    let granted = fields(&["lease", "grant", "600"]);
    let lease = granted.lines().find_map(|it| it.strip_prefix("\"ID\" : "));
    let lease = lease.unwrap();
    server.text(&["put", "k", "v", "--lease", lease]);
    for words in [
        &["get", "k"][..],
        &["lease", "list"],
        &["lease", "timetolive", lease],
    ] {
        assert!(
            fields(words).contains(&format!(" : {lease}\n")),
            "{words:?}"
        );
    }
}

#[test]
fn the_client_accepts_an_env_file_with_quotes() {
    let server = Server::started(&[]);
    server.text(&["user", "add", "root:'secret'"]);
    server.text(&["user", "grant-role", "root", "root"]);
    server.text(&["auth", "enable"]);
    let mut client = server.client();
    client.env(
        "ETCDCTL_ENDPOINTS",
        format!("\"http://{}\"\r", server.place.endpoint),
    );
    client.envs([
        ("ETCDCTL_DIAL_TIMEOUT", "5"),
        ("ETCDCTL_COMMAND_TIMEOUT", "'30'"),
        ("ETCDCTL_CACERT", "\"\""),
        ("ETCDCTL_USER", "'root'"),
        ("ETCDCTL_PASSWORD", "'secret'"),
    ]);
    let output = client.args(["put", "a", "1"]).output().unwrap();
    assert_eq!(output.stdout, b"OK\n", "{output:?}");
}

#[test]
fn a_member_refuses_or_reports_an_env_file_with_quotes() {
    let read =
        |name: &str, value: &str| quorate::config::read([], [(name.to_owned(), value.to_owned())]);
    for quoted in ["\"/data\"", "'/data'", "\"/data\" \r", "\"\""] {
        let refusal = read("ETCD_DATA_DIR", quoted).unwrap_err().sentence;
        assert!(refusal.contains("quotes in ETCD_DATA_DIR"), "{refusal}");
    }
    read("ETCD_DATA_DIR", "./\"/data\"").unwrap();
    let warnings = read("ETCD_NAME", "\"n1\"").unwrap().warnings.concat();
    assert!(warnings.contains("quotes in ETCD_NAME"), "{warnings}");
}

#[test]
fn a_member_with_data_ignores_an_outdated_initial_cluster() {
    let mut server = Server::started(&["--name=old"]);
    server.text(&["put", "k", "v"]);
    let cluster = format!("--initial-cluster=old={}", server.place.peer_url);
    server.restart_with(serve(), &["--name=new", &cluster]);
    server.wait_for_log("--initial-cluster doesn't match");
    server.becomes_ready();
    assert_eq!(server.text(&["get", "k"]), "k\nv\n");
}

#[test]
fn member_survives_the_signals_that_etcd_ignores_even_during_startup() {
    use rustix::process::Signal;
    use std::io::Write;
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("settings");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, 0o600.into()).unwrap();
    let flag = format!("--config-file={}", pipe.display());
    let mut server = Server::spawn(serve(), Place::new(), &[&flag]);
    // Opening the pipe blocks until the member has opened it to read its settings.
    let mut settings = std::fs::File::create(&pipe).unwrap();
    for signal in [
        Signal::USR1,
        Signal::USR2,
        Signal::HUP,
        Signal::ALARM,
        Signal::POWER,
    ] {
        server.signal(signal);
    }
    settings.write_all(b"log-level: loud").unwrap();
    drop(settings);
    assert!(
        server
            .remaining_log()
            .concat()
            .contains("unrecognized level")
    );
}

#[test]
fn flushes_rank_between_requests_and_compactions() {
    let server = Server::started(&[]);
    let tasks = std::fs::read_dir(format!("/proc/{}/task", server.child.id())).unwrap();
    // A thread that only helps with the start can end after it was listed.
    let tasks =
        tasks.filter_map(|task| std::fs::read_to_string(task.unwrap().path().join("stat")).ok());
    let mut niceness: Vec<(bool, i32)> = tasks
        .filter(|stat| stat.contains("(rocksdb:"))
        .map(|stat| {
            // In proc(5), niceness is field 19, and the name in parentheses is field 2.
            let behind_name = stat.rsplit(')').next().unwrap();
            let nice = behind_name.split_whitespace().nth(16).unwrap();
            let flushes = stat.contains("(rocksdb:high");
            (flushes, nice.parse().unwrap())
        })
        .collect();
    niceness.sort_unstable();
    assert_eq!(niceness, [(false, 10), (true, 4)]);
}

#[test]
fn keys_and_values_can_be_binary() {
    let server = Server::started(&[]);
    let value = OsStr::from_bytes(b"\xff\xfe");
    let words = |words: &[&str]| words.iter().map(OsString::from).collect::<Vec<_>>();
    let put = [words(&["put", "k"]), vec![value.to_owned()]].concat();
    assert_eq!(server.run(&put), b"OK\n");
    assert_eq!(server.run(&["get", "k"]), b"k\n\xff\xfe\n");
    let get = [words(&["get", "--prefix"]), vec![value.to_owned()]].concat();
    assert_eq!(server.run(&get), b"");
}

#[tokio::test]
async fn binary_acts_as_etcd_or_etcdctl_when_linked_under_that_name() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = dir.path().join("etcd");
    std::os::unix::fs::symlink(BINARY, &etcd).unwrap();
    let output = command(&etcd).arg("--version").output().unwrap();
    assert!(output.status.success());
    assert!(
        output.stdout.starts_with(b"etcd Version: 3.7.5\n"),
        "{output:?}"
    );

    let server = Server::start(command(&etcd), &["-name", "m1"]);
    let mut health = HealthClient::connect(format!("http://{}", server.place.endpoint))
        .await
        .unwrap();
    let answer = health.check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(answer.into_inner().status(), ServingStatus::Serving);

    let mode = std::fs::metadata(&server.place.data_dir)
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o700, "only the owner can read the directory");

    let etcdctl = dir.path().join("etcdctl");
    std::os::unix::fs::symlink(BINARY, &etcdctl).unwrap();
    let output = command(&etcdctl)
        .args(["--endpoints", &server.place.endpoint, "put", "k", "v"])
        .output()
        .unwrap();
    assert_eq!(output.stdout, b"OK\n", "{output:?}");
}

#[test]
fn the_version_is_printed_without_a_member() {
    let output = command(Path::new(BINARY))
        .arg("--version")
        .output()
        .unwrap();
    assert!(output.status.success());
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        text.starts_with("etcd Version: 3.7.5\nQuorate Version: "),
        "{text}"
    );
}

#[test]
fn failed_startup_prints_one_line_without_creating_a_data_directory() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = format!("http://{}", taken.local_addr().unwrap());
    let free = || format!("http://127.0.0.1:{}", free_port());
    let (peer, client) = (free(), free());
    for (flags, words, code) in [
        (
            vec![
                "--listen-client-urls",
                &taken,
                "--advertise-client-urls",
                &taken,
            ],
            "cannot listen for clients",
            1,
        ),
        (
            vec!["--listen-peer-urls", &taken],
            "cannot listen for peers",
            1,
        ),
        (
            vec!["--no-such-flag"],
            "flag provided but not defined: -no-such-flag",
            2,
        ),
        (vec!["--max-txn-ops=many"], "invalid value \"many\"", 1),
        (
            vec!["--initial-cluster=old=http://h:1"],
            "couldn't find local name",
            1,
        ),
        (vec!["--heartbeat-interval", "0"], "must be >0", 1),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("data");
        let mut program = command(Path::new(BINARY));
        program.arg("serve").arg("--data-dir").arg(&data_dir);
        // `flags` can override these, because the last occurrence of a flag wins.
        program.args(["--listen-peer-urls", &peer, "--listen-client-urls", &client]);
        program.args(["--advertise-client-urls", &client]);
        let output = program.args(&flags).output().unwrap();
        let (sentence, exit) = failure(&output);
        assert!(sentence.starts_with("quorate: "), "{sentence}");
        assert!(sentence.contains(words), "{sentence}");
        assert_eq!(exit, code, "{sentence}");
        assert!(!data_dir.exists(), "{sentence}");
    }
}

#[test]
fn request_size_and_txn_limits_are_enforced() {
    let server = Server::started(&["--max-txn-ops=2", "--max-request-bytes=1000"]);
    let (text, code) = server.fails(&["put", "k", &"v".repeat(1000)]);
    assert_eq!(text, "Error: etcdserver: request is too large");
    assert_eq!(code, 1);
    assert_eq!(server.text(&["put", "k", &"v".repeat(900)]), "OK\n");
    let (text, code) = failure(&server.txn("\nput a 1\nput b 2\nput c 3\n\n\n"));
    assert_eq!(
        text,
        "Error: etcdserver: too many operations in txn request"
    );
    assert_eq!(code, 1);
    let two = server.txn("\nput a 1\nput b 2\n\n\n");
    assert!(two.status.success(), "{two:?}");
}

#[test]
fn client_rejects_an_unknown_endpoint_scheme() {
    let output = command(Path::new(BINARY))
        .args(["--endpoints", "ftp://127.0.0.1:1", "get", "k"])
        .output()
        .unwrap();
    let (text, code) = failure(&output);
    assert_eq!(
        text,
        "Error: invalid endpoint \"ftp://127.0.0.1:1\": unknown scheme"
    );
    assert_eq!(code, 128);
}

/// Runs `quorate data`. Returns its stdout, or its error message and exit code.
fn data(arguments: &[&str]) -> Result<String, (String, i32)> {
    let mut program = command(Path::new(BINARY));
    let output = program.arg("data").args(arguments).output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(failure(&output)),
    }
}

#[test]
fn only_an_intact_backup_of_one_member_restores_to_three_members() {
    let one = Server::started(&[]);
    one.run(&["put", "k", "v"]);
    let granted = one.text(&["lease", "grant", "3600"]);
    let lease = granted.split(' ').nth(1).unwrap();
    one.run(&["put", "leased", "v", "--lease", lease]);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup.db");
    let backup = path.to_str().unwrap();
    one.run(&["snapshot", "save", backup]);
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "only the owner can read the backup");
    let status = data(&["status", backup, "-w", "fields"]).unwrap();
    assert!(
        status.contains("\"Revision\" : 3\n\"Keys\" : 2\n"),
        "{status}"
    );
    drop(one);

    let places: Vec<Place> = (0..3).map(|_| Place::new()).collect();
    let named = (1..).zip(&places);
    let members: Vec<String> = named
        .map(|(number, place)| format!("n{number}={}", place.peer_url))
        .collect();
    let cluster = members.join(",");
    let restore = |name: &str, place: &Place| {
        let data_dir = place.data_dir.to_str().unwrap();
        let peer_url = &place.peer_url;
        let mut arguments = vec!["restore", backup, "--name", name, "--data-dir", data_dir];
        arguments.extend(["--initial-cluster", &cluster, "--keep-revisions"]);
        arguments.extend(["--initial-advertise-peer-urls", peer_url]);
        data(&arguments)
    };
    let whole = std::fs::read(&path).unwrap();
    let mut flipped = whole.clone();
    let middle = flipped.len() / 2;
    flipped[middle] ^= 1;
    for (bytes, word) in [
        (&whole[..whole.len() - 512], "truncated"),
        (&flipped, "damaged"),
    ] {
        std::fs::write(&path, bytes).unwrap();
        let (sentence, code) = restore("n1", &places[0]).unwrap_err();
        assert!(sentence.contains(word) && code == 1, "{sentence} ({code})");
        assert!(!places[0].data_dir.exists(), "{sentence}");
    }
    std::fs::write(&path, &whole).unwrap();

    let mut servers = Vec::new();
    for (number, place) in (1..).zip(places) {
        let name = format!("n{number}");
        let report = restore(&name, &place).unwrap();
        assert!(report.starts_with("restored revision 3 into "), "{report}");
        let flags = ["--name", &name, "--initial-cluster", &cluster];
        servers.push(Server::spawn(serve(), place, &flags));
    }
    for server in &servers {
        server.becomes_ready();
    }
    // Revisions continue from the backup, and every member has the history and the lease.
    servers[0].run(&["put", "k", "w"]);
    for server in &servers {
        let now = server.text(&["get", "k", "-w", "fields"]);
        assert!(now.contains("\"Revision\" : 4\n"), "{now}");
        assert!(now.contains("\"Version\" : 2\n"), "{now}");
        let before = server.text(&["get", "k", "--rev", "3", "--print-value-only"]);
        assert_eq!(before, "v\n");
        let left = server.text(&["lease", "timetolive", lease, "--keys"]);
        assert!(left.contains("granted with TTL(3600s)"), "{left}");
        assert!(left.contains("[leased]"), "{left}");
    }
    servers[1].run(&["lease", "revoke", lease]);
    assert_eq!(servers[2].text(&["get", "leased"]), "");
}

/// Starts a member without waiting for it to be ready.
fn member(flags: &[&str]) -> Server {
    Server::spawn(serve(), Place::new(), flags)
}

#[test]
fn clients_and_peers_can_use_unix_sockets() {
    let dir = tempfile::tempdir().unwrap();
    let socket = |name: &str| format!("unix://{}/{name}", dir.path().display());
    let cluster = format!("a={},b={}", socket("a-peer"), socket("b-peer"));
    let start = |name: &str| {
        let (client, peer) = (socket(name), socket(&format!("{name}-peer")));
        member(&[
            "--name",
            name,
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
            "--initial-cluster",
            &cluster,
        ])
    };
    let members = ["a", "b"].map(start);
    members.iter().for_each(Server::becomes_ready);
    let run = |endpoint: &str, arguments: &[&str]| {
        let mut client = command(Path::new(BINARY));
        client.args(["--endpoints", endpoint]).args(arguments);
        let output = client.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run(&socket("a"), &["put", "k", "v"]);
    let short = format!("unix:{}/b", dir.path().display());
    assert_eq!(run(&short, &["get", "k"]), "k\nv\n");
    let healthy = run(&socket("a"), &["endpoint", "health", "--cluster"]);
    assert_eq!(healthy.matches("is healthy").count(), 2, "{healthy}");
}

#[test]
fn log_is_written_to_every_configured_output() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.log");
    let outputs = format!("stderr,{}", path.display());
    let server = member(&["--log-outputs", &outputs, "--max-wals=9"]);
    server.becomes_ready();
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(text.contains("--max-wals has no effect"), "{text}");
    assert!(text.contains("serving client traffic"), "{text}");
}

#[test]
fn client_errors_name_the_endpoint_and_suggest_a_fix() {
    let unreachable = format!("127.0.0.1:{}", free_port());
    let client = |arguments: &[&str]| {
        let mut client = command(Path::new(BINARY));
        client.args(["--command-timeout=300ms", "--endpoints", &unreachable]);
        let output = client.args(arguments).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let said = client(&["get", "k"]);
    let lines: Vec<_> = said.lines().collect();
    assert_eq!(lines[0], "Error: context deadline exceeded");
    assert!(
        lines[1].starts_with(&format!("{unreachable}: connection refused. ")),
        "{said}"
    );
    assert!(lines[2].contains("--endpoints"), "{said}");
    let mistyped = "Error: unknown command \"gte\" for \"quorate\". Did you mean \"get\"?\n";
    assert_eq!(client(&["gte", "k"]), mistyped);
    assert!(client(&["serv"]).contains("`serve` and `data` must be spelled out"));
}

#[test]
fn endpoint_lists_tolerate_whitespace_and_shorthand() {
    let server = Server::started(&[]);
    let port = server.place.endpoint.rsplit_once(':').unwrap().1;
    for typed in [
        format!(" HTTP://{} ,\n", server.place.endpoint),
        format!(":{port}"),
        format!("{0}, {0},", server.place.endpoint),
    ] {
        let mut client = server.client();
        let output = client
            .env("ETCDCTL_ENDPOINTS", &typed)
            .args(["put", "k", "v"]);
        assert_eq!(output.output().unwrap().stdout, b"OK\n", "{typed:?}");
    }
}

/// These command lines are typical of backup jobs and runbooks.
#[test]
fn etcdctl_and_etcdutl_symlinks_run_existing_scripts() {
    let server = Server::started(&[]);
    server.text(&["put", "a", "1"]);
    server.text(&["put", "a", "2"]);
    let dir = tempfile::tempdir().unwrap();
    for name in ["etcdctl", "etcdutl"] {
        std::os::unix::fs::symlink(BINARY, dir.path().join(name)).unwrap();
    }
    let run = |script: &str| {
        let mut words = script.split(' ');
        let mut tool = command(&dir.path().join(words.next().unwrap()));
        let tool = tool.env("ETCDCTL_ENDPOINTS", &server.place.endpoint);
        let output = tool.current_dir(dir.path()).args(words).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(run("etcdctl compact 2"), "compacted revision 2\n");
    assert_eq!(
        run("etcdctl --debug snap save b.db"),
        "Snapshot saved at b.db\n"
    );
    // The backup is in etcd's format.
    run("etcdutl hashkv b.db");
    let status = run("etcdutl --write-out=table snapshot status b.db");
    assert!(status.contains("| TOTAL KEYS |"), "{status}");
    for script in [
        "etcdutl -w table snap status b.db",
        "etcdctl snapshot status b.db -w table",
        "etcdctl --write-out=table --cacert none.pem snapshot status b.db",
    ] {
        assert_eq!(run(script), status, "{script}");
    }
    run("etcdctl --data-dir first snapshot restore b.db");
    run("etcdutl --skip-hash-check --data-dir=second snapshot restore b.db");

    // Start the member with a different `--initial-cluster` than the restore used.
    let mut place = Place::new();
    place.data_dir = dir.path().join("first");
    let two = format!("default={},b=http://127.0.0.1:1", place.peer_url);
    let mut alone = Server::spawn(serve(), place, &["--initial-cluster", &two]);
    let words = alone.remaining_log().concat();
    assert!(
        words.contains("was restored for a cluster containing only default"),
        "{words}"
    );
    alone.spawn_again(serve(), &["--initial-cluster-token", "other"]);
    alone.becomes_ready();
    assert_eq!(alone.text(&["get", "a"]), "a\n2\n");
}
