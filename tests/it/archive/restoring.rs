//! Restoring from the archive: choosing the point in time, and reporting damage.

use super::{
    Archive, NO_LEADER, QUICK, START_EMPTY, between, caught_up, succeeded, wait_for_metric,
};
use crate::harness::eventually;
use crate::harness::process::{Place, Server, TIMEOUT, failure, serve};
use futures_util::future::join_all;
use quorate::client::Client;
use quorate::env::Env;
use quorate::proto::etcdserverpb::PutRequest;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

fn restored(archive: &Archive, flags: &[&str]) -> (Server, String) {
    restored_as(serve(), archive, flags)
}

fn restored_and_archiving(archive: &Archive, flags: &[&str]) -> (Server, String) {
    let mut program = archive.member();
    program.arg(QUICK);
    restored_as(program, archive, flags)
}

fn restored_as(program: Command, archive: &Archive, flags: &[&str]) -> (Server, String) {
    let place = Place::new();
    let data_dir = format!("--data-dir={}", place.data_dir.display());
    let cluster = format!("--initial-cluster=default={}", place.peer_url);
    let own = [
        &data_dir,
        &cluster,
        "--initial-advertise-peer-urls",
        &place.peer_url,
    ];
    let mut flags = [&own, flags].concat();
    flags.retain(|it| *it != "--keep-revisions");
    flags.push("--keep-revisions");
    let report = succeeded(archive.run(&["snapshot", "restore"], &flags));
    let member = Server::spawn(program, place, &[]);
    member.becomes_ready();
    (member, report)
}

/// Starts a member that has archived `k1` to `k4` (revisions 2 to 5), each in its own object.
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
    let client = Client::new(&Env::real().network, endpoints, TIMEOUT, TIMEOUT);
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
async fn restore_to_a_time_recovers_keys_users_leases_and_revision_times() {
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
    member.text(&["del", "--prefix", "", "--range"]);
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

    // Initial members check that their data has the same origin. The origin must depend on the restore point, so that
    // members restored to different points reject each other.
    let origin = |member: &Server| {
        let identity = std::fs::read(member.place.data_dir.join("member/identity.json"));
        serde_json::from_slice::<Value>(&identity.unwrap()).unwrap()["origin"].clone()
    };
    let advice: Vec<_> = between(&report, "same state with: ", "\n")
        .split(' ')
        .collect();
    assert_eq!(origin(&restored(&archive, &advice).0), origin(&copy));
    assert_ne!(origin(&restored(&archive, &[]).0), origin(&copy));
}

#[tokio::test]
async fn verification_reports_a_missing_or_damaged_object() {
    let archive = Archive::in_directory();
    // Stop the member, because a running leader would upload a new base after the first failed verification.
    drop(four_keys(&archive).await);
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
        assert_eq!(failure(&archive.verify(&[NO_LEADER])).1, 2);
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

    // Increment the object's format version, and give it a valid checksum.
    bytes[8] += 1;
    let length = bytes.len() - 4;
    let sum = crc_fast::crc32_iscsi(&bytes[..length]);
    bytes[length..].copy_from_slice(&sum.to_le_bytes());
    std::fs::write(third, &bytes).unwrap();
    let (sentence, code) = failure(&archive.verify(&[NO_LEADER]));
    assert!(
        sentence.contains("a newer version of Quorate") && code == 1,
        "{sentence}"
    );
}

#[tokio::test]
async fn two_clusters_that_share_an_archive_url_write_separate_timelines() {
    let archive = Archive::in_directory();
    let first = four_keys(&archive).await;
    let second = Server::start(archive.member(), &[QUICK, START_EMPTY]);
    caught_up(&second).await;
    first.text(&["put", "first", "v"]);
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
        // Verifying against the wrong cluster's endpoint must not report the archive as damaged.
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
async fn member_with_a_rolled_back_volume_starts_a_new_timeline() {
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
    // The abandoned history and the kept one use the same Raft terms and indexes.
    for key in ["abandoned", "kept"] {
        member.spawn_again(serve(), &[]);
        member.becomes_ready();
        member.text(&["put", key, "v"]);
        member.restart_with(archive.member(), &[QUICK]);
        member.becomes_ready();
        caught_up(&member).await;
        if key == "abandoned" {
            // Don't rely on the reported lag: a member that has just restarted can report zero before it has compared
            // its log with the bucket.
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
    member.wait_for_log("the bucket has entries that this cluster doesn't");
    let list = archive.list();
    let line = between(list.rsplit_once("\nline").unwrap().1, " ", ":");
    assert_eq!(
        keys(&restored(&archive, &["--line", line]).0, &[]),
        keys(&member, &[])
    );
}

#[tokio::test]
async fn restore_names_both_timelines_if_the_cluster_has_restarted_empty() {
    let archive = Archive::in_directory();
    drop(four_keys(&archive).await);
    let empty = Server::start(archive.member(), &[QUICK, START_EMPTY]);
    caught_up(&empty).await;
    let (sentence, _) = failure(&archive.try_restore(&[]));
    assert!(sentence.ends_with("which began empty"), "{sentence}");
    assert_eq!(failure(&archive.verify(&[NO_LEADER])).1, 1);
    let proof = archive.verify(&["--endpoints", &empty.place.endpoint]);
    let (partial, code) = failure(&proof);
    assert!(
        partial.contains("another timeline could also be") && code == 6,
        "{partial}"
    );
    assert!(
        String::from_utf8(proof.stdout)
            .unwrap()
            .contains(": 0 keys")
    );
    let line = between(&sentence, ": --line ", " ");
    let report = succeeded(archive.try_restore(&["--line", line]));
    assert!(report.starts_with("restored revision 5 "), "{report}");
    let (sentence, _) = failure(&archive.try_restore(&["--at=2999-01-01"]));
    assert!(sentence.ends_with("is in the future"), "{sentence}");

    // The old timeline is intact, but the running cluster no longer writes to it, so it doesn't back up that cluster.
    drop(empty);
    std::fs::remove_file(&archive.objects(|name| name == "base")[1]).unwrap();
    let (sentence, _) = failure(&archive.verify(&[NO_LEADER]));
    assert!(sentence.contains("has no complete base yet"), "{sentence}");

    let deleted = &timelines(&archive)[1];
    std::fs::remove_dir_all(archive.files.join(deleted["line"].as_str().unwrap())).unwrap();
    let report = succeeded(archive.try_restore(&[]));
    assert!(report.contains("was deleted from the bucket"), "{report}");
}

#[tokio::test]
async fn base_with_a_damaged_header_is_skipped_and_fails_the_proof_as_does_losing_all() {
    let archive = Archive::in_directory();
    let key = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/level-9/key.txt");
    let key = format!("--archive-key-file={}", key.display());
    let member = Server::start(archive.member(), &[QUICK, &key]);
    member.wait_for_log("uploaded a base");
    member.text(&["put", "k", "v"]);
    succeeded(archive.run(&["archive", "base"], &[]));
    caught_up(&member).await;
    drop(member);
    let bases = archive.objects(|name| name == "base");
    let newest = bases.last().unwrap();
    let mut bytes = std::fs::read(newest).unwrap();
    // Damage the first recipient in the age header. On its own, that looks like a wrong key.
    bytes[60..64].copy_from_slice(b"XXXX");
    std::fs::write(newest, bytes).unwrap();
    let report = succeeded(archive.try_restore(&[&key]));
    assert!(report.starts_with("restored revision 2 "), "{report}");
    assert!(report.contains("warning: skipped "), "{report}");
    assert_eq!(failure(&archive.verify(&[&key, NO_LEADER])).1, 2);

    for base in bases {
        std::fs::remove_file(base).unwrap();
    }
    let (sentence, code) = failure(&archive.verify(&[&key, NO_LEADER]));
    assert!(sentence.contains("every base") && code == 2, "{sentence}");
}

/// The timelines, as `archive list -w json` describes them.
fn timelines(archive: &Archive) -> Vec<Value> {
    let list = succeeded(archive.run(&["archive", "list"], &["-w", "json"]));
    let list: Value = serde_json::from_str(&list).unwrap();
    list["lines"].as_array().unwrap().clone()
}

#[tokio::test]
async fn undone_deletion_stays_undone_if_the_restored_cluster_has_no_base() {
    let archive = Archive::in_directory();
    let member = four_keys(&archive).await;
    member.text(&["del", "--prefix", "k"]);
    caught_up(&member).await;
    drop(member);
    let (member, _) = restored_and_archiving(&archive, &["--at=5"]);
    caught_up(&member).await;
    drop(member);
    let report = succeeded(archive.try_restore(&[]));
    assert!(report.starts_with("restored revision 5 "), "{report}");
    let [old, new] = &timelines(&archive)[..] else {
        panic!("{}", archive.list());
    };
    assert_eq!(new["origin"]["line"], old["line"]);
    assert!(!report.contains("warning"), "{report}");
    let deletion = succeeded(archive.try_restore(&["--at=6"]));
    assert!(deletion.contains(" was replaced, "), "{deletion}");
    assert_eq!(
        [&old["current"], &new["current"]],
        [&json!(false), &json!(true)]
    );

    std::fs::remove_file(&archive.objects(|name| name == "base")[1]).unwrap();
    let (sentence, _) = failure(&archive.try_restore(&[]));
    assert!(
        sentence.contains("changes that a restore undid"),
        "{sentence}"
    );
    let flags = Vec::from_iter(between(&sentence, "by passing ", " (").split(' '));
    let report = succeeded(archive.try_restore(&flags));
    assert!(report.starts_with("restored revision 5 "), "{report}");
}

#[tokio::test]
async fn drill_does_not_replace_an_idle_cluster_and_each_is_verified_by_its_endpoints() {
    let archive = Archive::in_directory();
    let production = four_keys(&archive).await;
    let (drill, _) = restored_and_archiving(&archive, &[]);
    drill.text(&["put", "drill", "v"]);
    caught_up(&drill).await;
    eventually("the idle cluster to answer", async || {
        (timelines(&archive)[0]["current"] == true).then_some(())
    })
    .await;
    let (sentence, code) = failure(&archive.verify(&[NO_LEADER]));
    assert!(
        sentence.contains("choose one with --line") && code == 1,
        "{sentence}"
    );
    for member in [&production, &drill] {
        let proof = archive.verify(&["--endpoints", &member.place.endpoint]);
        let (sentence, code) = failure(&proof);
        assert_eq!(code, 6, "{sentence}");
        assert!(proof.stdout.ends_with(b"as in the cluster\n"), "{proof:?}");
        let line = between(&sentence, "needs --line ", ",");
        succeeded(archive.verify(&["--endpoints", &member.place.endpoint, "--line", line]));
    }
}

#[tokio::test]
async fn proof_is_partial_after_a_new_base_and_names_the_remaining_gap() {
    let archive = Archive::in_directory();
    let mut member = four_keys(&archive).await;
    let is_lost = |name: &str| name.starts_with("000") && name.contains("-r3-");
    member.kill();
    for lost in archive.objects(is_lost) {
        std::fs::remove_file(lost).unwrap();
    }
    assert_eq!(failure(&archive.verify(&[NO_LEADER])).1, 2);
    let unanswered = archive.run(&["archive", "base"], &["--command-timeout=1ms"]);
    let (sentence, _) = failure(&unanswered);
    assert!(sentence.contains("has no new base"), "{sentence}");

    member.spawn_again(archive.member(), &[QUICK]);
    member.becomes_ready();
    wait_for_metric(&member, "quorate_archive_proof_failed", |it| it == 1.0).await;
    let answer = succeeded(archive.run(&["archive", "base"], &[]));
    assert!(answer.contains("has a new base at"), "{answer}");
    let proof = archive.verify(&[]);
    let (sentence, code) = failure(&proof);
    assert!(
        sentence.contains("an earlier gap remains") && code == 6,
        "{sentence}"
    );
    let proof = String::from_utf8(proof.stdout).unwrap();
    assert!(
        proof.starts_with("proven: ") && proof.contains("(revision 5)"),
        "{proof}"
    );
    wait_for_metric(&member, "quorate_archive_proof_failed", |it| it == 0.0).await;

    // After new damage, one verification fails and the next one finds nothing wrong. The first fails even though a
    // later base makes the lost objects unnecessary.
    member.kill();
    for lost in archive.objects(|name| name.starts_with("000") && name.contains("-r2-")) {
        std::fs::remove_file(lost).unwrap();
    }
    assert_eq!(failure(&archive.verify(&[NO_LEADER])).1, 2);
    archive.verify_stopped(&[]);
}

#[tokio::test]
async fn restore_fails_if_a_later_timeline_saw_entries_that_are_gone() {
    let archive = Archive::in_directory();
    drop(four_keys(&archive).await);
    let last = archive.logs().pop().unwrap();
    let empty = Server::start(archive.member(), &[QUICK, START_EMPTY]);
    caught_up(&empty).await;
    std::fs::remove_file(last).unwrap();
    let old = &timelines(&archive)[0];
    let (sentence, _) = failure(&archive.try_restore(&["--line", old["line"].as_str().unwrap()]));
    assert!(sentence.contains("are missing"), "{sentence}");
}

#[tokio::test]
async fn proof_without_endpoints_notices_that_the_newest_writes_are_missing() {
    let archive = Archive::in_directory();
    let _member = four_keys(&archive).await;
    assert!(succeeded(archive.verify(&[])).starts_with("proven: "));
    assert_eq!(archive.objects(|name| name == "base").len(), 1);
    for lost in archive.objects(|name| name.contains("-r5-")) {
        std::fs::remove_file(lost).unwrap();
    }
    let (sentence, code) = failure(&archive.verify(&[]));
    assert!(sentence.contains("missing") && code == 2, "{sentence}");

    // This member no longer archives.
    let archive = Archive::in_directory();
    let mut member = four_keys(&archive).await;
    member.restart_with(serve(), &[]);
    member.becomes_ready();
    member.text(&["put", "k5", "v"]);
    assert!(archive.verify_stopped(&[]).starts_with("restored "));
    assert!(archive.list().contains("never proven"));
}

/// `tests/data/README.md` describes the samples.
#[tokio::test]
async fn archives_of_every_format_replay_to_the_same_state() {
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
    assert_eq!(format!("proven: {}", archive.verify_stopped(&[])), proof);

    // Also start a member on the sample's data directory. Its state and its log record the archive's progress, so the
    // member must be able to read both formats.
    let place = Place::new();
    std::fs::rename(data_dir, &place.data_dir).unwrap();
    let mut program = archive.member();
    program.env("QUORATE_KEEP_REVISIONS", "true");
    let member = Server::spawn(program, place, &[QUICK, "--name=n1", "--force-new-cluster"]);
    member.becomes_ready();
    let hash = member.text(&["endpoint", "hashkv"]);
    assert!(hash.contains(between(&proof, " is ", "\n")), "{hash}");
}
