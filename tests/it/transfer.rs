//! `export` and `import`, on Quorate and on etcd.

use crate::harness::process::{Server, command, etcd, failure};
use std::fs;

fn save(server: &Server, text: impl AsRef<[u8]>) -> String {
    let path = server.place.data_dir.with_file_name("keys.jsonl");
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn export(server: &Server, prefix: &str) -> String {
    let output = server.client().args(["export", prefix]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn put_leased(server: &Server, key: &str) {
    let granted = server.text(&["lease", "grant", "600"]);
    server.text(&[
        "put",
        key,
        "v",
        "--lease",
        granted.split(' ').nth(1).unwrap(),
    ]);
}

fn prefix_moves_through_a_file(server: &Server) {
    server.text(&["put", "--hex-keys", "612fff00", "one\ntwo"]);
    for key in ["a/1", "a/2", "b/1", "b/extra", "c"] {
        server.text(&["put", key, key]);
    }
    put_leased(server, "a/leased");
    let output = server.client().args(["export", "a/"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("left out 1 key with a lease"));
    let file = save(server, &output.stdout);
    let import = ["import", &file, "--dest-prefix=b/"];

    let (error, code) = server.fails(&import);
    assert_eq!(code, 5, "{error}");
    for mistake in ["--dest-prefix=", "--prefix=a"] {
        assert_eq!(
            server.fails(&["import", &file, mistake, "--prune", "-y"]).1,
            1
        );
    }
    let plan = server.text(&[&import[..], &["--prune", "--dry-run"]].concat());
    assert!(plan.starts_with("~ b/1\n+ b/2\n- b/extra\n+ "), "{plan}");
    assert_eq!(server.text(&["get", "b/1"]), "b/1\nb/1\n");

    server.text(&[&import[..], &["-y"]].concat());
    assert_eq!(server.text(&["get", "b/extra"]), "b/extra\nb/extra\n");
    server.text(&[&import[..], &["-y", "--prune"]].concat());
    let back = save(server, export(server, "b/"));
    let again = server.text(&["import", &back, "--dest-prefix=a/"]);
    assert!(again.starts_with("nothing to import"), "{again}");
    assert_eq!(export(server, "b/").lines().count(), 5);
    assert_eq!(server.text(&["get", "c"]), "c\nc\n");

    // A key with a lease is neither deleted nor made permanent, unless the user says so.
    let prune = ["import", &back, "--dest-prefix=a/", "--prune", "-y"];
    assert_eq!(server.fails(&prune).1, 6);
    let listed = save(server, server.run(&["get", "a/", "--prefix", "-w", "json"]));
    let copy = ["import", &listed, "--prefix=a/", "--dest-prefix=d/", "-y"];
    assert_eq!(server.fails(&copy).1, 6);
    assert_eq!(export(server, "d/").lines().count(), 5);
    server.text(&[&copy[..], &["--without-lease"]].concat());
    assert_eq!(server.text(&["get", "d/leased"]), "d/leased\nv\n");
}

#[test]
fn prefix_moves_through_a_file_on_quorate() {
    prefix_moves_through_a_file(&Server::started(&[]));
}

#[test]
#[ignore = "needs etcd"]
fn prefix_moves_through_a_file_on_etcd() {
    prefix_moves_through_a_file(&Server::start(command(&etcd()), &["--name=old"]));
}

#[test]
fn import_that_cannot_finish_changes_nothing() {
    let server = Server::started(&["--auto-compaction-retention=1h"]);
    let lines = (0..1500).map(|it| format!("{{\"key\":\"a/{it}\",\"value\":\"v\"}}\n"));
    let lines = String::from_iter(lines);
    server.text(&["quota", "set", "a/", "10kB"]);
    for (text, cause) in [
        (lines.clone() + "{\"key\":\"a/x\"}", "line 1501: "),
        ("{\"prefix\":\"a/\"}\n".to_owned() + &lines, "cut short"),
        (lines.clone(), "too small for this import"),
    ] {
        let (error, code) = server.fails(&["import", &save(&server, text), "-y"]);
        assert!(code == 1 && error.contains(cause), "{error}");
        assert_eq!(server.text(&["get", "", "--prefix"]), "");
    }
    server.text(&["quota", "remove", "a/"]);
    server.text(&["import", &save(&server, lines), "-y"]);

    // These two keys are several pages apart.
    let far = r#"{"key":"a/0","value":"v"} {"key":"a/999","value":"w"}"#;
    let done = server.text(&["import", &save(&server, far), "-y"]);
    assert!(done.starts_with("~ a/999\nimporting"), "{done}");

    let nothing = save(
        &server,
        server.run(&["get", "typo/", "--prefix", "-w", "json"]),
    );
    let (error, _) = server.fails(&["import", &nothing, "--prefix=a/", "--prune", "-y"]);
    assert!(error.contains("would delete the whole prefix"), "{error}");

    let full = fs::File::create("/dev/full").unwrap();
    let export = server.client().args(["export", "a/"]).stdout(full).output();
    assert_eq!(failure(&export.unwrap()).1, 1);
}
