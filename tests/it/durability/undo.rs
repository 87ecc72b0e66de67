//! Tests that an undo makes the changes that it announced, and that suggested commands affect the keys that they name.

use crate::harness::process::{BINARY, Server, command};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Output, Stdio};

/// Runs these operations in one transaction.
fn transact(server: &Server, operations: impl Iterator<Item = String>) {
    let lines: Vec<_> = operations.collect();
    let output = server.txn(&format!("\n{}\n\n\n", lines.join("\n")));
    assert!(output.status.success(), "{output:?}");
}

/// The first undo command that `history` prints.
fn suggestion(server: &Server, prefix: &str) -> String {
    command_after(&history(server, prefix), "To undo: ")
}

/// The stdout and stderr of `history`.
fn history(server: &Server, prefix: &str) -> String {
    let mut history = server.client();
    let output = history.args(["history", "--prefix", prefix]).output();
    let Output { stdout, stderr, .. } = output.unwrap();
    String::from_utf8([stdout, stderr].concat()).unwrap()
}

fn command_after(text: &str, label: &str) -> String {
    let found = text.lines().find_map(|it| it.split_once(label));
    found.unwrap_or_else(|| panic!("{text}")).1.to_owned()
}

/// Runs a `revert` command in a real shell, and confirms it.
fn paste(server: &Server, shell: &str, line: &str) -> String {
    let script = format!("quorate() {{ \"$QUORATE\" \"$@\"; }}\necho y | {line}");
    let output = command(Path::new(shell))
        .args(["-c", &script])
        .env("QUORATE", BINARY)
        .env("ETCDCTL_ENDPOINTS", &server.place.endpoint)
        .env("ETCDCTL_COMMAND_TIMEOUT", "30s")
        .output()
        .unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "slow"]
fn suggested_undo_restores_exactly_its_keys_in_a_real_shell() {
    let server = Server::started(&[]);
    let mut random = StdRng::seed_from_u64(64);
    let mut names =
        BTreeSet::from([&b"-x"[..], b"a\0", b"it's  $(x)", "é".as_bytes()].map(Vec::from));
    while names.len() < 12 {
        let mut byte = || match random.random_ratio(1, 5) {
            true => random.random_range(128..=255u8),
            false => *b"\0\n '\"\\$`*-!~;".choose(&mut random).unwrap(),
        };
        names.insert(vec![byte(), byte(), byte()]);
    }
    // This key stays deleted unless a command reaches beyond its directory.
    server.text(&["put", "a", "v"]);
    for (name, shell) in names.iter().zip(["sh", "bash"].into_iter().cycle()) {
        let spelled = |before: &str| {
            let bytes = name.iter().chain(b"/");
            let bytes: Vec<_> = bytes.map(|byte| format!("{before}{byte:02x}")).collect();
            bytes.concat()
        };
        let (quoted, hex) = (spelled(r"\x"), spelled(""));
        transact(
            &server,
            (0..100).map(|it| format!("put -- \"{quoted}{it}\" v")),
        );
        let expected = server.text(&["get", "--prefix", "--hex", "--hex-keys", &hex]);
        assert_eq!(
            server.text(&["del", "--prefix", "--hex-keys", &hex]),
            "100\n"
        );
        server.text(&["del", "a"]);
        let said = paste(&server, shell, &suggestion(&server, ""));
        assert!(said.contains("reverted 100 keys"), "{said}");
        assert_eq!(
            server.text(&["get", "--prefix", "--hex", "--hex-keys", &hex]),
            expected
        );
        assert_eq!(server.text(&["get", "a"]), "");
        server.text(&["put", "a", "v"]);
    }
}

#[test]
fn suggested_join_covers_a_deletion_in_batches() {
    let server = Server::started(&[]);
    let batch = |verb: &str, first: usize, end: usize, value: &str| {
        transact(
            &server,
            (first..end).map(|it| format!("{verb} app/{it:03}{value}")),
        );
    };
    for first in [0, 100, 200] {
        batch("put", first, first + 100, " v");
    }
    let before = server.text(&["get", "app/0", "app/3"]);
    for (first, end) in [(0, 1), (1, 101), (101, 102), (102, 202), (202, 300)] {
        batch("del", first, end, "");
        server.text(&["put", &format!("app/new/{first}"), "v"]);
    }
    let offer = "300 keys under app/ deleted in 5 requests. If they belong together, run: ";
    let join = command_after(&history(&server, "app/"), offer);
    let said = paste(&server, "sh", &join);
    assert!(said.contains("joins 5 separate delete requests"), "{said}");
    assert!(said.contains("reverted 300 keys"), "{said}");
    assert_eq!(server.text(&["get", "app/0", "app/3"]), before);
}

#[test]
fn suggested_undo_lists_all_its_keys_and_leaves_deliberate_deletes_alone() {
    let server = Server::started(&[]);
    let items = || (0..100).map(|it| format!("web/items/{it:02}"));
    let tokens = ["web/tokens/a", "web/tokens/b", "web/items/revoked"];
    let keys = items().chain(tokens.map(str::to_owned));
    transact(&server, keys.map(|key| format!("put {key} v")));
    server.text(&["del", tokens[0]]);
    server.text(&["del", tokens[2]]);
    server.text(&["del", "--prefix", "web/items/"]);
    server.text(&["del", tokens[1]]);
    let undo = suggestion(&server, "web/");
    let plan = String::from_iter(items().map(|key| format!("+ {key}\n"))) + "reverting to";
    let said = paste(&server, "sh", &format!("{undo} --dry-run"));
    assert!(said.starts_with(&plan), "{said}");
    assert_eq!(server.text(&["ls"]), "");
    assert!(paste(&server, "sh", &undo).starts_with(&plan));
    let keys = server.text(&["get", "--prefix", "web/", "--keys-only"]);
    assert!(keys.split_whitespace().eq(items()), "{keys}");
}

#[test]
fn taking_a_revert_back_touches_only_the_keys_that_it_wrote() {
    let server = Server::started(&[]);
    transact(&server, (0..70).map(|it| format!("put app/{it:02} old")));
    server.text(&["del", "--prefix", "app/"]);
    server.text(&["put", "app/new", "first"]);
    server.text(&["put", "app/newer", "first"]);
    // The hint is only for people, so it needs a terminal.
    let line = format!(
        r#""$QUORATE" --endpoints {} --command-timeout 30s revert --prefix app/ --to 2 -y"#,
        server.place.endpoint
    );
    let mut terminal = command(Path::new("script"));
    terminal.env("QUORATE", BINARY);
    let output = terminal.args(["-qec", &line, "/dev/null"]).output();
    let said = String::from_utf8(output.unwrap().stdout).unwrap();
    let back = command_after(&said, "to take back the changes to 72 keys, run: ");
    assert!(back.contains("--to 5 --take-back 6-7"), "{back}");

    server.text(&["put", "app/theirs", "v"]);
    server.text(&["put", "app/69", "edited"]);
    server.text(&["put", "app/newer", "second"]);
    server.text(&["del", "app/newer"]);
    let mut revert = server.client();
    revert.args("revert --prefix app/ --to 5 --take-back 6-7 -y".split(' '));
    let output = revert.output().unwrap();
    assert_eq!(output.status.code(), Some(6), "{output:?}");
    let said = String::from_utf8(output.stdout).unwrap();
    let skipped = "2 keys changed after that revert, and will be skipped:\n! app/69\n! app/newer\n";
    assert!(said.contains(skipped), "{said}");
    assert_eq!(
        server.text(&["get", "--prefix", "app/"]),
        "app/69\nedited\napp/new\nfirst\napp/theirs\nv\n"
    );
}

#[test]
fn undo_of_the_last_part_of_a_deletion_suggests_the_rest_on_the_same_cluster() {
    let (server, other) = (Server::started(&[]), Server::started(&[]));
    for part in ["a", "b"] {
        transact(&server, (0..100).map(|it| format!("put app/{part}{it} v")));
    }
    server.text(&["del", "--prefix", "app/a"]);
    // This put makes the two deletes count as separate mass deletions, because no single revision has the last values
    // of all their keys.
    server.text(&["put", "app/b0", "newer"]);
    let before = server.text(&["get", "--prefix", "app/b"]);
    server.text(&["del", "--prefix", "app/b"]);
    let revert = "quorate revert --missing --to 5 --prefix app/";
    let first = format!("{revert} --endpoints {}", server.place.endpoint);
    let said = paste(&other, "sh", &first);
    let hint = "100 keys are still missing because of an earlier mass deletion. To undo: ";
    let (_, rest) = said.split_once(hint).unwrap_or_else(|| panic!("{said}"));
    let said = paste(&other, "sh", rest.lines().next().unwrap());
    assert!(
        said.contains("0 keys are still missing\nreverted 100 keys"),
        "{said}"
    );
    assert_eq!(server.text(&["get", "--prefix", "app/b"]), before);
}

#[test]
fn suggested_undo_and_its_preview_name_the_cluster() {
    let (server, other) = (Server::started(&[]), Server::started(&[]));
    for member in [&server, &other] {
        transact(member, (0..100).map(|it| format!("put app/{it} v")));
        member.text(&["del", "--prefix", "app/"]);
    }
    let said = paste(&other, "sh", &suggestion(&server, "app/"));
    assert!(
        said.contains(&format!(" at {}\nContinue?", server.place.endpoint)),
        "{said}"
    );
    assert_eq!([&server, &other].map(|it| it.text(&["ls"])), ["app/\n", ""]);
}

#[test]
fn revert_fails_if_it_delivers_less_than_its_preview() {
    let server = Server::started(&[]);
    transact(&server, (0..3).map(|it| format!("put app/{it} old")));
    server.text(&["del", "--prefix", "app/"]);
    let mut revert = server.client();
    revert.args(["revert", "--prefix", "app/", "--to", "2"]);
    revert.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut revert = revert.stderr(Stdio::piped()).spawn().unwrap();
    let mut stdout = BufReader::new(revert.stdout.take().unwrap());
    stdout.read_until(b'?', &mut Vec::new()).unwrap();
    server.text(&["put", "app/1", "fresh"]);
    revert.stdin.take().unwrap().write_all(b"y\n").unwrap();
    let mut said = String::new();
    stdout.read_to_string(&mut said).unwrap();
    assert!(
        said.ends_with("1 key still differs from revision 2\n"),
        "{said}"
    );
    assert_eq!(revert.wait_with_output().unwrap().status.code(), Some(6));
    let values = server.text(&["get", "--prefix", "app/", "--print-value-only"]);
    assert_eq!(values, "old\nfresh\nold\n");
}

#[test]
fn revert_does_not_mistake_a_slip_for_a_finished_job() {
    let server = Server::started(&[]);
    server.text(&["put", "app/k", "v"]);
    for (line, code, expected) in [
        ("revert --prefix app/ --to 0", 128, "at least 1"),
        ("revert app/ --to 1", 0, "Add --prefix"),
    ] {
        let output = server.client().args(line.split(' ')).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(said.contains(expected), "{said}");
    }
}

#[test]
fn history_since_before_the_cluster_existed_shows_what_is_left() {
    let server = Server::started(&[]);
    for value in ["1", "2", "3"] {
        server.text(&["put", "k", value]);
    }
    let history = || {
        let words = ["history", "k", "--from", "1h"];
        String::from_utf8(server.client().args(words).output().unwrap().stdout).unwrap()
    };
    assert_eq!(history().lines().count(), 3);
    server.text(&["compaction", "3"]);
    assert!(history().ends_with("before revision 3 has been compacted\n"));
}

#[test]
fn the_page_can_undo_only_in_write_mode_and_from_its_own_origin() {
    for (mode, site, status, after) in [
        ("--ui=read", "same-origin", "403", ""),
        ("--ui=write", "cross-site", "403", ""),
        ("--ui=write", "same-origin", "200", "k\nv\n"),
    ] {
        let server = Server::started(&[mode]);
        server.text(&["put", "k", "v"]);
        server.text(&["del", "k"]);
        let preview = server.page("/ui/api/undo?from=2");
        assert!(
            preview.contains(r#""to":3"#) && preview.contains(r#""kind":"gone""#),
            "{preview}"
        );
        let body = r#"{"keys":1,"except":[]}"#;
        let request = format!(
            "POST /ui/api/undo?from=2&to=3 HTTP/1.1\r\nhost: localhost\r\nsec-fetch-site: {site}\r\n\
             connection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = TcpStream::connect(&server.place.endpoint).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{response}"
        );
        assert_eq!(
            response.contains(r#""complete":true"#),
            status == "200",
            "{response}"
        );
        assert_eq!(server.text(&["get", "k"]), after);
    }
}
