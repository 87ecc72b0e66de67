//! `--join`: whom a cluster admits, whose place a newcomer takes, and who may come back.

use crate::harness::process::{Place, Server, TIMEOUT, serve};
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

/// Members that admit anyone, and wait only briefly for a silent member.
fn open() -> Command {
    let mut program = serve();
    program.args([
        "--allow-unproven-join",
        "--replace-after=2s",
        "--remove-after=3s",
    ]);
    program
}

fn join(mut program: Command, name: &str, contact: &Server) -> Server {
    program.args(["--name", name, "--join", &contact.place.peer_url]);
    Server::spawn(program, Place::new(), &[])
}

/// The names in the output of `member list`, sorted. Those of members without a vote are in parentheses.
pub fn roles(list: &str) -> String {
    let rows = list.lines().map(|it| Vec::from_iter(it.split(", ")));
    let mut names = Vec::from_iter(rows.map(|row| (row[2], row[5] == "true")));
    names.sort_unstable();
    let shown = names.iter().map(|(name, is_learner)| match is_learner {
        true => format!("({name})"),
        false => (*name).to_owned(),
    });
    Vec::from_iter(shown).join(" ")
}

#[track_caller]
fn wait_for_roles(server: &Server, expected: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let output = server.client().args(["member", "list"]).output().unwrap();
        let found = roles(str::from_utf8(&output.stdout).unwrap());
        if found == expected {
            return;
        }
        assert!(Instant::now() < deadline, "{found}, not {expected}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn id_of(server: &Server, name: &str) -> String {
    let list = server.text(&["member", "list"]);
    let row = list.lines().find(|it| it.contains(&format!(", {name}, ")));
    row.unwrap().split(',').next().unwrap().to_owned()
}

#[test]
fn newcomer_needs_allow_join_and_the_root_password() {
    let dir = tempfile::tempdir().unwrap();
    let [right, wrong] = ["right", "wrong"].map(|password| {
        let file = dir.path().join(password);
        fs::write(&file, password).unwrap();
        format!("--root-password-file={}", file.display())
    });
    let mut first = Server::started(&[]);
    first.run(&["put", "k", "v"]);
    let mut second = join(serve(), "n1", &first);
    second.wait_for_log("started without --allow-join");
    first.restart_with(serve(), &["--allow-join"]);
    second.wait_for_log("cannot verify a newcomer");
    first.restart_with(serve(), &["--allow-join", "--bcrypt-cost=4", &right]);
    second.wait_for_log("requires root's password");
    let contact = format!("--join={}", first.place.peer_url);
    second.restart_with(serve(), &["--name=n1", &contact, &wrong]);
    second.wait_for_log("root password differs");
    assert!(
        !second
            .place
            .data_dir
            .join("member")
            .join("identity.json")
            .exists()
    );

    second.restart_with(serve(), &["--name=n1", &contact, &right]);
    second.becomes_ready();
    let as_root = |words: &[&str]| second.text(&[&["--user=root:right"], words].concat());
    assert_eq!(as_root(&["get", "k"]), "k\nv\n");
    assert_eq!(roles(&as_root(&["member", "list"])), "default (n1)");
}

#[test]
fn newcomer_that_was_given_a_client_url_says_so() {
    let first = Server::started(&[]);
    let flags = [
        "--name=n1",
        &format!("--join=http://{}", first.place.endpoint),
    ];
    Server::spawn(serve(), Place::new(), &flags).wait_for_log("this is not a peer port");
}

#[test]
fn member_that_was_added_by_hand_joins_without_proof() {
    let (first, place) = (Server::started(&[]), Place::new());
    first.gets_all_features();
    let add = [
        "member",
        "add",
        "n1",
        "--replica",
        "--peer-urls",
        &place.peer_url,
    ];
    assert!(first.client().args(add).output().unwrap().status.success());
    let flags = ["--name=n1", "--join", &first.place.peer_url];
    Server::spawn(serve(), place, &flags).becomes_ready();
    wait_for_roles(&first, "default (n1)");
}

#[test]
fn member_that_never_started_is_removed_by_its_name() {
    let (first, places) = (Server::started(&[]), [Place::new(), Place::new()]);
    first.gets_all_features();
    let succeeds = |words: &[&str]| {
        first
            .client()
            .args(words)
            .output()
            .unwrap()
            .status
            .success()
    };
    let [voter, replica] = places
        .each_ref()
        .map(|it| format!("--peer-urls={}", it.peer_url));
    assert!(succeeds(&["member", "add", "db1", &voter]));
    assert!(succeeds(&["member", "add", "spare", "--replica", &replica]));
    assert!(!succeeds(&["member", "remove", "other"]));
    assert!(succeeds(&["member", "remove", "db1"]));
    wait_for_roles(&first, "() default");
    assert!(succeeds(&["member", "remove", "spare"]));
    wait_for_roles(&first, "default");
}

#[test]
#[ignore = "slow"]
fn newcomer_inherits_the_vote_of_the_silent_member_with_its_name_or_address() {
    let (mut servers, flags) = Server::three(open);
    let before = ["n1", "n2"].map(|name| id_of(&servers[0], name));
    let twin = join(open(), "n2", &servers[0]);
    twin.wait_for_log("has this name but different data");
    servers[2].kill();
    twin.becomes_ready();

    servers[1].kill();
    fs::remove_dir_all(&servers[1].place.data_dir).unwrap();
    let contact = format!("--join={}", servers[0].place.peer_url);
    // The survivors are a majority only if the twin has got its vote.
    servers[1].spawn_again(open(), &["--name=n3", &flags[1][1], &contact]);
    servers[1].becomes_ready();
    wait_for_roles(&servers[0], "n0 n2 n3");
    let after = ["n3", "n2"].map(|name| id_of(&servers[0], name));
    assert!(after.iter().all(|id| !before.contains(id)));

    servers[2].spawn_again(open(), &[&flags[2][0], &flags[2][1]]);
    servers[2].wait_for_log("permanently removed");
    assert!(servers[2].child.wait().unwrap().success());
}

#[test]
#[ignore = "slow"]
fn silent_replica_is_removed_and_rejoins_but_an_operators_removal_is_final() {
    let first = Server::start(open(), &["--name=n0"]);
    let [mut one, mut two] = ["n1", "n2"].map(|name| join(open(), name, &first));
    one.becomes_ready();
    two.becomes_ready();
    let old = id_of(&first, "n1");
    one.kill();
    wait_for_roles(&first, "n0 (n2)");
    two.kill();
    // Without `--join`, like a founder that has become a replica.
    one.spawn_again(open(), &["--name=n1"]);
    one.becomes_ready();
    assert_ne!(id_of(&first, "n1"), old);
    wait_for_roles(&first, "n0 (n1)");
    one.wait_for_log("deleted the previous member's data");

    one.kill();
    first.run(&["member", "remove", "n1"]);
    let flags = ["--name=n1", "--join", &first.place.peer_url];
    // The first start learns of the removal, and the second remembers it.
    for _ in 0..2 {
        one.spawn_again(open(), &flags);
        let log = one.remaining_log().join("\n");
        assert!(log.contains("permanently removed"), "{log}");
    }
    wait_for_roles(&first, "n0");
}
