//! A cluster that teams share: `top`, the quotas of prefixes, and an undo from a snapshot file.

use crate::harness::auth::{of, put};
use crate::harness::process::{BINARY, Place, Server, command, etcd, failure, serve};
use crate::harness::{Cluster, eventually};
use quorate::client::Reason;
use quorate::proto::etcdserverpb::watch_request::RequestUnion;
use quorate::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest,
};
use quorate::proto::quorate::teams_client::TeamsClient;
use quorate::proto::quorate::{QuotaListRequest, QuotaRemoveRequest, QuotaSetRequest, TopRequest};
use quorate::proto::v3lockpb::LockRequest;
use serde_json::Value;
use std::path::Path;
use tonic::Code;

const COMPACTS: &str = "--auto-compaction-retention=1h";

fn json(server: &Server, words: &[&str]) -> Value {
    serde_json::from_str(&server.text(&[words, &["-w", "json"]].concat())).unwrap()
}

/// The limit, the live bytes and the old bytes of the first quota.
fn usage(server: &Server) -> [u64; 3] {
    let listed = json(server, &["quota", "list"]);
    ["limit_bytes", "live_bytes", "old_bytes"].map(|it| listed["quotas"][0][it].as_u64().unwrap())
}

fn compact(server: &Server) {
    let revision = json(server, &["get", "k"])["header"]["revision"].to_string();
    server.text(&["compaction", &revision]);
}

#[test]
fn full_prefix_rejects_only_its_own_puts_and_raises_no_alarm() {
    let server = Server::started(&[COMPACTS, "--metrics=extensive"]);
    let value = "v".repeat(957);
    for _ in 0..4 {
        server.text(&["put", "a/1", &value]);
    }
    server.text(&["quota", "set", "a/", "4500"]);
    assert_eq!(usage(&server), [4500, 1000, 3000]);
    let (error, _) = server.fails(&["put", "a/2", &value]);
    let expected = "\"a/\" has a limit of 4.5 kB, and uses 1.0 kB for live keys and 3.0 kB for old";
    assert!(
        error.contains(expected) && error.contains("quota set"),
        "{error}"
    );
    let both = server.txn(&format!("\nput b/1 v\nput a/2 {value}\n\n\n"));
    assert!(!both.status.success() && server.text(&["get", "b/1"]).is_empty());
    let other_branch = server.txn(&format!(
        "ver(\"b/1\") = \"9\"\n\nput a/2 {value}\n\nput b/1 v\n\n"
    ));
    assert!(other_branch.status.success(), "{other_branch:?}");
    assert_eq!(server.text(&["alarm", "list"]), "");

    let bundle = server.place.data_dir.with_file_name("bundle.json");
    let doctor = server
        .client()
        .args(["doctor", "--bundle"])
        .arg(&bundle)
        .output()
        .unwrap();
    let report = String::from_utf8(doctor.stdout).unwrap();
    assert!(
        report.contains("[prefix-quota-low] A prefix has used 88%"),
        "{report}"
    );
    assert!(report.contains("a/ uses 1.0 kB for live keys"), "{report}");
    let bundle = std::fs::read_to_string(bundle).unwrap();
    assert!(!bundle.contains("a/ uses") && !bundle.contains("quorate_team_"));
    let metrics = server.page("/metrics");
    assert!(metrics.contains("\nquorate_prefix_quotas_nearly_full 1\n"));
    assert!(metrics.contains("quorate_team_quota_old_bytes{prefix=\"a/\"} 3000\n"));

    for (prefix, expected) in [
        ("a", "overlaps \"a/\""),
        ("a/b", "overlaps"),
        ("", "1 to 1024"),
    ] {
        let (error, _) = server.fails(&["quota", "set", prefix, "1MB"]);
        assert!(error.contains(expected), "{error}");
    }
    compact(&server);
    server.text(&["put", "a/2", &value]);
    server.text(&["quota", "remove", "a/"]);
    assert_eq!(server.text(&["quota", "list"]), "");
    assert!(
        server
            .fails(&["quota", "remove", "a/"])
            .0
            .contains("has no quota")
    );
}

#[test]
fn metrics_and_errors_show_names_as_they_are_unless_they_are_unprintable() {
    let server = Server::started(&[COMPACTS, "--metrics=extensive", "--bcrypt-cost=4"]);
    server.text(&["quota", "set", "équipe/", "100"]);
    let (error, _) = server.fails(&["put", "équipe/a", &"v".repeat(200)]);
    assert!(error.contains("\"équipe/\" has a limit"), "{error}");
    let user = "zoé\u{1b}\r\u{202e}";
    let login = format!("{user}:secret");
    server.text(&["user", "add", "root:secret"]);
    server.text(&["user", "add", &login]);
    server.text(&["user", "grant-role", "root", "root"]);
    server.text(&["user", "grant-role", user, "root"]);
    server.text(&["auth", "enable"]);
    server.text(&["--user", &login, "put", "k", "v"]);
    let metrics = server.page("/metrics");
    for label in [r#"{prefix="équipe/"}"#, r#"{user="zoé\\x1b\\x0d\\u202e"}"#] {
        assert!(metrics.contains(label), "no {label} in {metrics}");
    }
}

#[test]
fn quota_set_says_if_nothing_compacts_or_the_cluster_is_oversold() {
    let server = Server::started(&["--quota-backend-bytes=10MB"]);
    let output = server
        .client()
        .args(["quota", "set", "a/", "20MB"])
        .output()
        .unwrap();
    let warnings = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && warnings.contains("--auto-compaction-retention"));
    assert!(warnings.contains("add up to 20 MB"), "{warnings}");
    assert!(!server.page("/metrics").contains("a/"));
}

/// A member with a quota on `a/`, and its backup.
fn backed_up(format: &str) -> (Server, std::path::PathBuf) {
    let server = Server::started(&[COMPACTS]);
    server.text(&["put", "a/1", "first"]);
    server.text(&["quota", "set", "a/", "150"]);
    server.text(&["put", "a/1", "second"]);
    compact(&server);
    server.text(&["put", "a/1", "third"]);
    let file = server.place.data_dir.with_file_name("backup.db");
    let mut save = server.client();
    save.args(["snapshot", "save", "--format", format])
        .arg(&file);
    assert!(save.output().unwrap().status.success());
    (server, file)
}

fn restore(program: &Path, file: &Path, flags: &[&str]) -> Place {
    let place = Place::new();
    let mut restore = command(program);
    restore.args(["snapshot", "restore"]).arg(file).args(flags);
    restore.arg("--data-dir").arg(&place.data_dir);
    restore.arg(format!("--initial-cluster=default={}", place.peer_url));
    restore.arg(format!("--initial-advertise-peer-urls={}", place.peer_url));
    let output = restore.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    place
}

#[test]
fn quotas_survive_a_restore_in_either_format() {
    for format in ["quorate", "etcd"] {
        let (server, file) = backed_up(format);
        assert_eq!(usage(&server), [150, 48, 49]);
        let bump = ["--bump-revision=1000", "--mark-compacted"];
        for (flags, old) in [(&["--keep-revisions"][..], 49), (&bump[..], 0)] {
            let restored = Server::spawn(serve(), restore(Path::new(BINARY), &file, flags), &[]);
            restored.becomes_ready();
            assert_eq!(usage(&restored), [150, 48, old], "{format}");
            let (error, _) = restored.fails(&["put", "a/2", &"v".repeat(100)]);
            assert!(error.contains("prefix quota exceeded"), "{error}");
        }
    }
}

#[test]
#[ignore = "needs etcd"]
fn etcd_accepts_a_backup_with_quotas() {
    let (_server, file) = backed_up("etcd");
    let place = restore(&etcd().with_file_name("etcdutl"), &file, &[]);
    let restored = Server::spawn(command(&etcd()), place, &[]);
    assert_eq!(restored.text(&["get", "a/1"]), "a/1\nthird\n");
}

#[tokio::test]
async fn only_root_changes_quotas_and_every_member_enforces_them() {
    let cluster = Cluster::started(3);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let mut teams = TeamsClient::new(cluster.plain_channel(1));
    let set = |prefix: &'static str| QuotaSetRequest {
        prefix: prefix.into(),
        limit_bytes: 100,
    };
    for prefix in ["u/", "secret/"] {
        teams.quota_set(of(&root, set(prefix))).await.unwrap();
    }
    let remove = QuotaRemoveRequest {
        prefix: "u/".into(),
    };
    for refusal in [
        teams.quota_set(of(&user, set("u/"))).await.err(),
        teams.quota_remove(of(&user, remove)).await.err(),
        teams.top(of(&user, TopRequest {})).await.err(),
    ] {
        assert_eq!(refusal.unwrap().code(), Code::PermissionDenied);
    }
    let listed = teams.quota_list(of(&user, QuotaListRequest {})).await;
    let listed = listed.unwrap().into_inner().quotas;
    assert_eq!(Vec::from_iter(listed.iter().map(|it| &it.prefix)), ["u/"]);
    let mut accepted = 0;
    for member in [0, 1, 2, 0, 1, 2] {
        match cluster.kv(member).put(of(&user, put("u/1", "v"))).await {
            Ok(_) => accepted += 1,
            Err(status) => {
                assert_eq!(status.code(), Code::ResourceExhausted);
                assert_eq!(Reason::parse(status.message()), Reason::OverQuota);
            }
        }
    }
    assert_eq!(accepted, 2);
    let lock = LockRequest {
        name: "u/lock".into(),
        lease: 0,
    };
    let refusal = cluster.lock(0).lock(of(&user, lock)).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
    cluster.converged().await;
}

#[tokio::test]
async fn top_sums_a_user_over_all_members_and_names_a_missing_one() {
    let mut cluster = Cluster::started(3);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let grant = LeaseGrantRequest { ttl: 600, id: 7 };
    cluster
        .lease(0)
        .lease_grant(of(&user, grant))
        .await
        .unwrap();
    let renewals = tokio_stream::iter([LeaseKeepAliveRequest { id: 7 }]);
    let renewed = cluster.lease(1).lease_keep_alive(of(&user, renewals)).await;
    renewed.unwrap().into_inner().message().await.unwrap();
    let mut streams = Vec::new();
    for member in 0..3 {
        let create = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
                key: "u/1".into(),
                ..WatchCreateRequest::default()
            })),
        };
        let opened = cluster
            .watch(member)
            .watch(of(&user, tokio_stream::iter([create])))
            .await;
        let mut stream = opened.unwrap().into_inner();
        assert!(stream.message().await.unwrap().unwrap().created);
        streams.push(stream);
    }
    let large = put("u/1", &"v".repeat(100_000));
    cluster.kv(2).put(of(&user, large)).await.unwrap();
    for stream in &mut streams {
        stream.message().await.unwrap();
    }
    let mut teams = TeamsClient::new(cluster.plain_channel(0));
    let top = teams
        .top(of(&root, TopRequest {}))
        .await
        .unwrap()
        .into_inner();
    let first = &top.clients[0];
    assert_eq!((&*first.user, first.watchers, first.leases), ("user", 3, 1));
    assert!(
        first.written_bytes >= 10_000.0 && first.returned_bytes >= 30_000.0,
        "{top:?}"
    );
    assert!(
        top.missing.is_empty() && top.unclaimed_leases == 0,
        "{top:?}"
    );

    drop(streams);
    cluster.stop(2);
    eventually("the end of the watchers", async || {
        let top = teams.top(of(&root, TopRequest {})).await.ok()?.into_inner();
        (top.missing.len() == 1 && top.clients.iter().all(|it| it.watchers == 0)).then_some(())
    })
    .await;
}

#[test]
fn top_prints_once_into_a_pipe_and_opens_a_folder_that_holds_nearly_everything() {
    let server = Server::started(&[]);
    let value = "v".repeat(1000);
    for key in ["/registry/pods/1", "/registry/pods/2", "/registry/nodes/1"] {
        server.text(&["put", key, &value]);
    }
    server.text(&["put", "other", "v"]);
    let clients = server.text(&["top"]);
    assert!(
        clients.contains("CALLS/S") && clients.contains("\n127."),
        "{clients}"
    );
    let sizes = json(&server, &["top", "--prefixes"]);
    let rows = sizes["prefixes"].as_array().unwrap().iter();
    let rows = Vec::from_iter(rows.map(|it| {
        (
            it["prefix_text"].as_str().unwrap(),
            it["keys"].as_u64().unwrap(),
        )
    }));
    let expected = [
        ("/", 3),
        ("/registry/", 3),
        ("/registry/pods/", 2),
        ("/registry/nodes/", 1),
        ("other", 1),
    ];
    assert_eq!(rows, expected);
}

#[test]
fn snapshot_file_undoes_one_prefix_behind_a_compaction_but_moves_no_lock() {
    for format in ["quorate", "etcd"] {
        let (server, file) = backed_up(format);
        let (file, temporary) = (file.to_str().unwrap(), tempfile::tempdir().unwrap());
        server.text(&["quota", "remove", "a/"]);
        server.text(&["del", "a/1"]);
        server.text(&["put", "a/new", "v"]);
        server.text(&["put", "a/lock", "v", "--ttl", "600s"]);
        server.text(&["put", "b/1", "later"]);
        compact(&server);
        let run = |words: &[&str]| {
            let mut client = server.client();
            client.env("TMPDIR", temporary.path()).args(words);
            let output = client.args(["--prefix", "a/"]).output().unwrap();
            assert_eq!(std::fs::read_dir(&temporary).unwrap().count(), 0);
            output
        };
        let refused = String::from_utf8(run(&["revert", "--to", "4"]).stderr).unwrap();
        assert!(
            refused.contains("--archive URL or --snapshot FILE"),
            "{refused}"
        );
        let diff = run(&["diff", "--snapshot", file]);
        assert_eq!(
            String::from_utf8(diff.stdout).unwrap(),
            "- a/1\n+ a/lock\n+ a/new\n"
        );
        let (error, _) = failure(&run(&["revert", "--snapshot", file, "--to", "2"]));
        assert!(error.contains("has revisions 3 to 4"), "{error}");
        assert_eq!(run(&["revert", "--snapshot", file]).status.code(), Some(5));
        let reverted = run(&["revert", "--snapshot", file, "--to", "3", "--yes"]);
        assert_eq!(reverted.status.code(), Some(6), "{reverted:?}");
        let all = server.text(&["get", "--prefix", ""]);
        assert_eq!(all, "a/1\nsecond\na/lock\nv\nb/1\nlater\n");
    }
}

#[test]
fn revert_takes_the_snapshot_of_another_cluster_only_if_told_to() {
    let (_origin, file) = backed_up("quorate");
    let revert = [
        "revert",
        "--prefix",
        "a/",
        "--yes",
        "--snapshot",
        file.to_str().unwrap(),
    ];
    let server = Server::started(&[]);
    server.text(&["put", "a/own", "v"]);
    let (error, _) = server.fails(&revert);
    assert!(error.contains("is only at revision 2"), "{error}");
    for _ in 0..3 {
        server.text(&["put", "a/own", "w"]);
    }
    let (error, _) = server.fails(&revert);
    assert!(error.contains("disagrees about a/1"), "{error}");
    server.text(&[&revert[..], &["--other-cluster"]].concat());
    assert_eq!(server.text(&["get", "--prefix", ""]), "a/1\nthird\n");
}
