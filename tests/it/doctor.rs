//! `quorate doctor` on members with real faults. `scripts/test doctor` adds slow and half-broken links, disks and
//! processes.

use crate::harness::auth::{of, put};
use crate::harness::authority::{Authority, replace};
use crate::harness::process::{BINARY, Place, Server, command, serve};
use crate::harness::{Cluster, eventually, eventually_within};
use futures_util::future::join_all;
use quorate::proto::etcdserverpb::{
    AuthenticateRequest, RangeRequest, auth_client::AuthClient, kv_client::KvClient,
};
use quorate::proto::quorate::DiagnoseRequest;
use serde_json::{Value, json};
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

/// Long enough for the temporary warnings on a busy test machine to clear.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A `doctor` command for `member`. `ETCD_DATA_DIR` keeps it from finding the members of other tests.
pub(super) fn doctor(member: &Server) -> Command {
    let mut doctor = command(Path::new(BINARY));
    doctor
        .arg("doctor")
        .env("ETCD_DATA_DIR", &member.place.data_dir);
    doctor
}

/// Waits until the diagnosis passes `test`, and returns it with the exit code.
pub(super) async fn wait_for(mut doctor: Command, test: impl Fn(&Value) -> bool) -> (Value, i32) {
    doctor.arg("-w=json");
    let mut last = Value::Null;
    eventually_within(TIMEOUT, "the diagnosis", async || {
        let output = doctor.output().unwrap();
        let report: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        if std::mem::replace(&mut last, report["headline"].clone()) != last {
            println!("{last}");
        }
        test(&report).then(|| (report, output.status.code().unwrap()))
    })
    .await
}

async fn first_finding(member: &Server, kind: &str) -> (Value, i32) {
    let (report, code) = wait_for(doctor(member), |it| it["findings"][0]["kind"] == kind).await;
    (report["findings"][0].clone(), code)
}

pub(super) fn finding<'a>(report: &'a Value, kind: &str) -> Option<&'a Value> {
    report["findings"]
        .as_array()?
        .iter()
        .find(|it| it["kind"] == kind)
}

fn enable_auth(member: &Server) {
    member.run(&["user", "add", "root:s3cret-password"]);
    member.run(&["user", "grant-role", "root", "root"]);
    member.run(&["auth", "enable"]);
}

/// Three places with TLS peer URLs, and their `--initial-cluster`.
fn tls_places() -> ([Place; 3], String) {
    let places = [(); 3].map(|()| {
        let mut place = Place::new();
        place.peer_url = place.peer_url.replace("http:", "https:");
        place
    });
    let cluster = [0, 1, 2]
        .map(|at| format!("n{at}={}", places[at].peer_url))
        .join(",");
    (places, cluster)
}

fn with_quick_passwords() -> Command {
    let mut program = serve();
    program.arg("--bcrypt-cost=4");
    program
}

#[tokio::test]
#[ignore = "slow"]
async fn lost_leader_shows_in_the_diagnosis_the_log_and_the_metrics_until_it_is_removed() {
    let (mut members, _) = Server::three(serve);
    let is_safe = |it: &Value| it["headline"] == "All 3 members are healthy. You can lose any one.";
    let (report, code) = wait_for(doctor(&members[0]), is_safe).await;
    assert_eq!((code, &report["findings"]), (0, &json!([])));
    let leader = (0..3)
        .find(|at| report["members"][at]["role"] == "leader")
        .unwrap();
    // A frozen process closes no connections, so nothing but its missing answer shows the fault.
    members[leader].signal(rustix::process::Signal::STOP);
    let (frozen, code) = wait_for(doctor(&members[(leader + 1) % 3]), |_| true).await;
    assert_ne!(code, 0, "{frozen}");
    members[leader].kill();
    let survivor = &members[(leader + 1) % 3];
    let about = format!(r#""kind":"member-down","members":"n{leader}""#);
    let line = survivor.wait_for_log(&format!(r#""problem found",{about}"#));
    assert!(line.contains(r#""level":"warn""#), "{line}");
    survivor.wait_for_log(&format!(r#""previous":"n{leader}""#));
    let (found, code) = first_finding(survivor, "member-down").await;
    assert_eq!(
        (code, &found["members"]),
        (2, &json!([format!("n{leader}")]))
    );
    let metric = r#"quorate_finding{kind="member-down"}"#;
    assert!(survivor.page("/metrics").contains(&format!("{metric} 2")));

    let id = report["members"][leader]["id"].as_str().unwrap();
    survivor.run(&["member", "remove", id]);
    survivor.wait_for_log(&format!(r#""problem ended",{about}"#));
    assert!(survivor.page("/metrics").contains(&format!("{metric} 0")));
}

#[tokio::test]
#[ignore = "slow"]
async fn moved_vote_and_missing_spare_show_in_the_diagnosis_and_the_metrics() {
    let program = || {
        let mut program = serve();
        program.args(["--allow-unproven-join", "--replace-after=5s"]);
        program
    };
    let (mut voters, _) = Server::three(program);
    let join = format!("--join={}", voters[0].place.peer_url);
    let replica = Server::spawn(program(), Place::new(), &["--name=r", &join]);
    let has_metrics = async |member: &Server, lines: &[&str]| {
        let has_all = |page: String| {
            lines
                .iter()
                .all(|line| page.contains(&format!("\nquorate_{line}\n")))
        };
        eventually("the metrics", async || {
            has_all(member.page("/metrics")).then_some(())
        })
        .await;
    };
    let healthy = "All 3 voters and the replica are healthy. You can lose any one at once, or 2 one after another.";
    replica.becomes_ready();
    for member in voters.iter().chain([&replica]) {
        let (report, code) = wait_for(doctor(member), |it| it["headline"] == healthy).await;
        assert_eq!(
            (code, &report["members"][3]["role"]),
            (0, &json!("replica"))
        );
        assert_eq!(report["can_lose"], json!({"at_once": 1, "in_turn": 2}));
    }
    let tolerated = [
        "tolerated_failures_at_once 1",
        "tolerated_failures_in_turn 2",
    ];
    has_metrics(&voters[0], &tolerated).await;
    has_metrics(&replica, &["voters 3", "replicas 1", "is_voter 0"]).await;

    voters[1].kill();
    let has_moved =
        |it: &Value| finding(it, "no-spare").is_some() && it["status"] == "Needs attention";
    let (report, code) = wait_for(doctor(&voters[0]), has_moved).await;
    let down = finding(&report, "member-down").unwrap();
    assert_eq!((code, &down["members"]), (2, &json!(["n1"])));
    assert!(
        down["evidence"]
            .as_str()
            .unwrap()
            .ends_with("n1's vote has moved to r."),
        "{down}"
    );
    let text = String::from_utf8(doctor(&voters[0]).output().unwrap().stdout).unwrap();
    assert!(
        text.contains("\nn1's vote moved to r at ") && text.contains(", because n1 had failed.\n"),
        "{text}"
    );
    has_metrics(&replica, &["voters 3", "replicas 1", "is_voter 1"]).await;
    let after = [
        "tolerated_failures_at_once 1",
        "tolerated_failures_in_turn 1",
        r#"finding{kind="member-down"} 1"#,
        r#"finding{kind="no-spare"} 1"#,
    ];
    has_metrics(&voters[0], &after).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn lost_quorum_is_diagnosed_although_logins_fail() {
    let (mut members, _) = Server::three(with_quick_passwords);
    enable_auth(&members[0]);
    members[1..].iter_mut().for_each(Server::kill);
    let line = members[0].wait_for_log(r#""kind":"no-quorum""#);
    assert!(line.contains(r#""level":"error""#), "{line}");
    let mut with_login = doctor(&members[0]);
    with_login.args([
        "--user=root:s3cret-password",
        "--endpoints",
        &members[0].place.endpoint,
    ]);
    let (report, code) = wait_for(with_login, |_| true).await;
    assert_eq!(report["findings"][0]["kind"], "no-quorum");
    assert_eq!(
        (code, &report["findings"][0]["members"]),
        (3, &json!(["n1", "n2"]))
    );
    assert_eq!(report["members"][0]["revision"], 1);

    let file = members[0].place.data_dir.with_file_name("bundle.json");
    let output = doctor(&members[0])
        .arg("--bundle")
        .arg(file)
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("No report from n2"),
        "{output:?}"
    );
    assert_eq!(output.status.code(), Some(6));
    members[0].kill();
    let mut remote = doctor(&members[0]);
    remote.args([
        "--command-timeout=1s",
        "--endpoints",
        &members[0].place.endpoint,
    ]);
    let (report, code) = wait_for(remote, |_| true).await;
    assert_eq!(
        (code, &report["headline"]),
        (3, &json!("No member is responding at these addresses."))
    );
}

#[tokio::test]
async fn printed_commands_repair_a_full_quota() {
    let member = Server::started(&["--quota-backend-bytes=1000000", "--name=it's \x1b[31m"]);
    let value = "x".repeat(100_000);
    while member
        .client()
        .args(["put", "k", &value])
        .output()
        .unwrap()
        .status
        .success()
    {}
    assert_eq!(first_finding(&member, "quota-exceeded").await.1, 3);
    let text = String::from_utf8(doctor(&member).output().unwrap().stdout).unwrap();
    assert!(!text.contains('\x1b'), "{text}");
    for line in text
        .lines()
        .filter_map(|it| it.strip_prefix("  $ quorate "))
    {
        let output = command(Path::new("/bin/sh"))
            .args(["-c", &format!("\"$0\" {line}"), BINARY])
            .output()
            .unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
    member.run(&["put", "k", &value]);
}

#[tokio::test]
#[ignore = "slow"]
async fn certificate_is_reported_before_and_after_it_expires_and_until_it_is_renewed() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let (now, day) = (SystemTime::now(), Duration::from_secs(86_400));
    let issue = |end: SystemTime| {
        authority.issue_as("peer", &["127.0.0.1"], |it| it.not_after = end.into())
    };
    let files = issue(now + 29 * day);
    let (places, cluster) = tls_places();
    let program = |at: usize| {
        let mut program = serve();
        program.args(["--name", &format!("n{at}"), "--initial-cluster", &cluster]);
        program
            .arg("--peer-cert-file")
            .arg(&files.cert)
            .arg("--peer-key-file")
            .arg(&files.key);
        program.arg("--peer-trusted-ca-file").arg(authority.file());
        program
    };
    let start = |(at, place)| Server::spawn(program(at), place, &[]);
    let mut members = Vec::from_iter(places.into_iter().enumerate().map(start));
    members.iter().for_each(Server::becomes_ready);
    members[0].wait_for_log("A certificate expires in 28 days.");

    issue(now - day);
    let (found, _) = first_finding(&members[0], "certificate-expired").await;
    assert!(found["evidence"].as_str().unwrap().contains("peer.crt"));
    for at in [1, 2] {
        members[at].kill();
        members[at].spawn_again(program(at), &[]);
    }
    for member in &members {
        member.wait_for_log(r#""kind":"no-quorum""#);
        let (report, code) = wait_for(doctor(member), |_| true).await;
        assert_eq!(
            (code, &report["findings"][0]["kind"]),
            (3, &json!("certificate-expired"))
        );
    }
    issue(now + 31 * day);
    wait_for(doctor(&members[0]), |it| it["health"] == "healthy").await;
}

#[tokio::test]
async fn slow_disk_under_light_traffic_and_a_different_flag_are_named() {
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        let mut config = cluster.config(number);
        config.max_txn_ops += number / 2;
        cluster.start_with(number, config);
    }
    cluster.put(1, "k", "v").await;
    cluster.gates[1].delay_syncs(Duration::from_millis(400));
    let evidence = eventually("both findings", async || {
        cluster.put(0, "k", "v").await;
        let response = cluster
            .client(0)
            .diagnose(DiagnoseRequest {})
            .await
            .unwrap();
        let report: Value = response.json.parse().unwrap();
        finding(&report, "slow-disk")?["members"]
            .as_array()?
            .iter()
            .find(|it| *it == "n1")?;
        Some(finding(&report, "settings-differ")?["evidence"].clone())
    })
    .await;
    assert_eq!(
        evidence,
        "--max-txn-ops is 129 on n2, and the default on n0 and n1."
    );
}

#[test]
fn bundle_covers_all_members_and_has_no_keys_values_or_secrets() {
    let (members, _) = Server::three(|| {
        let mut program = with_quick_passwords();
        program.args([
            "--initial-cluster-token=s3cret-token",
            "--election-timeout=2000",
        ]);
        program.env("AWS_SECRET_ACCESS_KEY", "s3cret-key");
        program
    });
    let member = &members[0];
    let variables = member.page("/debug/vars");
    assert!(
        variables.contains("--initial-cluster-token=..."),
        "{variables}"
    );
    member.run(&["put", "s3cret/key", "s3cret-value"]);
    member.run(&["user", "add", "s3cret-user:pw"]);
    enable_auth(member);
    let file = member.place.data_dir.with_file_name("bundle.json");
    let save = |user: &str| {
        let mut doctor = doctor(member);
        doctor.args([
            "--command-timeout=30s",
            "--endpoints",
            &member.place.endpoint,
            "--user",
            user,
            "--bundle",
        ]);
        String::from_utf8(doctor.arg(&file).output().unwrap().stderr).unwrap()
    };
    assert!(save("s3cret-user:pw").contains("permission denied") && !file.exists());
    assert!(save("root:s3cret-password").starts_with("Saved"));
    assert!(save("root:s3cret-password").contains("File exists"));
    let text = std::fs::read_to_string(&file).unwrap();
    assert_eq!(
        text.lines()
            .find(|it| it.contains("s3cret") || it.contains("$2")),
        None
    );
    let bundle: Value = text.parse().unwrap();
    for at in 0..3 {
        let report = &bundle["members"][at]["report"];
        assert_eq!(report["version"], quorate::config::QUORATE_VERSION);
        assert!(report["settings"].to_string().contains("bcrypt_cost: 4"));
        assert!(
            report["metrics"]
                .to_string()
                .contains("etcd_server_has_leader")
        );
    }
}

#[test]
fn log_begins_with_the_version_and_a_socket_with_a_long_path_is_found() {
    let mut place = Place::new();
    place
        .data_dir
        .set_file_name("a long name ".repeat(10) + "indeed");
    let member = Server::spawn(serve(), place, &[]);
    let first = member.said.recv_timeout(TIMEOUT).unwrap();
    assert!(
        first.contains(&format!(
            r#""version":"{}""#,
            quorate::config::QUORATE_VERSION
        )),
        "{first}"
    );
    member.becomes_ready();
    let socket = member
        .place
        .data_dir
        .canonicalize()
        .unwrap()
        .join("member/admin.sock");
    assert!(quorate::env::local_members::admin_sockets().contains(&socket));
    let text = String::from_utf8(doctor(&member).output().unwrap().stdout).unwrap();
    assert!(text.contains("As seen by default"), "{text}");
}

#[test]
#[ignore = "slow"]
fn broken_link_between_followers_is_named() {
    let script = r#"
        until report=$("$0" doctor); do :; done
        set -- $(echo "$report" | awk '$4 == "follower" { print $1 }')
        curl -sf --noproxy '*' -d "{\"fault\":\"toggle-link\",\"member\":\"$1\",\"other\":\"$2\"}" "$QUORATE_PAGE/dev/fault" || exit
        until "$0" doctor | grep -x "At risk. The link between $1 and $2 is broken."; do :; done
    "#;
    let mut dev = command(Path::new(BINARY));
    dev.env("PATH", std::env::var_os("PATH").unwrap());
    let output = dev
        .args(["dev", "--", "timeout", "120", "sh", "-c", script, BINARY])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn clients_of_a_saturated_member_are_named_only_to_root() {
    let member = Server::start(with_quick_passwords(), &[]);
    member.run(&["user", "add", "guest:password"]);
    enable_auth(&member);
    let url = format!(
        "http://{}",
        member.place.endpoint.trim_start_matches("http://")
    );
    let channel = tonic::transport::Endpoint::from_shared(url)
        .unwrap()
        .connect_lazy();
    let login = AuthenticateRequest {
        name: "root".into(),
        password: "s3cret-password".into(),
    };
    let login = AuthClient::new(channel.clone()).authenticate(login).await;
    let (token, kv) = (login.unwrap().into_inner().token, KvClient::new(channel));
    join_all((0..5000).map(async |key| {
        let request = of(&token, put(&format!("k{key}"), "v"));
        kv.clone().put(request).await.unwrap();
    }))
    .await;
    // The filter matches no key, so the member does far more work than this client.
    let scan = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        max_mod_revision: 1,
        ..RangeRequest::default()
    };
    let flood =
        join_all((0..50).map(
            async |_| {
                while kv.clone().range(of(&token, scan.clone())).await.is_ok() {}
            },
        ));
    let file = member.place.data_dir.with_file_name("bundle.json");
    let text_for = async |user: &str| {
        eventually_within(TIMEOUT, "saturation", async || {
            let mut doctor = doctor(&member);
            doctor.args(["--user", user, "--endpoints", &member.place.endpoint]);
            std::fs::remove_file(&file).ok();
            doctor
                .args(["--command-timeout=30s", "--bundle"])
                .arg(&file);
            let output = tokio::task::spawn_blocking(move || doctor.output().unwrap());
            let text = String::from_utf8(output.await.unwrap().stdout).unwrap();
            text.contains("is saturated").then_some(text)
        })
        .await
    };
    let both = async {
        let root = text_for("root:s3cret-password").await;
        (
            root,
            std::fs::read_to_string(&file).unwrap(),
            text_for("guest:password").await,
        )
    };
    let (root, bundle, guest) = tokio::select! {
        texts = both => texts,
        _ = flood => panic!("the lists failed"),
    };
    assert!(root.contains("  root at 127."), "{root}");
    assert!(!guest.contains("root at "), "{guest}");
    assert!(bundle.contains("  user-1 at 127.") && !bundle.contains("root at "));
}

#[tokio::test]
async fn lost_audit_lines_are_a_finding() {
    let member = Server::started(&["--audit-log=/dev/full"]);
    member.run(&["put", "k", "v"]);
    let is_found = |report: &Value| finding(report, "audit-lines-lost").is_some();
    assert_eq!(wait_for(doctor(&member), is_found).await.1, 2);
}

async fn diagnosis_at(member: &Server, endpoints: &[&str]) -> (Value, i32) {
    let mut doctor = doctor(member);
    doctor.args(["--endpoints", &endpoints.join(",")]);
    wait_for(doctor, |_| true).await
}

#[tokio::test]
async fn endpoints_must_all_answer_and_belong_to_one_cluster() {
    // The same advertised peer URL gives both the same cluster ID and member ID.
    let unused = Place::new();
    let flag = format!("--initial-advertise-peer-urls={}", unused.peer_url);
    let members = [(); 2].map(|()| Server::started(&[&flag]));
    let [a, b] = members.each_ref().map(|it| it.place.endpoint.as_str());
    let (split, code) = diagnosis_at(&members[0], &[a, b]).await;
    assert_eq!((code, &split["findings"][0]["kind"]), (3, &json!("split")));

    let _silent = TcpListener::bind(&unused.endpoint).unwrap();
    let (report, code) = diagnosis_at(&members[1], &[b, b, &unused.endpoint]).await;
    assert_eq!((code, &report["cluster_id"]), (2, &split["cluster_id"]));
    assert!(finding(&report, "endpoint-failing").is_some(), "{report}");
}

#[tokio::test]
async fn member_without_free_connections_answers_checks_and_names_the_holder() {
    let mut limited = command(Path::new("/bin/sh"));
    limited.args(["-c", "ulimit -n 300; exec \"$0\" \"$@\"", BINARY, "serve"]);
    let member = Server::start(limited, &["--bcrypt-cost=4"]);
    member.run(&["user", "add", "guest:password"]);
    let leak = || {
        Vec::from_iter((0..200).map(|_| {
            let mut stream = TcpStream::connect(&member.place.endpoint).unwrap();
            // Ignore errors, because the member closes some of the connections that exceed its limit.
            stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").ok();
            stream
        }))
    };
    let leaked = leak();
    let line = member.wait_for_log("too many client connections");
    assert!(line.contains("127.0.0.1="), "{line}");
    assert!(member.page("/readyz").starts_with("HTTP/1.1 200"));
    let (report, code) = diagnosis_at(&member, &[&member.place.endpoint]).await;
    let found = finding(&report, "connection-limit").unwrap().to_string();
    assert!(code == 2 && found.contains("127.0.0.1 holds"), "{report}");
    assert_eq!(finding(&report, "endpoint-failing"), None);
    drop(leaked);
    enable_auth(&member);

    let _leaked = leak();
    for (user, is_root) in [("root:s3cret-password", true), ("guest:password", false)] {
        let mut doctor = doctor(&member);
        doctor.args(["--user", user, "--endpoints", &member.place.endpoint]);
        // Wait for a report from the client port. One from the admin socket would ignore `--user`, because its callers
        // act as root.
        let (report, _) = wait_for(doctor, |it| {
            finding(it, "connection-limit").is_some()
                && !it["endpoint"].to_string().contains("admin.sock")
        })
        .await;
        assert_eq!(
            report.to_string().contains("127.0.0.1 holds"),
            is_root,
            "{report}"
        );
    }
}

#[tokio::test]
async fn certificate_files_that_would_not_survive_a_restart_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| Authority::new(dir.path(), name));
    let (places, cluster) = tls_places();
    let members = Vec::from_iter(places.into_iter().enumerate().map(|(at, place)| {
        let (name, mut program) = (format!("n{at}"), serve());
        let files = old.issue(&name, &name, &["127.0.0.1"]);
        program.arg("--peer-cert-file").arg(&files.cert);
        program.arg("--peer-key-file").arg(&files.key);
        program.arg("--peer-trusted-ca-file").arg(old.file());
        Server::spawn(
            program,
            place,
            &["--name", &name, "--initial-cluster", &cluster],
        )
    }));
    members.iter().for_each(Server::becomes_ready);
    let reports = async |kind: &str, words: &str| {
        let test = |it: &Value| finding(it, kind).is_some_and(|it| it.to_string().contains(words));
        assert_ne!(wait_for(doctor(&members[0]), test).await.1, 0);
    };
    let files = new.issue("n0", "n0", &["127.0.0.1"]);
    reports("certificate-rejected", "so n0 may not rejoin").await;

    let bundle = [old.file(), new.file()].map(|it| std::fs::read(it).unwrap());
    replace(&old.file(), bundle.concat());
    wait_for(doctor(&members[0]), |it| {
        !it["findings"].to_string().contains("certificate-")
    })
    .await;

    replace(&files.key, "");
    reports("certificate-unusable", "no private key").await;
    let tomorrow = SystemTime::now() + Duration::from_secs(86_400);
    new.issue_as("n0", &["127.0.0.1"], |it| it.not_before = tomorrow.into());
    reports("certificate-unusable", "isn't valid yet on n0").await;
}

#[tokio::test]
async fn member_that_keeps_being_killed_is_reported_but_clean_restarts_are_not() {
    let mut member = Server::started(&[]);
    for is_killed in [false, true] {
        for _ in 0..3 {
            if is_killed {
                member.kill();
                member.spawn_again(serve(), &[]);
            } else {
                member.restart_with(serve(), &[]);
            }
            member.becomes_ready();
        }
        let (report, _) = wait_for(doctor(&member), |_| true).await;
        let found = finding(&report, "member-restarting");
        let counts_kills = found.map(|it| it.to_string().contains("3 of those"));
        assert_eq!(counts_kills, is_killed.then_some(true), "{report}");
    }
}

#[tokio::test]
async fn missing_jwt_key_or_log_directory_is_reported_until_it_is_back() {
    let dir = tempfile::tempdir().unwrap();
    let [key, logs, aside] = ["jwt.key", "logs", "aside"].map(|it| dir.path().join(it));
    std::fs::write(&key, "secret").unwrap();
    std::fs::create_dir(&logs).unwrap();
    let member = Server::started(&[
        &format!(
            "--auth-token=jwt,sign-method=HS256,priv-key={}",
            key.display()
        ),
        &format!("--audit-log={}/audit.log", logs.display()),
    ]);
    let kind = "certificate-unusable";
    for path in [key, logs] {
        std::fs::rename(&path, &aside).unwrap();
        let (found, code) = first_finding(&member, kind).await;
        assert!(
            code == 2 && found.to_string().contains(path.to_str().unwrap()),
            "{found}"
        );
        std::fs::rename(&aside, &path).unwrap();
        wait_for(doctor(&member), |it| finding(it, kind).is_none()).await;
    }
}

#[tokio::test]
async fn http_proxy_at_a_peer_url_is_named_but_members_are_not() {
    let (mut members, _) = Server::three(serve);
    members[2].kill();
    let url = &members[2].place.peer_url;
    let proxy = TcpListener::bind(url.trim_start_matches("http://")).unwrap();
    std::thread::spawn(move || {
        for mut stream in proxy.incoming().flatten() {
            stream.write_all(b"HTTP/1.1 400 Bad request\r\n\r\n").ok();
            std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
        }
    });
    wait_for(doctor(&members[0]), |it| {
        it["advice"][0]["kind"] == "peer-proxy"
    })
    .await;
    let text = String::from_utf8(doctor(&members[0]).output().unwrap().stdout).unwrap();
    assert!(text.contains(&format!("answers at {url}, so")), "{text}");
}
