//! `history` and `diff` with `-w json`, on Quorate and on etcd, and the formats that they don't support.

use crate::harness::process::{Server, command, etcd};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

const KEY: &[u8] = b"a/\xff \"\n";
const VALUE: &[u8] = b"\xfe\x01\\";

fn json_of(server: &Server, line: &str) -> Value {
    let words: Vec<_> = line.split(' ').chain(["-w", "json"]).collect();
    serde_json::from_str(&server.text(&words)).unwrap()
}

fn check_json(server: &Server, knows_times: bool) {
    server.run(&[b"put", KEY, VALUE].map(OsStr::from_bytes));
    server.run(&["put", "a/changed", "old"]);
    server.run(&[b"del", KEY].map(OsStr::from_bytes));
    server.run(&["put", "a/changed", "new"]);
    server.run(&["put", "a/empty", ""]);
    server.run(&["put", "other", "x"]);
    check_history(server, knows_times);
    check_diff(server);

    server.run(&["compaction", "5"]);
    let history = json_of(server, "history --prefix a/");
    assert_eq!(history["compact_revision"], 5);
    let history = json_of(server, "history --prefix a/ --from 5");
    assert_eq!(history["compact_revision"], 0);
    let words = ["diff", "a/changed", "--from", "3", "-w", "json"];
    let refused = server.client().args(words).output().unwrap();
    assert_eq!((refused.status.code(), refused.stdout), (Some(1), vec![]));
}

fn check_history(server: &Server, knows_times: bool) {
    let history = |flags: &str| {
        let mut history = json_of(server, &format!("history --prefix a/ {flags}"));
        for change in history["changes"].as_array_mut().unwrap() {
            let time = change.as_object_mut().unwrap().remove("time").unwrap();
            let is_time = time.as_str().is_some_and(|time| time.ends_with('Z'));
            assert!(time.is_null() || (knows_times && is_time), "{time}");
        }
        history
    };
    let put = |revision: i64, key: &[u8], value: &[u8], version: i64| {
        json!({
            "type": "PUT", "revision": revision, "key": STANDARD.encode(key), "user": "",
            "value": STANDARD.encode(value), "version": version, "lease": 0,
        })
    };
    let changes = [
        put(6, b"a/empty", b"", 1),
        put(5, b"a/changed", b"new", 2),
        json!({"type": "DELETE", "revision": 4, "key": STANDARD.encode(KEY), "user": ""}),
        put(3, b"a/changed", b"old", 1),
        put(2, KEY, VALUE, 1),
    ];
    for (flags, changes, more) in [
        ("--limit 5", &changes[..], false),
        ("--limit 4", &changes[..4], true),
        ("--limit 0", &[], true),
        ("--deleted --limit 1", &changes[2..3], false),
        ("--from 3 --to 5 --limit 2", &changes[1..3], false),
        ("--from 6", &[], false),
    ] {
        let expected = json!({"changes": changes, "more": more, "compact_revision": 0});
        assert_eq!(history(flags), expected, "{flags}");
    }
}

fn check_diff(server: &Server) {
    let version = |value: &[u8], created: i64, modified: i64, version: i64| {
        json!({
            "value": STANDARD.encode(value), "create_revision": created, "mod_revision": modified,
            "version": version, "lease": 0,
        })
    };
    let differences = json!([
        {
            "type": "CHANGED", "key": STANDARD.encode("a/changed"),
            "old": version(b"old", 3, 3, 1), "new": version(b"new", 3, 5, 2),
        },
        {"type": "CREATED", "key": STANDARD.encode("a/empty"), "old": null, "new": version(b"", 6, 6, 1)},
        {"type": "DELETED", "key": STANDARD.encode(KEY), "old": version(VALUE, 2, 2, 1), "new": null},
    ]);
    assert_eq!(
        json_of(server, "diff --prefix a/ --from 3"),
        json!({"from": 3, "to": 7, "differences": differences})
    );
    assert_eq!(
        json_of(server, "diff a/empty --from 3 --to 5"),
        json!({"from": 3, "to": 5, "differences": []})
    );
}

#[test]
fn history_and_diff_print_json() {
    check_json(&Server::started(&[]), true);
}

#[test]
#[ignore = "needs etcd"]
fn history_and_diff_print_the_same_json_for_etcd() {
    let etcd = etcd();
    check_json(&Server::start(command(&etcd), &["--name=old"]), false);
}

#[test]
fn json_is_complete_across_pages() {
    let server = Server::started(&["--max-txn-ops=2000"]);
    for directory in ["a", "b"] {
        let puts: String = (0..1100)
            .map(|n| format!("put k/{directory}{n} v\n"))
            .collect();
        assert!(server.txn(&format!("\n{puts}\n\n")).status.success());
    }
    let count = |list: &Value| list.as_array().unwrap().len();
    for (limit, more) in [(2200, false), (2199, true)] {
        let history = json_of(&server, &format!("history --prefix k/ --limit {limit}"));
        assert_eq!(count(&history["changes"]), limit);
        assert_eq!(history["more"], more);
    }
    let diff = json_of(&server, "diff --prefix k/ --from 1");
    assert_eq!(count(&diff["differences"]), 2200);
}

#[test]
fn unsupported_output_format_falls_back_to_text_with_a_warning() {
    let server = Server::started(&[]);
    server.run(&["put", "k", "v"]);
    for (line, format, text) in [
        ("history k", "table", "created  k\n"),
        ("diff k --from 1", "fields", "+ k\n"),
        ("revert k --to 1 -y", "json", "revision 3\n"),
    ] {
        let mut client = server.client();
        let output = client.args(line.split(' ')).args(["-w", format]);
        let output = output.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(output.stdout.ends_with(text.as_bytes()), "{output:?}");
        let warning = format!("doesn't support the output format {format}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(&warning));
    }
}
