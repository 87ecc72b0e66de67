//! Rolling upgrades from the first release. Also covers the errors that the first release reports once the cluster's
//! feature level is too high for it (`mvcc/cluster/feature_level.rs`).

use crate::harness::auth::put;
use crate::harness::eventually;
use crate::harness::process::{BINARY, Place, Server, cached, command};
use quorate::proto::etcdserverpb::auth_client::AuthClient;
use quorate::proto::etcdserverpb::kv_client::KvClient;
use quorate::proto::etcdserverpb::{AuthUserAddRequest, AuthenticateRequest, DeleteRangeRequest};
use quorate::proto::peer::InspectRequest;
use quorate::proto::peer::peer_client::PeerClient;
use quorate::proto::quorate::LogOutRequest;
use quorate::proto::quorate::session_client::SessionClient;
use quorate_base::types::PRIVATE_TOKEN;
use quorate_store::mvcc::feature_level::KNOWN;
use rustix::process::Signal;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::Command;
use tonic::{Code, Request, Status};

fn released() -> PathBuf {
    cached("released-d5ad30e")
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

/// The feature level that a member reports.
async fn level(member: &Server) -> Option<u32> {
    let peer = PeerClient::connect(member.place.peer_url.clone()).await;
    let seen = peer.ok()?.inspect(InspectRequest::default()).await;
    Some(seen.ok()?.into_inner().level)
}

/// One field of the `status` command's output.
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

async fn assert_retains_history(member: &Server) {
    eventually("history that survives a compaction", async || {
        for value in ["then", "now"] {
            member.text(&["put", "past", value]);
        }
        let history = member.text(&["history", "past", "--limit", "1000000"]);
        let revisions = history.lines().map(|line| line.split_whitespace().next());
        let revisions: Vec<&str> = revisions.flatten().collect();
        member.text(&["compaction", revisions[0]]);
        let mut diff = member.client();
        diff.args(["diff", "past", "--from", revisions[1], "--to", revisions[0]]);
        (diff.output().unwrap().stdout == b"~ past\n").then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs a released program"]
async fn feature_level_rises_when_the_last_member_is_upgraded() {
    let released = released();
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
        members[number].restart_with(serve(new), &words(&flags));
        members[number].becomes_ready();
        for (at, member) in members.iter().enumerate() {
            let value = format!("{number} by {at}");
            assert_eq!(member.text(&["put", "who", &value]), "OK\n");
            assert_eq!(members[2].text(&["get", "who"]), format!("who\n{value}\n"));
        }
    }
    // An upgraded leader logs which member it is waiting for.
    let leader = eventually("a leader", async || members.iter().position(leads)).await;
    let leader = if leader == 2 {
        members[2].text(&["move-leader", &field(&members[0], 1)]);
        0
    } else {
        leader
    };
    members[leader].wait_for_log("(supports level 0)");
    assert_eq!(level(&members[leader]).await, Some(0));
    assert_eq!(members[2].text(&["put", "who", "n3"]), "OK\n");
    // Auth is unavailable, because the old member doesn't support users.
    let refused = add_user(&members[leader]).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("feature level"), "{refused}");

    assert!(
        !has_line(),
        "the old member cannot read the archive's command"
    );

    let flags_of_third = keeping(names[2]);
    members[2].restart_with(serve(new), &words(&flags_of_third));
    members[2].becomes_ready();
    for member in &members {
        reaches(member, KNOWN).await;
    }

    add_user(&members[2]).await.unwrap();
    eventually("the archive to begin", async || has_line().then_some(())).await;
    // Undo retention is now enabled too. It had to wait, because the old member would not have accounted for the
    // retained history.
    assert_retains_history(&members[0]).await;

    // A member that joins with the old binary gets an error that asks for an upgrade. After the upgrade, it can join.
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
    let said = late.remaining_log().join("\n");
    assert!(said.contains("newer") && said.contains("upgrade"), "{said}");
    late.spawn_again(serve(new), &words(&joining));
    late.becomes_ready();
    reaches(&late, KNOWN).await;
    assert_eq!(late.text(&["get", "who"]), "who\nn3\n");
}

#[test]
#[ignore = "needs a released program"]
fn released_program_refuses_data_with_a_higher_feature_level() {
    let released = released();
    let mut member = Server::started(&[]);
    member.wait_for_log("enabled feature level");
    assert_eq!(member.text(&["put", "a", "1"]), "OK\n");
    member.restart_with(serve(&released), &[]);
    let said = member.remaining_log().join("\n");
    assert!(said.contains("newer"), "{said}");
    member.spawn_again(serve(Path::new(BINARY)), &[]);
    member.becomes_ready();
    assert_eq!(member.text(&["get", "a"]), "a\n1\n");
}

#[test]
#[ignore = "needs a released program"]
fn revert_works_against_a_member_that_lacks_the_diff_call() {
    let released = released();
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

fn has_segments(member: &Server, suffix: &str) -> bool {
    let mut files = member.place.data_dir.join("member/log").read_dir().unwrap();
    files.any(|it| it.unwrap().path().extension().unwrap() == suffix)
}

#[tokio::test]
#[ignore = "needs a released program"]
async fn member_can_return_to_5583af4_until_the_level_rises_and_its_segments_are_renamed() {
    let (old, new) = (&cached("released-5583af4"), Path::new(BINARY));
    // One slow sync must not move leadership.
    let serve = |program: &Path| {
        let mut command = serve(program);
        command.arg("--election-timeout=2000");
        command
    };
    let (mut members, flags) = Server::three(|| serve(old));
    let switch = |members: &mut [Server], number: usize, program: &Path| {
        members[number].restart_with(serve(program), &words(&flags[number]));
        members[number].becomes_ready();
        members[number].text(&["put", "last", &number.to_string()]);
    };
    for program in [new, old, new] {
        switch(&mut members, 0, program);
        assert!(!has_segments(&members[0], "seg"));
    }
    // Leadership moves between the releases in both directions.
    for next in [0, 1, 0] {
        let leader = eventually("a leader", async || members.iter().position(leads)).await;
        members[leader].text(&["move-leader", &field(&members[next], 1)]);
        members[next].text(&["put", "leader", "moved"]);
    }
    switch(&mut members, 1, new);
    switch(&mut members, 2, new);
    eventually("the new suffix", async || {
        (!members.iter().any(|it| has_segments(it, "log"))).then_some(())
    })
    .await;
    // After a kill, the state on disk doesn't show the level yet. Only the directory's format keeps the old program out.
    members[0].kill();
    members[0].spawn_again(serve(old), &words(&flags[0]));
    members[0].wait_for_log("the data directory has format 2");
    members[0].child.wait().unwrap();
    members[0].spawn_again(serve(new), &words(&flags[0]));
    members[0].becomes_ready();
    assert_eq!(members[0].text(&["get", "last"]), "last\n2\n");
}

#[test]
#[ignore = "needs a released program"]
fn diff_shows_a_changed_lease_on_a_member_that_compares_only_values() {
    let member = Server::start(serve(&cached("released-5583af4")), &[]);
    member.text(&["put", "k", "v"]);
    member.text(&["put", "k", "v", "--ttl", "600"]);
    assert_eq!(member.text(&["diff", "k", "--from", "2"]), "~ k\n");
}

/// Below level 14, each release must cope with the other's way to leave out a reply.
#[tokio::test]
#[ignore = "needs a released program"]
async fn large_replies_reach_their_clients_beside_651d2e4() {
    let (old, new) = (&cached("released-651d2e4"), Path::new(BINARY));
    let serve = |program: &Path| {
        let mut command = serve(program);
        command.arg("--election-timeout=2000");
        command
    };
    let (mut members, flags) = Server::three(|| serve(old));
    reaches(&members[0], 13).await;
    // As a leader, this member has room for 1 MiB of other members' replies.
    let mut small = serve(new);
    small.arg("--memory-limit-bytes=67108864");
    members[0].restart_with(small, &words(&flags[0]));
    members[1].restart_with(serve(new), &words(&flags[1]));
    members[..2].iter().for_each(Server::becomes_ready);
    let value = "v".repeat(1_500_000);
    for (next, origin, keys) in [(0, 2, 2), (0, 1, 2), (2, 1, 46)] {
        let leader = eventually("a leader", async || members.iter().position(leads)).await;
        members[leader].text(&["move-leader", &field(&members[next], 1)]);
        let endpoint = format!("http://{}", members[origin].place.endpoint);
        let kv = KvClient::connect(endpoint).await.unwrap();
        let mut kv = kv.max_decoding_message_size(usize::MAX);
        for number in 0..keys {
            kv.put(put(&format!("k{number}"), &value)).await.unwrap();
        }
        let delete = DeleteRangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            prev_kv: true,
        };
        let deleted = kv.delete_range(delete).await.unwrap().into_inner();
        assert_eq!(deleted.prev_kvs.len(), keys);
        assert!(deleted.prev_kvs.iter().all(|it| it.value == value));
    }
    assert_eq!(level(&members[0]).await, Some(13));
    members[2].restart_with(serve(new), &words(&flags[2]));
    reaches(&members[2], KNOWN).await;
}

/// The older member can't read the command that ends a token.
#[tokio::test]
#[ignore = "needs a released program"]
async fn logout_ends_a_token_only_once_6fea425_is_gone() {
    let (old, new) = (&cached("released-6fea425"), Path::new(BINARY));
    let (mut members, flags) = Server::three(|| serve(old));
    reaches(&members[0], 14).await;
    members[0].text(&["user", "add", "root:secret"]);
    members[0].text(&["auth", "enable"]);
    let upgrade = |members: &mut [Server], number: usize| {
        members[number].restart_with(serve(new), &words(&flags[number]));
        members[number].becomes_ready();
    };
    upgrade(&mut members, 0);
    upgrade(&mut members, 1);
    let urls = Vec::from_iter(
        members
            .iter()
            .map(|it| format!("http://{}", it.place.endpoint)),
    );
    let log_in = async |member: usize| {
        let mut request = Request::new(AuthenticateRequest {
            name: "root".to_owned(),
            password: "secret".to_owned(),
        });
        request
            .metadata_mut()
            .insert(PRIVATE_TOKEN, "true".parse().unwrap());
        let mut auth = AuthClient::connect(urls[member].clone()).await.unwrap();
        auth.authenticate(request).await.unwrap().into_inner().token
    };
    let log_out = async |token: &str| {
        let mut session = SessionClient::connect(urls[0].clone()).await.unwrap();
        let request = with_token(
            token,
            LogOutRequest {
                token: token.to_owned(),
            },
        );
        session.log_out(request).await.unwrap().into_inner().ended
    };
    let write = async |member: usize, token: &str| {
        let mut kv = KvClient::connect(urls[member].clone()).await.unwrap();
        kv.put(with_token(token, put("k", "v"))).await.map(drop)
    };
    // The older member ignores the request for a private token.
    let (private, shared) = (log_in(0).await, log_in(2).await);
    assert!(!log_out(&private).await);
    write(2, &private).await.unwrap();

    upgrade(&mut members, 2);
    reaches(&members[0], KNOWN).await;
    assert_eq!(
        [log_out(&private).await, log_out(&shared).await],
        [true, false]
    );
    for (member, server) in members.iter().enumerate() {
        write(member, &shared).await.unwrap();
        // This read waits until the member has applied the logout.
        server.text(&["--user=root:secret", "get", "k"]);
        let refused = write(member, &private).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated);
    }
}

fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert("token", token.parse().unwrap());
    request
}

#[tokio::test]
async fn removal_beside_a_frozen_member_is_refused() {
    assert_removal_needs_answers(Path::new(BINARY)).await;
}

#[tokio::test]
#[ignore = "needs a released program"]
async fn removal_beside_a_frozen_member_is_refused_with_followers_of_6fea425() {
    assert_removal_needs_answers(&cached("released-6fea425")).await;
}

async fn assert_removal_needs_answers(followers: &Path) {
    let started = Cell::new(0);
    let (members, _) = Server::three(|| {
        let is_first = started.replace(started.get() + 1) == 0;
        let mut command = serve(if is_first {
            Path::new(BINARY)
        } else {
            followers
        });
        command.arg("--election-timeout=2000");
        command
    });
    let ids = Vec::from_iter(members.iter().map(|it| field(it, 1)));
    let leader = eventually("a leader", async || members.iter().position(leads)).await;
    members[leader].text(&["move-leader", &ids[0]]);
    // This works once all members count as healthy.
    let (url, mut add) = (Place::new().peer_url, members[0].client());
    add.args(["member", "add", "l", "--learner", "--peer-urls", &url]);
    let added = eventually("a healthy cluster", async || {
        add.output().ok().filter(|it| it.status.success())
    });
    let added = String::from_utf8(added.await.stdout).unwrap();
    let learner = added.split_whitespace().nth(1).unwrap();

    members[2].signal(Signal::STOP);
    for (asked, removed) in [(1, 1), (0, 0)] {
        let (error, _) = members[asked].fails(&["member", "remove", &ids[removed]]);
        assert!(error.contains("unhealthy cluster"), "{error}");
    }
    for id in [learner, &ids[2]] {
        members[1].text(&["member", "remove", id]);
        members[1].text(&["put", "k", id]);
    }
}
