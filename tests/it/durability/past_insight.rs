//! What a member reports about its history, its space and its clients: mass deletions, usage and writers.

use crate::harness::auth::{delete, get, of, put};
use crate::harness::process::{BINARY, Server, command};
use crate::harness::{Cluster, eventually};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate::proto::etcdserverpb::DeleteRangeRequest;
use quorate::proto::quorate::{DeletionsRequest, UsageRequest, WritersRequest};
use serde_json::{Value, json};
use std::path::Path;
use tonic::Code;

fn api(server: &Server, question: &str) -> Value {
    let response = server.page(&format!("/ui/api/{question}"));
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// Puts `count` keys into `directory`, in one revision.
fn fill(server: &Server, directory: &str, count: usize, value: &str) {
    let put = |number| format!("put {directory}{number:03} {value}\n");
    let puts: String = (0..count).map(put).collect();
    assert!(server.txn(&format!("\n{puts}\n\n")).status.success());
}

/// The stdout and stderr of `quorate history`, with stdout on a terminal. The headings are removed.
fn history(server: &Server, arguments: &[&str]) -> (String, String) {
    let notes = tempfile::NamedTempFile::new().unwrap();
    let (endpoint, arguments) = (&server.place.endpoint, arguments.join(" "));
    let line = format!(
        r#""$QUORATE" --endpoints {endpoint} --command-timeout 30s history {arguments} 2> "$NOTES""#
    );
    let mut terminal = command(Path::new("script"));
    terminal.env("QUORATE", BINARY).env("NOTES", notes.path());
    let output = terminal
        .args(["-qec", &line, "/dev/null"])
        .output()
        .unwrap();
    let notes = std::fs::read_to_string(notes.path()).unwrap();
    assert!(output.status.success(), "{output:?} {notes}");
    let listed = String::from_utf8(output.stdout).unwrap();
    let (headings, listed) = listed.split_once("\r\n").unwrap();
    assert!(headings.contains("REVISION"), "{headings}");
    (listed.replace("\r\n", "\n"), notes)
}

#[test]
fn piped_history_prints_one_line_for_each_key_of_a_mass_deletion() {
    let server = Server::started(&[]);
    fill(&server, "app/", 120, "old");
    server.text(&["del", "--prefix", "app/"]);
    for (limit, expected) in [("1000", 120), ("50", 50)] {
        let words = ["history", "--prefix", "app/", "--limit", limit];
        let output = server.client().args(words).output().unwrap();
        let listed = String::from_utf8(output.stdout).unwrap();
        let deleted = listed.lines().filter(|it| it.contains("  deleted  app/"));
        assert_eq!(deleted.count(), expected, "{listed}");
        assert!(!listed.contains("To undo"), "{listed}");
        let notes = String::from_utf8(output.stderr).unwrap();
        let endpoint = &server.place.endpoint;
        let undo = format!(
            "To undo: quorate revert --to 2 --deletion 3 --prefix app/ --endpoints {endpoint}\n"
        );
        assert!(notes.ends_with(&undo), "{notes}");
    }
}

#[test]
fn history_pages_are_shortened_by_large_values_and_can_omit_them() {
    let server = Server::started(&[]);
    let value = "x".repeat(1 << 20);
    for _ in 0..6 {
        fill(&server, "big/", 1, &value);
    }
    let page = api(&server, "changes");
    assert!(page["changes"].as_array().unwrap().len() <= 4);
    assert_ne!(page["next"], 0);
    let page = api(&server, "changes?keys_only=true");
    let change = &page["changes"][0];
    assert_eq!(change["value"], Value::Null);
    assert_eq!(change["value_bytes"], 1 << 20);
}

#[test]
fn history_on_a_terminal_shows_a_mass_deletion_as_one_line_with_an_undo_command() {
    let server = Server::started(&[]);
    fill(&server, "app/shop/a/", 120, "old");
    fill(&server, "app/shop/b/", 120, "old");
    server.text(&["del", "--prefix", "app/shop/"]);
    fill(&server, "app/busy/", 30, "v");
    server.text(&["put", "app/shop/a/000", "fresh"]);

    let deletion = json!({
        "revision": 4, "last_revision": 4, "keys": 240, "prefix": STANDARD.encode("app/shop/"), "by": "",
        "requests": 1, "burst": null,
    });
    let answer = |found: &[&Value]| json!({"deletions": found, "revision": 6, "complete": true});
    assert_eq!(api(&server, "deletions?after=3"), answer(&[&deletion]));
    assert_eq!(api(&server, "deletions?after=4"), answer(&[]));
    assert_eq!(api(&server, "deletions?min=241"), answer(&[]));

    let undo = "revert --to 3 --deletion 4 --prefix app/shop/";
    let line = format!(
        "  240 keys under app/shop/ deleted. To undo: quorate {undo} --endpoints {}\n",
        server.place.endpoint
    );
    let (listed, notes) = history(&server, &["--prefix", "app/"]);
    assert_eq!(listed.lines().count(), 20, "{listed}");
    assert!(notes.starts_with("491 older changes not shown"), "{notes}");
    assert!(notes.ends_with(&line), "{notes}");
    let (listed, notes) = history(&server, &["--prefix", "app/", "--limit", "33"]);
    assert!(listed.contains(&line), "{listed}");
    assert!(
        listed.ends_with("created  app/shop/b/119 = old\n"),
        "{listed}"
    );
    assert_eq!(
        notes,
        "239 older changes not shown. Use --limit or --to to see more.\n"
    );
    server.text(&["del", "app/busy/000"]);
    let (listed, notes) = history(&server, &["--prefix", "app/", "--deleted"]);
    assert_eq!((listed.lines().count(), notes.as_str()), (2, ""));
    assert!(listed.ends_with(&line), "{listed}");

    server.text(&["put", "app/shop/new", "fresh"]);
    let undo: Vec<_> = undo.split(' ').chain(["-y"]).collect();
    let reverted = server.text(&undo);
    let plan = "reverting to revision 3 will restore 239 deleted keys\n";
    assert!(reverted.contains(plan), "{reverted}");
    let values = server.text(&["get", "--prefix", "app/shop/", "--print-value-only"]);
    assert_eq!(values, format!("fresh\n{}fresh\n", "old\n".repeat(239)));
    assert!(server.text(&undo).starts_with("nothing to restore"));

    server.text(&["compaction", "4"]);
    let (listed, _) = history(&server, &["--prefix", "app/shop/a", "--to", "4"]);
    let gone = "120 keys under app/shop/a/ deleted. The old values have been compacted.\n";
    assert!(listed.contains(gone), "{listed}");
}

#[test]
fn usage_lists_the_largest_prefixes_when_the_quota_is_exceeded() {
    let server = Server::started(&["--quota-backend-bytes=200000"]);
    for number in 1..=12 {
        fill(&server, &format!("a/{number:02}/"), number, "v");
    }
    let value = "x".repeat(30_000);
    let mut put = server.client();
    put.args(["put", "a/big", &value]);
    while put.output().unwrap().status.success() {}
    assert!(server.text(&["alarm", "list"]).contains("NOSPACE"));

    let usage = api(&server, &format!("usage?prefix={}", STANDARD.encode("a/")));
    let children = usage["children"].as_array().unwrap();
    let largest = [
        json!({"key": STANDARD.encode("a/big"), "folder": false, "keys": 1, "bytes": 30_005}),
        json!({"key": STANDARD.encode("a/12/"), "folder": true, "keys": 12, "bytes": 12 * 9}),
    ];
    assert_eq!((children.len(), &children[..2]), (10, &largest[..]));
    assert_eq!(usage["history_bytes"], 0);

    let all = api(&server, "usage");
    let bytes = 30_005 + 78 * 9;
    assert_eq!((&all["keys"], &all["bytes"]), (&json!(79), &json!(bytes)));
    assert_eq!(all["complete"], true);
    let status = server.text(&["status", "-w", "json"]);
    let status: Value = serde_json::from_str(&status).unwrap();
    let history = all["history_bytes"].as_u64().unwrap();
    assert_eq!(status[0]["Status"]["dbSize"], bytes + 79 * 40 + history);
}

#[tokio::test]
async fn usage_report_works_without_a_quorum() {
    let mut cluster = Cluster::started(3);
    cluster.put(0, "k", "v").await;
    cluster.converged().await;
    cluster.stop(1);
    cluster.stop(2);
    eventually("a refused read", async || {
        cluster.kv(0).range(get("k")).await.err()
    })
    .await;
    let usage = cluster.insight(0).usage(UsageRequest::default()).await;
    assert_eq!(usage.unwrap().into_inner().bytes, 2);
}

#[test]
fn writers_are_listed_by_address() {
    let server = Server::started(&[]);
    server.text(&["get", "k"]);
    assert!(server.txn("\nget k\n\n\n").status.success());
    assert_eq!(
        api(&server, "writers"),
        json!({"seconds": 10, "writers": [], "heaviest": []})
    );
    // Retry, because on a slow machine a write can drop out of the reporting window before the test reads the report.
    let writer = (0..10).find_map(|_| {
        server.text(&["put", "k", "v"]);
        api(&server, "writers")["writers"].get(0).cloned()
    });
    let writer = writer.unwrap();
    assert!(
        writer["address"]
            .as_str()
            .unwrap()
            .parse::<std::net::IpAddr>()
            .is_ok()
    );
    assert_eq!(writer["user"], "");
}

#[tokio::test]
async fn writer_and_deletion_reports_name_the_user_to_permitted_callers() {
    let cluster = Cluster::started(1);
    let (root, user) = cluster.enable_auth_and_log_in().await;
    let (mut kv, mut insight) = (cluster.kv(0), cluster.insight(0));
    kv.put(of(&root, put("u/1", "v"))).await.unwrap();
    kv.put(of(&user, put("u/2", "v"))).await.unwrap();
    let both = DeleteRangeRequest {
        range_end: "v".into(),
        ..delete("u")
    };
    kv.delete_range(of(&user, both)).await.unwrap();

    let writers = insight.writers(of(&root, WritersRequest {})).await;
    let writers = writers.unwrap().into_inner().writers;
    let writers: Vec<_> = writers.iter().map(|it| (&*it.user, it.writes)).collect();
    assert_eq!(writers, [("user", 2), ("root", 1)]);

    let deletions = |end: &'static str| DeletionsRequest {
        key: "u".into(),
        range_end: end.into(),
        keys_min: 2,
        ..DeletionsRequest::default()
    };
    let usage = |prefix: &'static str| UsageRequest {
        prefix: prefix.into(),
        limit: 0,
    };
    let found = insight.deletions(of(&user, deletions("v"))).await.unwrap();
    assert_eq!(found.into_inner().deletions[0].user, "user");
    insight.usage(of(&user, usage("u/"))).await.unwrap();
    let refusals = [
        insight.deletions(of(&user, deletions("w"))).await.err(),
        insight.usage(of(&user, usage(""))).await.err(),
        insight.writers(of(&user, WritersRequest {})).await.err(),
    ];
    for refusal in refusals {
        assert_eq!(refusal.unwrap().code(), Code::PermissionDenied);
    }
}
