//! Clusters in which some members run the previous release.

use super::last_release::{self, serve};
use crate::harness::auth::put;
use crate::harness::eventually;
use crate::harness::process::{BINARY, Place, Server, failure};
use quorate::proto::etcdserverpb::AuthenticateRequest;
use quorate::proto::etcdserverpb::auth_client::AuthClient;
use quorate::proto::etcdserverpb::kv_client::KvClient;
use quorate::proto::peer::InspectRequest;
use quorate::proto::peer::peer_client::PeerClient;
use quorate::proto::quorate::LogOutRequest;
use quorate::proto::quorate::session_client::SessionClient;
use quorate_base::types::PRIVATE_TOKEN;
use quorate_store::mvcc::feature_level::{FLOOR, KNOWN, LOGOUT, PREVIOUS};
use rustix::process::Signal;
use std::cell::Cell;
use std::path::Path;
use tonic::{Code, Request};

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

#[tokio::test]
#[ignore = "needs a released program"]
async fn logout_and_quotas_wait_until_the_upgrade_from_7f174d5_at_level_14_is_finished() {
    Box::pin(assert_logout_and_quotas_need_their_level(FLOOR)).await;
}

#[tokio::test]
#[ignore = "needs a released program"]
async fn logout_and_quotas_work_beside_7f174d5_at_level_15() {
    Box::pin(assert_logout_and_quotas_need_their_level(PREVIOUS)).await;
}

async fn log_in(url: &str, is_private: bool) -> String {
    let mut request = Request::new(AuthenticateRequest {
        name: "root".to_owned(),
        password: "secret".to_owned(),
    });
    if is_private {
        let yes = "true".parse().unwrap();
        request.metadata_mut().insert(PRIVATE_TOKEN, yes);
    }
    let mut auth = AuthClient::connect(url.to_owned()).await.unwrap();
    auth.authenticate(request).await.unwrap().into_inner().token
}

async fn assert_logout_and_quotas_need_their_level(old_level: u32) {
    let new = Path::new(BINARY);
    let (mut members, flags) = last_release::three(old_level);
    reaches(&members[0], old_level).await;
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
    let set_quota = |member: &Server| {
        let words = ["--user=root:secret", "quota", "set", "q/", "1MB"];
        member.client().args(words).output().unwrap()
    };
    let (private, shared) = (log_in(&urls[0], true).await, log_in(&urls[2], false).await);
    write(2, &private).await.unwrap();
    if old_level < LOGOUT {
        assert!(!log_out(&private).await);
        write(2, &private).await.unwrap();
        upgrade(&mut members, 2);
        assert!(!log_out(&private).await);
        let (error, _) = failure(&set_quota(&members[0]));
        assert!(error.contains("quorate upgrade finish"), "{error}");
        members[0].text(&["--user=root:secret", "upgrade", "finish"]);
        reaches(&members[0], KNOWN).await;
    }
    let output = set_quota(&members[0]);
    assert!(output.status.success(), "{output:?}");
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

#[tokio::test]
#[ignore = "needs a released program"]
async fn new_cluster_with_members_of_7f174d5_goes_to_their_level() {
    let old = last_release::program();
    for old_members in [1, 2] {
        let started = Cell::new(0);
        let (members, _) = Server::three(|| {
            let is_old = started.replace(started.get() + 1) >= 3 - old_members;
            serve(if is_old {
                old.as_path()
            } else {
                Path::new(BINARY)
            })
        });
        for member in &members {
            member.text(&["put", "k", "v"]);
            reaches(member, PREVIOUS).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs a released program"]
async fn replicas_wait_until_the_upgrade_from_7f174d5_is_finished() {
    let (mut members, flags) = last_release::three(PREVIOUS);
    let url = Place::new().peer_url;
    let add = ["member", "add", "n3", "--replica", "--peer-urls", &url];
    for number in 0..3 {
        members[number].restart_with(serve(Path::new(BINARY)), &words(&flags[number]));
        members[number].becomes_ready();
        members[0].text(&["put", "k", "v"]);
        for change in [
            &add[..],
            &["member", "demote", "n1"],
            &["member", "swap", "n1", "n2"],
        ] {
            let (error, _) = failure(&members[0].client().args(change).output().unwrap());
            assert!(error.contains("quorate upgrade finish"), "{error}");
        }
    }
    members[0].text(&["upgrade", "finish"]);
    members[1].text(&add);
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
async fn removal_beside_a_frozen_member_is_refused_with_followers_of_7f174d5() {
    assert_removal_needs_answers(&last_release::program()).await;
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
    // Retry, because adding a member works only once all members count as healthy.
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
