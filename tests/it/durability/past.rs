//! The `history`, `diff` and `revert` commands, and the undo retention that they rely on.

use crate::harness::process::{Server, command, etcd, serve};
use crate::harness::{Cluster, eventually};
use quorate::config::Config;
use quorate::proto::etcdserverpb::{CompactionRequest, HashKvRequest, PutRequest, RangeRequest};
use quorate::proto::quorate::{ChangesRequest, PastRequest};
use std::time::Duration;

#[test]
fn deleted_prefix_can_be_inspected_and_reverted() {
    let server = Server::started(&[]);
    for number in 0..150 {
        server.text(&["put", &format!("job/{number:03}"), "old"]);
    }
    server.text(&["put", "other", "1"]);
    let then = 152;
    server.text(&["del", "--prefix", "job/"]);
    server.text(&["put", "job/007", "new"]);
    server.text(&["put", "job/new", "x"]);

    let since = ["--from", "152"];
    let differences = server.text(&[&["diff", "--prefix", "job/00"], &since[..]].concat());
    assert!(
        differences.starts_with("- job/000\n- job/001\n"),
        "{differences}"
    );
    assert!(differences.contains("~ job/007\n"), "{differences}");
    assert_eq!(server.text(&[&["diff", "other"], &since[..]].concat()), "");
    let history = server.text(&["history", "job/007"]);
    let history_entries: Vec<Vec<&str>> = history
        .lines()
        .map(|line| line.split_whitespace().collect())
        .collect();
    let expected = [
        ["154", "created", "job/007"],
        ["153", "deleted", "job/007"],
        ["9", "created", "job/007"],
    ];
    let without_times: Vec<_> = history_entries
        .iter()
        .map(|line| [line[0], line[2], line[3]])
        .collect();
    assert_eq!(without_times, expected);
    let some = server.text(&["history", "job/007", "--from", "9", "--to", "153"]);
    assert_eq!(some.lines().count(), 1, "{some}");

    let reverted = server.text(&["revert", "--prefix", "job/", "--to", "152", "--yes"]);
    assert!(
        reverted.contains("restore 149 deleted keys, overwrite 1 changed key, delete 1 new key"),
        "{reverted}"
    );
    assert!(reverted.contains("reverted 151 keys"), "{reverted}");
    let now = server.text(&["get", "--prefix", "job/"]);
    let rev = then.to_string();
    assert_eq!(
        now,
        server.text(&["get", "--prefix", "job/", "--rev", &rev])
    );
    let again = server.text(&["revert", "--prefix", "job/", "--to", "152", "--yes"]);
    assert_eq!(
        again,
        "nothing to revert: the keys already match revision 152\n"
    );
}

fn grant(server: &Server) -> String {
    let granted = server.text(&["lease", "grant", "600"]);
    granted.split_whitespace().nth(1).unwrap().to_owned()
}

/// The stdout of a revert that skips keys.
fn partly(server: &Server, words: &[&str]) -> String {
    let output = server.client().args(words).output().unwrap();
    assert_eq!(output.status.code(), Some(6), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn revert_restores_leased_keys_that_were_swept_away_but_no_released_lock() {
    let server = Server::started(&[]);
    let (first, second) = (grant(&server), grant(&server));
    let locks = [
        "a/alone",
        "a/job/lock",
        "a/job/owner",
        "a/paired",
        "a/reused",
        "a/s/early",
        "a/s/retaken",
        "a/s/taken",
    ];
    for key in locks.iter().chain(&["a/s/1"]) {
        server.text(&["put", key, "one", "--lease", &first]);
    }
    for line in [
        "put a/config good",
        "put a/paired-job 1",
        &format!("put a/s/2 one --lease {second}"),
        // The revert's target is this point, revision 13.
        "del --prefix a/job/",
        "del a/alone",
        "del a/reused",
        "put a/reused free",
        "del a/s/early",
        &format!("put a/s/taken two --lease {second}"),
        "del --prefix a/s/",
        &format!("put a/s/retaken one --lease {first}"),
        "del a/s/retaken",
        "put a/config bad",
    ] {
        server.text(&Vec::from_iter(line.split(' ')));
    }
    assert!(
        server
            .txn("\ndel a/paired\ndel a/paired-job\n\n\n")
            .status
            .success()
    );
    let revert = ["revert", "--prefix", "a/", "--to", "13", "--yes"];
    let page = server.page("/ui/api/undo?prefix=YS8=&from=13");
    assert!(
        page.contains(&format!(r#""locks":{}"#, locks.len())),
        "{page}"
    );
    // The second run has nothing to write, and is incomplete all the same.
    for _ in 0..2 {
        let said = partly(&server, &revert);
        let skipped = said.lines().filter_map(|it| it.strip_prefix("! "));
        assert_eq!(Vec::from_iter(skipped), locks, "{said}");
        assert_eq!(
            server.text(&["get", "--prefix", "a/"]),
            "a/config\ngood\na/paired-job\n1\na/reused\nfree\na/s/1\none\na/s/2\none\n"
        );
    }
    server.text(&[&revert[..], &["--include-locks"]].concat());
    assert_eq!(server.text(&["diff", "--prefix", "a/", "--from", "13"]), "");
}

#[test]
fn revert_names_the_swept_keys_that_got_their_lease_back_unless_locks_are_included() {
    let server = Server::started(&[]);
    server.text(&["put", "a/config", "v"]);
    for key in ["a/lock", "a/worker"] {
        server.text(&["put", key, "v", "--lease", &grant(&server)]);
    }
    server.text(&["del", "--prefix", "a/"]);
    let revert = ["revert", "--prefix", "a/", "--yes", "--to"];
    let said = partly(&server, &[&revert[..], &["4"]].concat());
    let named = said.lines().filter_map(|it| it.strip_prefix("? "));
    assert_eq!(Vec::from_iter(named), ["a/lock", "a/worker"], "{said}");
    assert!(said.lines().last().unwrap().starts_with("reverted 3 keys"));
    server.text(&["del", "--prefix", "a/"]);
    server.text(&[&revert[..], &["6", "--include-locks"]].concat());
}

#[test]
fn revert_changes_the_holder_of_a_lock_only_on_request() {
    let server = Server::started(&[]);
    let (first, second) = (grant(&server), grant(&server));
    let (released, held) = (format!("a/lock/{first}"), format!("a/lock/{second}"));
    for key in [&released, "a/leader"] {
        server.text(&["put", key, "one", "--lease", &first]);
    }
    server.text(&["put", "a/service", "one", "--lease", &grant(&server)]);
    let list = || server.text(&["get", "--prefix", "a/"]);
    let before = list();
    server.text(&["del", "--prefix", "a/"]);
    for key in [&held, "a/leader"] {
        server.text(&["put", key, "two", "--lease", &second]);
    }
    let revert = ["revert", "--prefix", "a/", "--to", "4", "--yes"];
    let preview = partly(&server, &revert);
    for key in [&released, &held, "a/leader"] {
        assert!(preview.contains(&format!("! {key}\n")), "{preview}");
    }
    assert_eq!(
        list(),
        format!("a/leader\ntwo\n{held}\ntwo\na/service\none\n")
    );
    server.text(&[&revert[..], &["--include-locks"]].concat());
    assert_eq!(list(), before);
}

#[test]
fn revert_restores_a_lease_that_changed_without_the_value() {
    let server = Server::started(&[]);
    let lease = grant(&server);
    server.text(&["put", "a/config", "v"]);
    server.text(&["put", "a/service", "v", "--lease", &lease]);
    server.text(&["put", "a/config", "v", "--lease", &lease]);
    server.text(&["put", "a/service", "v"]);
    // For JSON, the client compares the revisions itself, as it does on etcd.
    let json = server.text(&["diff", "--prefix", "a/", "--from", "3", "-w", "json"]);
    assert_eq!(json.matches("CHANGED").count(), 2, "{json}");
    server.text(&["revert", "--prefix", "a/", "--to", "3", "--yes"]);
    server.text(&["lease", "revoke", &lease]);
    assert_eq!(server.text(&["get", "--prefix", "a/"]), "a/config\nv\n");
}

#[test]
fn key_whose_lease_has_ended_is_restored_only_on_request() {
    let server = Server::started(&[]);
    let lease = grant(&server);
    server.text(&["put", "k", "v", "--lease", &lease]);
    server.text(&["lease", "revoke", &lease]);
    let skipped = partly(&server, &["revert", "k", "--to", "2", "--yes"]);
    assert!(
        skipped.starts_with("1 key whose lease is gone won't come back"),
        "{skipped}"
    );
    let rest = "\n! k\nnothing was changed; 1 key still differs from revision 2\n";
    assert!(skipped.ends_with(rest), "{skipped}");
    assert_eq!(server.text(&["get", "k"]), "");
    let reverted = server.text(&["revert", "k", "--to", "2", "--yes", "--without-lease"]);
    assert!(
        reverted.contains("restored 1 key without a lease"),
        "{reverted}"
    );
    assert_eq!(server.text(&["get", "k"]), "k\nv\n");
    // The key didn't exist at revision 1.
    server.text(&["revert", "k", "--to", "1", "--yes"]);
    assert_eq!(server.text(&["get", "k"]), "");
    server.text(&["compaction", "4"]);
    let refused = server.fails(&["revert", "k", "--to", "2", "--yes"]);
    let oldest = "has been compacted; the oldest available revision is 4";
    assert!(refused.0.ends_with(oldest), "{refused:?}");
    let history = server.text(&["history", "k"]);
    assert!(
        history.contains("before revision 4 has been compacted"),
        "{history}"
    );
}

#[test]
fn an_error_names_the_missing_argument() {
    let server = Server::started(&[]);
    for (words, missing) in [
        (&["revert", "--prefix", "a/", "-y"][..], "--to"),
        (&["diff", "a"], "--from"),
        (&["completion"], "<SHELL>"),
    ] {
        let (error, _) = server.fails(words);
        assert!(error.contains(&format!("provided: {missing}")), "{error}");
    }
}

#[test]
#[ignore = "needs etcd"]
fn history_diff_and_revert_also_work_against_etcd() {
    let etcd = etcd();
    let server = Server::start(command(&etcd), &["--name=old"]);
    for key in ["a/0", "a/1", "a/2"] {
        server.text(&["put", key, "old"]);
    }
    server.text(&["del", "a/1"]);
    server.text(&["put", "a/2", "new"]);
    let deleted = server.text(&["history", "--prefix", "a/", "--deleted"]);
    assert_eq!(
        deleted.split_whitespace().collect::<Vec<_>>(),
        ["5", "-", "deleted", "a/1"]
    );
    server.text(&["revert", "--prefix", "a/", "--to", "4", "--missing", "-y"]);
    let now = server.text(&["get", "a/1", "a/3"]);
    assert_eq!(now, "a/1\nold\na/2\nnew\n");
    server.text(&["compaction", "4"]);
    let (error, _) = server.fails(&["diff", "a/1", "--from", "2"]);
    assert!(error.ends_with("oldest available revision is 4"), "{error}");
}

#[test]
fn undo_retention_allows_reverting_to_a_compacted_revision() {
    let mut server = Server::started(&["--undo-retention=1h"]);
    server.wait_for_log("undo retention enabled");
    server.text(&["put", "a/1", "one"]);
    server.text(&["put", "a/2", "two"]);
    server.text(&["del", "--prefix", "a/"]);
    server.text(&["put", "b", "x"]);
    server.text(&["compaction", "5"]);
    let refused = server.fails(&["get", "a/1", "--rev", "3"]);
    assert!(refused.0.contains("compacted"), "{refused:?}");
    let history = server.text(&["history", "--prefix", "a/"]);
    assert_eq!(history.lines().count(), 4, "{history}");
    assert_eq!(
        server.text(&["diff", "--prefix", "", "--from", "3", "--to", "5"]),
        "- a/1\n- a/2\n+ b\n"
    );
    let reverted = server.text(&["revert", "--prefix", "a/", "--to", "3", "--yes"]);
    assert!(reverted.contains("restore 2 deleted keys"), "{reverted}");
    assert_eq!(server.text(&["get", "a/1"]), "a/1\none\n");

    server.restart_with(serve(), &["--undo-retention=0"]);
    server.becomes_ready();
    server.wait_for_log("undo retention disabled");
    let refused = server.fails(&["revert", "--prefix", "a/", "--to", "4", "--yes"]);
    assert!(refused.0.contains("compacted"), "{refused:?}");
    let history = server.text(&["history", "--prefix", "a/"]);
    assert!(
        history.contains("before revision 5 has been compacted"),
        "{history}"
    );
}

async fn put(cluster: &Cluster, number: usize, value: &'static str) -> i64 {
    let request = PutRequest {
        key: "k".into(),
        value: value.into(),
        ..PutRequest::default()
    };
    let answer = cluster.kv(number).put(request).await.unwrap().into_inner();
    answer.header.unwrap().revision
}

/// The value of `k` at `revision`, according to one member.
async fn value_at(cluster: &Cluster, number: usize, revision: i64) -> Option<String> {
    let request = PastRequest {
        key: "k".into(),
        revision,
        ..PastRequest::default()
    };
    let answer = cluster.insight(number).past(request).await.ok()?;
    let pair = answer.into_inner().pairs.into_iter().next()?;
    Some(String::from_utf8(pair.value.to_vec()).unwrap())
}

#[tokio::test]
async fn members_get_retained_history_from_snapshots_regardless_of_their_flags() {
    let mut cluster = Cluster::new(3);
    cluster.snapshot_count = 20;
    for number in 0..3 {
        let config = Config {
            undo_retention: Some(Duration::from_secs(3600)),
            ..cluster.config(number)
        };
        cluster.start_with(number, config);
    }
    cluster.put(0, "k", "first").await;
    let leader = cluster.leader().await;
    let compact = async |revision| {
        let request = CompactionRequest {
            revision,
            physical: false,
        };
        cluster.kv(leader).compact(request).await.unwrap();
    };
    let old = eventually("history that survives a compaction", async || {
        let old = put(&cluster, leader, "old").await;
        compact(put(&cluster, leader, "new").await).await;
        value_at(&cluster, leader, old).await.map(|_| old)
    })
    .await;

    let away = (leader + 1) % 3;
    let last = cluster.last_log(away).await;
    cluster.stop(away);
    let newest = put(&cluster, leader, "newest").await;
    let request = CompactionRequest {
        revision: newest,
        physical: false,
    };
    cluster.kv(leader).compact(request).await.unwrap();
    cluster.put_until_purged_past(leader, last).await;
    // The member restarts without `--undo-retention`, and gets the setting and the history from the others.
    cluster.start(away);
    cluster.converged().await;
    cluster.wait_for_snapshot(away).await;

    let mut hashes = Vec::new();
    for number in 0..3 {
        assert_eq!(
            value_at(&cluster, number, old).await.as_deref(),
            Some("old")
        );
        let everything = ChangesRequest {
            key: "k".into(),
            ..ChangesRequest::default()
        };
        let history_entries = cluster.insight(number).changes(everything).await.unwrap();
        let values = history_entries.into_inner().changes.into_iter();
        let values: Vec<_> = values.map(|change| change.value).take(3).collect();
        assert_eq!(values, ["newest", "new", "old"]);
        let read = RangeRequest {
            key: "k".into(),
            revision: old,
            ..RangeRequest::default()
        };
        let refused = cluster.kv(number).range(read).await.unwrap_err();
        assert!(refused.message().ends_with("has been compacted"));
        let hash = HashKvRequest { revision: 0 };
        let hash = cluster.maintenance(number).hash_kv(hash).await.unwrap();
        hashes.push(hash.into_inner().hash);
    }
    assert_eq!(hashes[1..], [hashes[0]; 2]);
}

#[test]
#[ignore = "slow"]
fn revert_survives_a_member_crash() {
    let mut server = Server::started(&[]);
    let put: String = (0..100)
        .map(|key| format!("put job/00/{key:02} old\n"))
        .collect();
    for directory in 0..60 {
        let puts = put.replace("/00/", &format!("/{directory:02}/"));
        assert!(server.txn(&format!("\n{puts}\n\n")).status.success());
    }
    let before = server.text(&["get", "--prefix", "job/"]);
    server.text(&["del", "--prefix", "job/"]);
    let mut revert = server.client();
    revert.args(["revert", "--prefix", "job/", "--to", "61", "--yes"]);
    // The plan doesn't fit in a pipe that nothing reads.
    let stdout = tempfile::NamedTempFile::new().unwrap();
    let mut revert = revert.stdout(stdout.reopen().unwrap()).spawn().unwrap();
    while server.text(&["get", "job/00/00"]).is_empty() {}
    server.child.kill().unwrap();
    server.child.wait().unwrap();
    server.spawn_again(serve(), &[]);
    let status = revert.wait().unwrap();
    let said = std::fs::read_to_string(stdout.path()).unwrap();
    assert!(status.success(), "{said}");
    assert!(said.contains("reverted 6000 keys"), "{said}");
    assert_eq!(server.text(&["get", "--prefix", "job/"]), before);
}

#[test]
fn compaction_at_the_quota_makes_room_at_once_and_keeps_recent_history() {
    let server = Server::started(&["--undo-retention=1h", "--quota-backend-bytes=1000000"]);
    server.wait_for_log("undo retention enabled");
    let value = "v".repeat(50_000);
    let put = || server.client().args(["put", "k", &value]).output().unwrap();
    let puts = (0..100).take_while(|_| put().status.success()).count();
    server.wait_for_log("alarm NOSPACE raised");
    server.text(&["compaction", &(puts + 1).to_string()]);
    server.text(&["alarm", "disarm"]);
    assert!(put().status.success());
    server.wait_for_log("dropped undo history to free space");
    server.text(&["diff", "k", "--from", "11"]);
    let (error, _) = server.fails(&["diff", "k", "--from", "3"]);
    assert!(error.contains("compacted"), "{error}");
}
