//! Members of the first release beside those of this program, as while a cluster is upgraded, and what the older program
//! says once the cluster is beyond it (`mvcc/cluster/feature_level.rs`).
//!
//! The released program is no part of the checkout. `scripts/test upgrade` brings it to where it is looked for; without
//! it there is nothing to run beside, and the stories say so and end.

use crate::common::eventually;
use crate::common::process::{BINARY, Place, Server, command};
use quorate::mvcc::feature_level::KNOWN;
use quorate::proto::etcdserverpb::AuthUserAddRequest;
use quorate::proto::etcdserverpb::auth_client::AuthClient;
use quorate::proto::peer::InspectRequest;
use quorate::proto::peer::peer_client::PeerClient;
use std::path::{Path, PathBuf};
use std::process::Command;
use tonic::{Code, Status};

fn released() -> Option<PathBuf> {
    let cache = std::env::var("QUORATE_CACHE").map(PathBuf::from);
    let home = std::env::var("HOME").map(|home| Path::new(&home).join(".cache/quorate"));
    let home = home.unwrap_or_default();
    let places = [cache.unwrap_or_default(), home.join("ci"), home];
    let mut programs = places.iter().map(|place| place.join("released-d5ad30e"));
    let program = programs.find(|program| program.is_file());
    if program.is_none() {
        println!("not run: the released program is not here");
    }
    program
}

fn serve(program: &Path) -> Command {
    let mut member = command(program);
    member.arg("serve");
    member
}

fn flags(name: &str, places: &[(&str, &str)], state: &str) -> Vec<String> {
    let cluster: Vec<_> = places
        .iter()
        .map(|(name, url)| format!("{name}={url}"))
        .collect();
    let cluster = cluster.join(",");
    let flags = ["--name", name, "--initial-cluster", &cluster];
    let mut flags = flags.map(ToOwned::to_owned).to_vec();
    flags.extend(["--initial-cluster-state".to_owned(), state.to_owned()]);
    flags
}

fn words(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

/// The feature level as a member has it.
async fn level(member: &Server) -> Option<u32> {
    let peer = PeerClient::connect(member.place.peer_url.clone()).await;
    let seen = peer.ok()?.inspect(InspectRequest::default()).await;
    Some(seen.ok()?.into_inner().level)
}

/// What `status` says of a member.
fn field(member: &Server, number: usize) -> String {
    let status = member.text(&["status"]);
    status.split(", ").nth(number).unwrap().to_owned()
}

fn leads(member: &Server) -> bool {
    field(member, 4) == "true"
}

async fn reaches(member: &Server, wanted: u32) {
    eventually("a feature level", async || {
        (level(member).await? == wanted).then_some(())
    })
    .await;
}

async fn add_user(member: &Server) -> Result<(), Status> {
    let endpoint = format!("http://{}", member.place.endpoint);
    let mut auth = AuthClient::connect(endpoint).await.unwrap();
    let request = AuthUserAddRequest {
        name: "root".to_owned(),
        ..AuthUserAddRequest::default()
    };
    auth.user_add(request).await.map(drop)
}

async fn keeps_its_past(member: &Server) {
    eventually("a past that outlives a compaction", async || {
        for value in ["then", "now"] {
            member.text(&["put", "past", value]);
        }
        let told = member.text(&["history", "past", "--limit", "1000000"]);
        let revisions = told.lines().map(|line| line.split_whitespace().next());
        let revisions: Vec<&str> = revisions.flatten().collect();
        member.text(&["compaction", revisions[0]]);
        let mut diff = member.client();
        diff.args(["diff", "past", "--from", revisions[1], "--to", revisions[0]]);
        (diff.output().unwrap().stdout == b"~ past\n").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_feature_level_begins_when_the_last_member_is_upgraded() {
    let Some(released) = released() else { return };
    let (old, new) = (released.as_path(), Path::new(BINARY));
    let places: Vec<Place> = (0..3).map(|_| Place::new()).collect();
    let urls: Vec<String> = places.iter().map(|place| place.peer_url.clone()).collect();
    let names = ["n1", "n2", "n3"];
    let listed: Vec<_> = names
        .into_iter()
        .zip(urls.iter().map(String::as_str))
        .collect();
    let flags_of = |name| flags(name, &listed, "new");
    let started = names.into_iter().zip(places).map(|(name, place)| {
        let flags = flags_of(name);
        Server::spawn(serve(old), place, &words(&flags))
    });
    let mut members: Vec<Server> = started.collect();
    members.iter().for_each(Server::becomes_ready);
    assert_eq!(members[0].text(&["put", "who", "old"]), "OK\n");

    let bucket = tempfile::tempdir().unwrap();
    let archive = format!("--archive=file://{}", bucket.path().display());
    let has_line = || {
        let mut entries = bucket.path().read_dir().unwrap();
        entries.any(|entry| entry.unwrap().path().is_dir())
    };
    let newer = ["--undo-retention=1h".to_owned(), archive];
    let keeping = |name| [&flags_of(name)[..], &newer].concat();
    for number in 0..2 {
        let flags = keeping(names[number]);
        members[number].give_way_to(serve(new), &words(&flags));
        members[number].becomes_ready();
        for (at, member) in members.iter().enumerate() {
            let value = format!("{number} by {at}");
            assert_eq!(member.text(&["put", "who", &value]), "OK\n");
            assert_eq!(members[2].text(&["get", "who"]), format!("who\n{value}\n"));
        }
    }
    // A leader of the new program says whom it waits for.
    let leader = eventually("a leader", async || members.iter().position(leads)).await;
    let leader = if leader == 2 {
        members[2].text(&["move-leader", &field(&members[0], 1)]);
        0
    } else {
        leader
    };
    members[leader].says_in_its_log("(supports level 0)");
    assert_eq!(level(&members[leader]).await, Some(0));
    assert_eq!(members[2].text(&["put", "who", "n3"]), "OK\n");
    // The old member would not know what a user is.
    let refused = add_user(&members[leader]).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("feature level"), "{refused}");

    assert!(
        !has_line(),
        "the old member cannot read the archive's command"
    );

    let flags_of_third = keeping(names[2]);
    members[2].give_way_to(serve(new), &words(&flags_of_third));
    members[2].becomes_ready();
    for member in &members {
        reaches(member, KNOWN).await;
    }

    add_user(&members[2]).await.unwrap();
    eventually("the archive to begin", async || has_line().then_some(())).await;
    // And would not have counted what is kept behind a compaction.
    keeps_its_past(&members[0]).await;

    // Who comes now with the older program is told what to do, and may then come.
    let place = Place::new();
    let url = place.peer_url.clone();
    eventually("a healthy cluster", async || {
        let mut client = members[0].client();
        client.args(["member", "add", "n4"]);
        client.arg(format!("--peer-urls={url}"));
        client.output().unwrap().status.success().then_some(())
    })
    .await;
    let listed = [&listed[..], &[("n4", url.as_str())]].concat();
    let joining = flags("n4", &listed, "existing");
    let mut late = Server::spawn(serve(old), place, &words(&joining));
    let said = late.last_words().join("\n");
    assert!(said.contains("newer") && said.contains("upgrade"), "{said}");
    late.spawn_again(serve(new), &words(&joining));
    late.becomes_ready();
    reaches(&late, KNOWN).await;
    assert_eq!(late.text(&["get", "who"]), "who\nn3\n");
}

#[test]
fn the_released_program_leaves_a_raised_state_alone() {
    let Some(released) = released() else { return };
    let mut member = Server::started(&[]);
    member.says_in_its_log("enabled feature level");
    assert_eq!(member.text(&["put", "a", "1"]), "OK\n");
    member.give_way_to(serve(&released), &[]);
    let said = member.last_words().join("\n");
    assert!(said.contains("newer version"), "{said}");
    member.spawn_again(serve(Path::new(BINARY)), &[]);
    member.becomes_ready();
    assert_eq!(member.text(&["get", "a"]), "a\n1\n");
}

#[test]
fn revert_works_on_a_member_that_cannot_compute_the_plan() {
    let Some(released) = released() else { return };
    let member = Server::start(serve(&released), &[]);
    member.text(&["put", "a/1", "old"]);
    member.text(&["put", "a/2", "old"]);
    member.text(&["del", "a/1"]);
    member.text(&["put", "a/2", "new"]);
    member.text(&["put", "a/3", "new"]);
    let diff = member.text(&["diff", "--prefix", "a/", "--from", "3"]);
    assert_eq!(diff, "- a/1\n~ a/2\n+ a/3\n");
    member.text(&["revert", "--prefix", "a/", "--to", "3", "--yes"]);
    assert_eq!(
        member.text(&["get", "--prefix", "a/"]),
        "a/1\nold\na/2\nold\n"
    );
}
