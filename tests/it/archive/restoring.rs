//! Which moment a restore arrives at, and what it says about a damaged archive.

use super::{Archive, QUICK, between, caught_up, shows, succeeded};
use crate::common::eventually;
use crate::common::process::{PATIENCE, Place, Server, failure, serve};
use futures_util::future::join_all;
use quorate::client::Client;
use quorate::env::Env;
use quorate::proto::etcdserverpb::PutRequest;
use std::path::Path;
use std::process::Command;

fn restored(archive: &Archive, flags: &[&str]) -> (Server, String) {
    let place = Place::new();
    let data_dir = format!("--data-dir={}", place.data_dir.display());
    let cluster = format!("--initial-cluster=default={}", place.peer_url);
    let own = [
        &data_dir,
        &cluster,
        "--initial-advertise-peer-urls",
        &place.peer_url,
    ];
    let report = succeeded(archive.run(&["snapshot", "restore"], &[&own, flags].concat()));
    let member = Server::spawn(serve(), place, &[]);
    member.becomes_ready();
    (member, report)
}

/// A member that has sent `k1` to `k4`, at the revisions 2 to 5, in an object each.
async fn four_keys(archive: &Archive) -> Server {
    let member = Server::start(archive.member(), &[QUICK]);
    for key in ["k1", "k2", "k3", "k4"] {
        caught_up(&member).await;
        member.text(&["put", key, "v"]);
    }
    caught_up(&member).await;
    member
}

fn keys(member: &Server, flags: &[&str]) -> String {
    member
        .text(&[&["get", "--prefix", "", "-w", "fields"], flags].concat())
        .lines()
        .filter(|line| {
            !["ClusterID", "MemberID", "\"Revision", "RaftTerm"]
                .iter()
                .any(|it| line.contains(it))
        })
        .collect()
}

#[tokio::test]
async fn every_revision_can_be_restored_even_from_the_middle_of_an_entry() {
    let archive = Archive::in_directory();
    let member = Server::start(archive.member(), &[QUICK]);
    caught_up(&member).await;
    let endpoints = std::slice::from_ref(&member.place.endpoint);
    let client = Client::new(&Env::real().network, endpoints, PATIENCE, PATIENCE);
    let put = |number: u32| PutRequest {
        key: format!("k{}", number % 7).into(),
        value: number.to_string().into(),
        ..PutRequest::default()
    };
    // Concurrent puts share log entries.
    for answer in join_all((0..200).map(|number| client.put(put(number)))).await {
        answer.unwrap();
    }
    caught_up(&member).await;
    for revision in ["1", "100", "101", "201"] {
        let (copy, report) = restored(&archive, &["--at", revision]);
        assert!(
            report.starts_with(&format!("restored revision {revision} ")),
            "{report}"
        );
        assert_eq!(keys(&copy, &[]), keys(&member, &["--rev", revision]));
    }
    let (sentence, _) = failure(&archive.try_restore(&["--at=202"]));
    assert!(sentence.contains("doesn't have revision 202"), "{sentence}");
}

#[tokio::test]
async fn a_time_brings_back_keys_users_leases_and_the_times_of_revisions() {
    let archive = Archive::in_directory();
    let member = four_keys(&archive).await;
    let lease = member.text(&["lease", "grant", "600"]);
    member.text(&[
        "put",
        "leased",
        "v",
        "--lease",
        between(&lease, "lease ", " "),
    ]);
    member.text(&["user", "add", "ann:secret"]);
    caught_up(&member).await;
    let (time, expected) = (chrono::Utc::now().to_rfc3339(), keys(&member, &[]));
    member.text(&["del", "--prefix", ""]);
    member.text(&["user", "delete", "ann"]);
    caught_up(&member).await;

    let (copy, report) = restored(&archive, &["--at", &time]);
    assert!(
        report.contains(" is revision 6, as of ") && report.contains(" on default's clock"),
        "{report}"
    );
    assert_eq!(keys(&copy, &[]), expected);
    assert_eq!(copy.text(&["user", "list"]), "ann\n");
    assert!(copy.text(&["lease", "list"]).starts_with("found 1 leases"));
    let time_of_k2 = between(
        &archive
            .logs()
            .iter()
            .map(|it| it.display().to_string())
            .collect::<Vec<_>>()
            .join("\n"),
        "-r3-",
        "\n",
    )
    .to_owned();
    let time_of_k2 =
        chrono::NaiveDateTime::parse_from_str(&time_of_k2, "%Y%m%dT%H%M%S%.3fZ").unwrap();
    let since = eventually("the times to be read", async || {
        let flags = [
            "diff",
            "--prefix",
            "k",
            "--from",
            &time_of_k2.and_utc().to_rfc3339(),
        ];
        let output = copy.client().args(flags).output().unwrap();
        output.status.success().then_some(output.stdout)
    });
    assert_eq!(since.await, b"+ k3\n+ k4\n");

    // Founders compare their origins, so that members with different moments refuse each other.
    let origin = |member: &Server| {
        let identity = std::fs::read(member.place.data_dir.join("member/identity.json"));
        serde_json::from_slice::<serde_json::Value>(&identity.unwrap()).unwrap()["origin"].clone()
    };
    let advice: Vec<_> = between(&report, "same state with: ", "\n")
        .split(' ')
        .collect();
    assert_eq!(origin(&restored(&archive, &advice).0), origin(&copy));
    assert_ne!(origin(&restored(&archive, &[]).0), origin(&copy));
}

#[tokio::test]
async fn a_missing_or_damaged_object_is_named_and_fails_the_proof() {
    let archive = Archive::in_directory();
    let member = four_keys(&archive).await;
    let logs = archive.logs();
    let third = logs
        .iter()
        .find(|it| it.file_name().unwrap().to_str().unwrap().contains("-r4-"))
        .unwrap();
    let mut bytes = std::fs::read(third).unwrap();
    let check = |cause: &str| {
        let (sentence, _) = failure(&archive.try_restore(&[]));
        assert!(
            sentence.contains(cause) && sentence.contains("(revision 3) with --entry "),
            "{sentence}"
        );
        let before =
            succeeded(archive.try_restore(&["--entry", between(&sentence, "--entry ", ",")]));
        assert!(before.starts_with("restored revision 3 "), "{before}");
        assert_eq!(failure(&archive.verify(&[])).1, 2);
    };
    bytes[12] ^= 1;
    std::fs::write(third, &bytes).unwrap();
    check("checksum mismatch");
    std::fs::remove_file(third).unwrap();
    check("are missing");
    let list = archive.list();
    assert!(
        list.contains("GAP") && list.contains("PROOF FAILED"),
        "{list}"
    );
    shows(&member, "quorate_archive_proof_failed", |it| it == 1.0).await;

    // The next format, with a valid checksum.
    bytes[8] += 1;
    let length = bytes.len() - 4;
    let sum = crc_fast::crc32_iscsi(&bytes[..length]);
    bytes[length..].copy_from_slice(&sum.to_le_bytes());
    std::fs::write(third, &bytes).unwrap();
    let (sentence, code) = failure(&archive.verify(&[]));
    assert!(
        sentence.contains("a newer version of Quorate") && code == 1,
        "{sentence}"
    );
}

#[tokio::test]
async fn two_clusters_on_one_url_keep_their_own_lines() {
    let archive = Archive::in_directory();
    let first = four_keys(&archive).await;
    let second = Server::start(archive.member(), &[QUICK]);
    caught_up(&second).await;
    let overlap = chrono::Utc::now() + chrono::TimeDelta::seconds(3);
    // Lines that overlap by less could be one cluster whose members' clocks differ.
    eventually("the lines to overlap", async || {
        first.text(&["put", "first", "v"]);
        (chrono::Utc::now() > overlap).then_some(())
    })
    .await;
    second.text(&["put", "second", "v"]);
    caught_up(&first).await;
    caught_up(&second).await;
    let (sentence, _) = failure(&archive.try_restore(&[]));
    assert!(sentence.contains("choose one with --line"), "{sentence}");
    let list = archive.list();
    let lines = list
        .lines()
        .filter_map(|line| Some(line.strip_prefix("line ")?.split_once(':')?.0));
    for (line, (member, other)) in lines.zip([(&first, &second), (&second, &first)]) {
        // A wrong endpoint is not a damaged archive.
        let flags = [
            "--line",
            line,
            "--endpoints",
            &other.place.endpoint,
            "--command-timeout=5s",
        ];
        let (sentence, code) = failure(&archive.verify(&flags));
        assert!(sentence.contains("that writes") && code == 1, "{sentence}");
        assert_eq!(
            keys(&restored(&archive, &["--line", line]).0, &[]),
            keys(member, &[])
        );
    }
}

#[tokio::test]
async fn a_volume_that_was_rolled_back_begins_a_new_line() {
    let archive = Archive::in_directory();
    let mut member = four_keys(&archive).await;
    let (now, then) = (
        member.place.data_dir.clone(),
        member.place.data_dir.with_extension("old"),
    );
    member.kill();
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([&now, &then])
            .status()
            .unwrap()
            .success()
    );
    // Both histories have the same terms and indexes.
    for key in ["abandoned", "kept"] {
        member.spawn_again(serve(), &[]);
        member.becomes_ready();
        member.text(&["put", key, "v"]);
        member.give_way_to(archive.member(), &[QUICK]);
        member.becomes_ready();
        caught_up(&member).await;
        if key == "abandoned" {
            // A member that has just restarted can report no lag before it has compared its log with the bucket.
            eventually("the upload of the abandoned key", async || {
                let report = archive.try_restore(&[]).stdout;
                report.starts_with(b"restored revision 6 ").then_some(())
            })
            .await;
            member.kill();
            std::fs::remove_dir_all(&now).unwrap();
            std::fs::rename(&then, &now).unwrap();
        }
    }
    member.says_in_its_log("the bucket has entries that this cluster doesn't");
    let list = archive.list();
    let line = between(list.rsplit_once("\nline").unwrap().1, " ", ":");
    assert_eq!(
        keys(&restored(&archive, &["--line", line]).0, &[]),
        keys(&member, &[])
    );
}

#[tokio::test]
async fn a_restore_warns_if_the_cluster_has_restarted_empty() {
    let archive = Archive::in_directory();
    drop(four_keys(&archive).await);
    let empty = Server::start(archive.member(), &[QUICK]);
    caught_up(&empty).await;
    let report = succeeded(archive.try_restore(&[]));
    let line = between(&report, "restore with --line ", "\n");
    let report = succeeded(archive.try_restore(&["--line", line]));
    assert!(report.starts_with("restored revision 5 "), "{report}");
    let (sentence, _) = failure(&archive.try_restore(&["--at=2999-01-01"]));
    assert!(sentence.ends_with("is in the future"), "{sentence}");

    // The old line is fine, but it is not the one that protects the cluster.
    drop(empty);
    std::fs::remove_file(&archive.objects(|name| name == "base")[1]).unwrap();
    let (sentence, _) = failure(&archive.verify(&[]));
    assert!(sentence.contains("has no complete base yet"), "{sentence}");
}

/// `tests/data/README.md` describes the samples.
#[tokio::test]
async fn archives_of_every_format_replay_as_they_did() {
    let mut archive = Archive::in_directory();
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/level-8");
    let mut tar = Command::new("tar");
    tar.arg("-xJf")
        .arg(sample.join("archive.tar.xz"))
        .arg("-C")
        .arg(&archive.files);
    assert!(tar.status().unwrap().success());
    let data_dir = archive.files.join("killed/n1");
    archive.url += "/archive";
    let proof = std::fs::read_to_string(sample.join("proof.txt")).unwrap();
    assert_eq!(succeeded(archive.verify(&[])), proof);

    // The member's own files have the archive's row, and its commands in the log.
    let place = Place::new();
    std::fs::rename(data_dir, &place.data_dir).unwrap();
    let member = Server::spawn(
        archive.member(),
        place,
        &[QUICK, "--name=n1", "--force-new-cluster"],
    );
    member.becomes_ready();
    let hash = member.text(&["endpoint", "hashkv"]);
    assert!(hash.contains(between(&proof, " is ", "\n")), "{hash}");
}
