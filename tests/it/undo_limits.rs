//! An undo that can't finish doesn't begin, and a team's own quota doesn't stop it from undoing a deletion.

use crate::harness::process::{BINARY, Place, Server, cached, command, etcd, failure, serve};
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Output};

const FLAGS: [&str; 2] = ["--auto-compaction-retention=1h", "--bcrypt-cost=4"];

/// A user of a member. The password is the user's name, and an empty name doesn't log in.
#[derive(Clone, Copy)]
struct User<'s>(&'s Server, &'static str);

impl User<'_> {
    fn output(self, words: &[&str]) -> Output {
        let login = (!self.1.is_empty()).then(|| format!("--user={0}:{0}", self.1));
        self.0.client().args(login).args(words).output().unwrap()
    }

    fn text(self, words: &[&str]) -> String {
        let output = self.output(words);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn json(self, words: &[&str]) -> Value {
        serde_json::from_str(&self.text(&[words, &["-w", "json"]].concat())).unwrap()
    }

    fn revision(self) -> i64 {
        let header = &self.json(&["get", "app/none"])["header"];
        header["revision"].as_i64().unwrap()
    }

    fn count(self, prefix: &str) -> u64 {
        self.json(&["get", "--prefix", prefix])["count"]
            .as_u64()
            .unwrap_or(0)
    }

    /// Deletes a prefix, and returns the revision to go back to.
    fn delete(self, prefix: &str) -> String {
        let before = self.revision().to_string();
        self.text(&["del", "--prefix", prefix]);
        before
    }

    fn revert(self, flags: &[&str]) {
        self.text(&[&["revert", "--yes", "--prefix", "app/"], flags].concat());
    }

    /// The error of a revert that must fail without a write.
    fn is_refused(self, flags: &[&str]) -> String {
        let before = self.revision();
        let output = self.output(&[&["revert", "--yes", "--prefix", "app/"], flags].concat());
        let (error, code) = failure(&output);
        assert_eq!((code, self.revision()), (1, before), "{error}");
        assert!(!error.contains("compact"), "{error}");
        error
    }

    /// Sets the quota that an error asks for.
    fn raise_quota(self, error: &str) {
        let (_, rest) = error.split_once("raise it to ").expect(error);
        self.text(&["quota", "set", "app/", rest.split_once(" with").unwrap().0]);
    }
}

/// Puts `count` keys, whose names have five more bytes than `prefix`.
fn fill(server: &Server, prefix: &str, count: usize, value: &str) {
    let puts = Vec::from_iter((0..count).map(|it| format!("put {prefix}{it:05} \"{value}\"\n")));
    for part in puts.chunks(100) {
        let output = server.txn(&format!("\n{}\n\n", part.concat()));
        assert!(output.status.success(), "{output:?}");
    }
}

/// Turns authentication on. The user `team` can read `app/`, and write under `writable`.
fn add_team<'s>(server: &'s Server, writable: &str) -> [User<'s>; 2] {
    for line in [
        "user add root:root",
        "user grant-role root root",
        "user add team:team",
        "role add team",
        "role grant-permission team read --prefix app/",
        &format!("role grant-permission team readwrite --prefix {writable}"),
        "user grant-role team team",
        "auth enable",
    ] {
        User(server, "").text(&Vec::from_iter(line.split(' ')));
    }
    ["root", "team"].map(|name| User(server, name))
}

#[test]
fn team_undoes_the_deletion_of_a_full_prefix_but_not_again_and_again() {
    let server = Server::started(&FLAGS);
    // Each key counts as 250 bytes, and so does its deletion.
    fill(&server, &format!("app/{}/", "k".repeat(200)), 198, "");
    server.text(&["quota", "set", "app/", "50kB"]);
    let [root, team] = add_team(&server, "app/");
    team.revert(&["--to", &team.delete("app/")]);
    assert_eq!(team.count("app/"), 198);
    let quota = &team.json(&["quota", "list"])["quotas"][0];
    let sizes = ["live_bytes", "old_bytes", "reserved_bytes"].map(|it| quota[it].as_u64().unwrap());
    assert_eq!(sizes, [49_500, 0, 99_000]);
    team.text(&["put", "app/new", "v"]);

    let before = team.delete("app/");
    let error = team.is_refused(&["--to", &before]);
    assert!(error.contains("quota of \"app/\" is 50 kB"), "{error}");
    root.raise_quota(&error);
    team.revert(&["--to", &before]);
    assert_eq!(team.count("app/"), 199);
}

#[test]
fn preview_warns_if_the_quota_leaves_no_way_back() {
    let server = Server::started(&FLAGS);
    let root = User(&server, "");
    fill(&server, "app/", 50, &"v".repeat(900));
    root.text(&["quota", "set", "app/", "50kB"]);
    let full = root.delete("app/");
    let empty = root.revision().to_string();
    let warnings = |to: &str| {
        let output = root.output(&["revert", "--dry-run", "--prefix", "app/", "--to", to]);
        String::from_utf8(output.stderr).unwrap()
    };
    let warning = "an administrator would have to raise the quota";
    assert!(!warnings(&full).contains(warning));
    root.revert(&["--to", &full]);
    // The reserve holds one more copy of the data, but not its deletions too.
    root.text(&["put", "app/more", &"v".repeat(2400)]);
    assert!(warnings(&empty).contains(warning));
    root.revert(&["--to", &empty]);
    root.is_refused(&["--to", &(root.revision() - 1).to_string()]);
}

#[test]
fn revert_from_a_snapshot_replaces_most_of_a_quota_but_cannot_exceed_it() {
    let server = Server::started(&FLAGS);
    let (root, file) = (
        User(&server, ""),
        server.place.data_dir.with_extension("db"),
    );
    let file = file.to_str().unwrap();
    fill(&server, "app/", 60, &"a".repeat(951));
    root.text(&["snapshot", "save", file]);
    fill(&server, "app/", 60, &"b".repeat(451));
    root.text(&["compaction", &root.revision().to_string()]);
    root.text(&["quota", "set", "app/", "50kB"]);
    let error = root.is_refused(&["--snapshot", file, "--other-cluster"]);
    assert!(error.contains("raise it to 61 kB"), "{error}");
    root.raise_quota(&error);
    root.revert(&["--snapshot", file, "--other-cluster"]);
    assert!(root.text(&["get", "app/00059"]).contains("aaa"));
}

/// The quota of `app/` is 1 MB, and has no reserve.
fn assert_asks_for_room(root: User<'_>) {
    for number in 0..6 {
        root.text(&["put", &format!("app/big/{number}"), &"v".repeat(100_000)]);
    }
    let before = root.delete("app/big/");
    let error = root.is_refused(&["--to", &before]);
    assert!(error.contains("raise it to 1.3 MB"), "{error}");
    assert!(error.contains("At feature level 16"), "{error}");
    root.raise_quota(&error);
    root.revert(&["--to", &before]);
    assert_eq!(root.count("app/big/"), 6);
}

#[test]
fn below_level_16_an_undo_asks_for_the_room_that_it_needs() {
    let (dir, place) = (tempfile::tempdir().unwrap(), Place::new());
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    let sample = data.join("7f174d5/archive.tar.xz");
    let mut tar = Command::new("tar");
    tar.arg("-xJf").arg(sample).arg("-C").arg(dir.path());
    assert!(tar.status().unwrap().success());
    let mut restore = command(Path::new(BINARY));
    restore.args(["snapshot", "restore"]);
    restore.arg(format!("file://{}/archive", dir.path().display()));
    restore.env("QUORATE_ARCHIVE_KEY_FILE", dir.path().join("archive.key"));
    restore.arg("--data-dir").arg(&place.data_dir);
    restore.arg(format!("--initial-cluster=default={}", place.peer_url));
    restore.arg(format!("--initial-advertise-peer-urls={}", place.peer_url));
    let output = restore.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let server = Server::spawn(serve(), place, &FLAGS);
    server.becomes_ready();
    assert_asks_for_room(User(&server, "root"));
}

fn assert_leaves_out_forbidden_keys(server: &Server) {
    for folder in ["app/a/", "app/own/", "app/z/"] {
        fill(server, folder, 70, "v");
    }
    let [root, team] = add_team(server, "app/own/");
    let before = root.delete("app/");
    let error = team.is_refused(&["--to", &before]);
    let expected = "can't write 140 of these 210 keys, such as \"app/a/00000\"";
    assert!(error.contains(expected), "{error}");
    team.revert(&["--to", &before, "--only-writable"]);
    assert_eq!([team.count("app/own/"), team.count("app/")], [70, 70]);
    let error = team.is_refused(&["--to", &before, "--only-writable"]);
    assert!(error.contains("can't write any"), "{error}");
}

#[test]
fn forbidden_keys_stop_a_revert_unless_they_are_left_out() {
    assert_leaves_out_forbidden_keys(&Server::started(&FLAGS));
}

#[test]
#[ignore = "needs etcd"]
fn revert_checks_the_permissions_on_etcd() {
    assert_leaves_out_forbidden_keys(&Server::start(
        command(&etcd()),
        &["--name=old", "--bcrypt-cost=4"],
    ));
}

#[test]
#[ignore = "needs the last release"]
fn revert_checks_the_permissions_and_quotas_of_7f174d5() {
    let mut program = command(&cached("released-7f174d5"));
    program.arg("serve");
    let server = Server::start(program, &FLAGS);
    assert_leaves_out_forbidden_keys(&server);
    let root = User(&server, "root");
    root.text(&["quota", "set", "app/", "1MB"]);
    assert_asks_for_room(root);
}

#[test]
fn key_whose_lease_has_forbidden_keys_is_forbidden() {
    let server = Server::started(&FLAGS);
    let granted = server.text(&["lease", "grant", "600"]);
    let lease = granted.split(' ').nth(1).unwrap();
    for key in ["app/other", "app/own/leased"] {
        server.text(&["put", key, "v", "--lease", lease]);
    }
    let [root, team] = add_team(&server, "app/own/");
    let before = root.delete("app/own/");
    let error = team.is_refused(&["--to", &before, "--include-locks"]);
    assert!(error.contains("can't write \"app/own/leased\""), "{error}");
}

#[test]
fn undo_neither_fills_the_cluster_nor_begins_under_its_alarm() {
    let mut server = Server::started(&["--quota-backend-bytes=1MB"]);
    fill(&server, "app/", 200, &"v".repeat(3000));
    let root = User(&server, "");
    let before = root.delete("app/");
    let error = root.is_refused(&["--to", &before]);
    assert!(error.contains("--quota-backend-bytes to 1.3 MB"), "{error}");
    assert_eq!(root.text(&["alarm", "list"]), "");
    while (root.output(&["put", "other", &"v".repeat(100_000)]).status).success() {}
    assert!(root.is_refused(&["--to", &before]).contains("NOSPACE"));

    server.restart_with(serve(), &["--quota-backend-bytes=2MB"]);
    server.becomes_ready();
    let root = User(&server, "");
    root.text(&["alarm", "disarm"]);
    root.revert(&["--to", &before]);
    assert_eq!(root.count("app/"), 200);
}

#[test]
fn doctor_names_the_deletion_that_a_compaction_would_make_permanent_until_it_is_undone() {
    let server = Server::started(&FLAGS);
    let root = User(&server, "");
    fill(&server, "app/", 20, &"v".repeat(851));
    root.text(&["quota", "set", "app/", "20kB"]);
    fill(&server, "other/", 100, "");
    root.delete("app/");
    // Neither a larger deletion nor many smaller ones may hide it.
    root.delete("other/");
    for folder in 0..12 {
        root.text(&["put", &format!("{folder}/key"), ""]);
        root.delete(&format!("{folder}/"));
    }
    let report = || String::from_utf8(root.output(&["doctor"]).stdout).unwrap();
    let text = report();
    let named = "deleted 20 keys under app/. To undo that before you compact: quorate ";
    let (_, rest) = text.split_once(named).expect(&text);
    let words = rest.lines().next().unwrap().split(' ');
    let words = words.skip_while(|it| *it != "revert").chain(["--yes"]);
    root.text(&Vec::from_iter(words));
    assert_eq!(root.count("app/"), 20);
    let text = report();
    assert!(text.contains("[prefix-quota-low]"), "{text}");
    assert!(!text.contains(named), "{text}");
}
