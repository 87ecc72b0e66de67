//! What follows a restore: losing the disks again, old disks that return, and how members report the restore.

use super::auto_restore::Site;
use super::{Archive, QUICK, between, caught_up, metric, succeeded};
use crate::harness::process::{Place, Server, failure, serve};
use crate::harness::{eventually, http};
use quorate::config::Config;
use quorate_archive::origin::Origin;
use std::fs;
use std::process::{Command, Stdio};

const ADVISED: [&str; 2] = ["--bump-revision=1000000000000", "--mark-compacted"];

/// Waits until `/readyz` reports `cause`. Returns the page, and a config with the `--keep-own-data` value that the page
/// suggests.
async fn held_back(site: &Site, number: usize, cause: &str) -> (String, Config) {
    let page = eventually(cause, async || {
        let page = http::get(&site.cluster, number, "/readyz").await.body;
        page.contains(cause).then_some(page + "\n")
    })
    .await;
    let config = Config {
        keep_own_data: vec![between(&page, "--keep-own-data=", "\n").to_owned()],
        ..site.cluster.config(number)
    };
    (page, config)
}

/// Makes all members restore from the archive onto empty volumes. Then stops those in `returning`, and gives them their
/// old volumes back.
async fn superseded(all: &[usize], returning: &[usize]) -> Site {
    let mut site = Site::new(all.len(), all.len());
    site.start(all);
    site.put_and_archive("old").await;
    site.cluster.converged().await;
    for &number in all {
        site.cluster.stop(number);
        let dir = site.cluster.data_dir(number);
        fs::rename(&dir, dir.with_extension("old")).unwrap();
    }
    site.start(all);
    site.put_and_archive("new").await;
    site.cluster.converged().await;
    site.lose(returning);
    for &number in returning {
        let dir = site.cluster.data_dir(number);
        fs::rename(dir.with_extension("old"), &dir).unwrap();
    }
    site
}

#[tokio::test]
async fn restore_counts_as_later_than_an_archived_one_whose_clock_was_ahead() {
    let mut site = superseded(&[0], &[]).await;
    let newest_origin = |site: &Site| {
        let lines = fs::read_dir(&site.archive.files).unwrap();
        let files = lines.map(|it| it.unwrap().path().join("origin.json"));
        let file = files.filter(|it| it.exists()).max().unwrap();
        (Origin::decode(&fs::read(&file).unwrap()).unwrap(), file)
    };
    site.lose(&[0]);
    let (mut earlier, file) = newest_origin(&site);
    earlier.restoration.as_mut().unwrap().at_ms += 24 * 3600 * 1000;
    fs::write(file, earlier.encode().unwrap()).unwrap();
    site.start(&[0]);
    site.put_and_archive("newest").await;
    let order = |origin: Origin| origin.restoration.unwrap().order_ms();
    assert!(order(earlier) < order(newest_origin(&site).0));
}

#[tokio::test]
async fn old_majority_waits_if_only_a_peer_shows_the_successor() {
    let mut site = superseded(&[0, 1, 2], &[0, 1]).await;
    site.set_readable(false);
    for number in [0, 1] {
        site.start(&[number]);
        held_back(&site, number, "superseded: the member at").await;
    }
}

#[tokio::test]
async fn old_disk_waits_for_the_operator_and_needs_the_override_only_once() {
    let mut site = superseded(&[0], &[0]).await;
    site.start(&[0]);
    let (_, config) = held_back(&site, 0, "superseded: the archive").await;
    site.cluster.stop(0);
    site.start_with(0, config);
    site.put_and_archive("kept").await;
    site.cluster.stop(0);
    site.start(&[0]);
    site.put_and_archive("later").await;
    assert!(site.cluster.get(0, "new", false).await.is_none());
}

#[tokio::test]
async fn archive_follows_each_choice_between_two_clusters() {
    let mut site = Site::new(1, 1);
    site.start(&[0]);
    site.put_and_archive("old").await;
    site.cluster.stop(0);
    let dir = site.cluster.data_dir(0);
    fs::rename(&dir, dir.with_extension("old")).unwrap();
    site.start(&[0]);
    site.put_and_archive("new").await;
    for (away, back, cause, key) in [
        ("new", "old", "revisions can fall", "first"),
        ("old", "new", "was chosen with", "second"),
        ("new", "old", "was chosen with", "third"),
    ] {
        site.cluster.stop(0);
        fs::rename(&dir, dir.with_extension(away)).unwrap();
        fs::rename(dir.with_extension(back), &dir).unwrap();
        site.start(&[0]);
        let (_, config) = held_back(&site, 0, cause).await;
        site.cluster.stop(0);
        site.start_with(0, config);
        site.put_and_archive(key).await;
        succeeded(site.archive.verify(&[]));
    }
    site.lose(&[0]);
    site.start(&[0]);
    site.has(0, "third").await;
    assert!(site.cluster.get(0, "second", false).await.is_none());
}

#[tokio::test]
async fn restore_is_announced_and_the_old_disk_stops_when_the_bucket_returns() {
    let (archive, flags) = (Archive::in_directory(), [QUICK, "--archive-auto-restore"]);
    let mut member = Server::start(archive.member(), &flags);
    member.wait_for_log("the archive is empty");
    member.text(&["put", "k", "v"]);
    caught_up(&member).await;
    assert_eq!(metric(&member, "quorate_restored_revision"), Some(0.0));
    member.kill();
    let dir = member.place.data_dir.clone();
    fs::rename(&dir, dir.with_extension("old")).unwrap();
    for _ in 0..2 {
        member.spawn_again(archive.member(), &flags);
        member.becomes_ready();
        member.wait_for_log("this cluster was restored from a backup");
        assert_eq!(metric(&member, "quorate_restored_revision"), Some(2.0));
        let doctor = member.client().arg("doctor").output().unwrap();
        let text = String::from_utf8_lossy(&doctor.stdout);
        assert!(
            text.contains("from a backup of revision 2 (as of"),
            "{text}"
        );
        caught_up(&member).await;
        member.kill();
    }

    fs::remove_dir_all(&dir).unwrap();
    fs::rename(dir.with_extension("old"), &dir).unwrap();
    let away = archive.files.with_extension("away");
    fs::rename(&archive.files, &away).unwrap();
    member.spawn_again(archive.member(), &flags);
    member.becomes_ready();
    fs::rename(&away, &archive.files).unwrap();
    member.wait_for_log("superseded: the archive");
}

#[tokio::test]
async fn revisions_rise_through_restores_that_never_upload() {
    let mut site = Site::new(1, 1);
    site.start(&[0]);
    site.put_and_archive("k").await;
    site.lose(&[0]);
    let by_hand = |site: &Site, flags: &[&str]| -> i64 {
        let report = succeeded(site.archive.try_restore_with(flags));
        between(&report, "restored revision ", " ").parse().unwrap()
    };
    let (first, second) = (by_hand(&site, &ADVISED), by_hand(&site, &ADVISED));
    assert!(second > first);
    assert_eq!(
        by_hand(&site, &["--continue-at", &second.to_string()]),
        second
    );
    let plain = by_hand(&site, &[]);
    let small = by_hand(&site, &["--bump-revision=5", "--mark-compacted"]);
    assert!(small > plain && plain > second);
    let back = site
        .archive
        .try_restore_with(&["--continue-at", &first.to_string()]);
    assert!(failure(&back).0.contains("would make revisions go back"));
    let before = site.timelines();
    site.start(&[0]);
    let (_, automatic) = site.has(0, "k").await;
    assert!(automatic > small);
    site.lose(&[0]);
    for timeline in site.timelines().difference(&before) {
        fs::remove_dir_all(timeline).unwrap();
    }
    assert!(by_hand(&site, &ADVISED) > automatic);
}

#[tokio::test]
async fn snapshot_file_continues_above_the_archive_and_a_failed_attempt_reserves_nothing() {
    let (archive, dir) = (Archive::in_directory(), tempfile::tempdir().unwrap());
    let file = dir.path().join("backup.db").display().to_string();
    let mut member = Server::start(archive.member(), &[QUICK]);
    member.wait_for_log("uploaded a base to the archive");
    member.text(&["put", "k", "saved"]);
    member.text(&["snapshot", "save", &file]);
    member.text(&["put", "k", "archived"]);
    caught_up(&member).await;
    member.kill();
    let restore = |name: &str| {
        let data_dir = format!("--data-dir={}", dir.path().join(name).display());
        archive.run(&["snapshot", "restore", &file, &data_dir, "--archive"], &[])
    };
    // This directory isn't empty, because it holds the backup.
    assert!(!restore(".").status.success());
    assert!(!archive.files.join("revisions").exists());
    let first_of = |report: String| between(&report, "restored revision ", " ").parse::<i64>();
    let first = first_of(succeeded(restore("first"))).unwrap();
    let repeat = restore("second");
    assert!(String::from_utf8_lossy(&repeat.stderr).contains(&format!("--continue-at {first}")));
    let second = first_of(succeeded(repeat)).unwrap();
    let mut program = archive.program();
    program.env("QUORATE_ARCHIVE", &archive.url);
    program.args(["snapshot", "restore", &file, "--data-dir"]);
    let report = succeeded(program.arg(dir.path().join("third")).output().unwrap());
    assert!(report.contains("--continue-at"), "{report}");
    let all = [3, first, second, first_of(report).unwrap()];
    assert!(all.is_sorted_by(|one, next| one < next), "{all:?}");
}

#[tokio::test]
async fn restores_from_the_archive_take_the_clock_at_their_first_start() {
    let (archive, flags) = (Archive::in_directory(), [QUICK, "--archive-auto-restore"]);
    let mut member = Server::start(archive.member(), &flags);
    member.wait_for_log("the archive is empty");
    let put = |member: &Server| -> i64 {
        let answer = member.text(&["put", "k", "v", "-w", "json"]);
        let answer: serde_json::Value = answer.parse().unwrap();
        answer["header"]["revision"].as_i64().unwrap()
    };
    put(&member);
    caught_up(&member).await;
    member.kill();
    let prepared = Place::new();
    let data_dir = format!("--data-dir={}", prepared.data_dir.display());
    succeeded(archive.run(&["snapshot", "restore"], &[&data_dir]));
    fs::remove_dir_all(&member.place.data_dir).unwrap();
    member.spawn_again(archive.member(), &flags);
    member.wait_for_log("raised the restored revision");
    member.becomes_ready();
    let seen = put(&member);
    member.kill();
    let late = Server::spawn(serve(), prepared, &[]);
    late.becomes_ready();
    assert!(put(&late) > seen);
}

#[tokio::test]
async fn members_that_are_restored_at_once_get_one_revision() {
    let mut site = Site::new(1, 1);
    site.start(&[0]);
    site.put_and_archive("k").await;
    site.lose(&[0]);
    let (archive, dir) = (&site.archive, tempfile::tempdir().unwrap());
    let restores = [1, 2, 3].map(|number| {
        let mut restore = archive.program();
        restore.args(["snapshot", "restore", &archive.url, "--data-dir"]);
        restore.arg(dir.path().join(number.to_string())).args([
            &format!("--name=n{number}"),
            &format!("--initial-advertise-peer-urls=http://127.0.0.1:{number}"),
            "--initial-cluster=n1=http://127.0.0.1:1,n2=http://127.0.0.1:2,n3=http://127.0.0.1:3",
        ]);
        restore.stdout(Stdio::piped()).spawn().unwrap()
    });
    let reports = restores.map(|it| succeeded(it.wait_with_output().unwrap()));
    let firsts = reports
        .each_ref()
        .map(|it| between(it, "restored revision ", " "));
    assert_eq!(firsts, [firsts[0]; 3]);
}

#[tokio::test]
#[ignore = "slow"]
async fn survivor_behind_the_archive_names_both_revisions_and_so_does_the_proof() {
    let mut site = Site::with_data().await;
    site.cluster.converged().await;
    site.cluster.stop(2);
    site.put_and_archive("missed").await;
    let archived = format!("(revision {})", site.has(0, "missed").await.1);
    site.lose(&[0, 1]);
    let forced = |config| Config {
        force_new_cluster: true,
        ..config
    };
    site.start_with(2, forced(site.cluster.config(2)));
    let (page, config) = held_back(&site, 2, "would lose writes").await;
    assert!(
        page.contains("revision 2,") && page.contains(&archived),
        "{page}"
    );
    site.cluster.stop(2);
    site.start_with(2, forced(config));
    site.has(2, "k").await;
    eventually("a proof that names the older timeline", async || {
        let warning = String::from_utf8(site.archive.verify(&[]).stderr).unwrap();
        (warning.contains("still holds writes") && warning.contains(&archived)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn forcing_waits_if_the_archive_has_a_shorter_history_of_its_own() {
    let mut site = Site::new(1, 1);
    site.start(&[0]);
    site.cluster.gets_all_features(0).await;
    site.put_and_archive("shared").await;
    site.cluster.stop(0);
    let dir = site.cluster.data_dir(0);
    let (old, longer) = (dir.with_extension("old"), dir.with_extension("longer"));
    crate::harness::copy_dir(&dir, &old);
    site.start(&[0]);
    for number in 0..30 {
        site.cluster.put(0, &format!("k{number}"), "v").await;
    }
    site.put_and_archive("last").await;
    site.cluster.stop(0);
    fs::rename(&dir, &longer).unwrap();
    fs::rename(&old, &dir).unwrap();
    site.start(&[0]);
    site.put_and_archive("after the rollback").await;
    site.lose(&[0]);
    fs::rename(&longer, &dir).unwrap();
    let forced = Config {
        force_new_cluster: true,
        ..site.cluster.config(0)
    };
    site.start_with(0, forced);
    let (page, _) = held_back(&site, 0, "would lose writes").await;
    assert!(
        page.contains("revision 2,") && page.contains("(revision 3)"),
        "{page}"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn forcing_waits_for_the_operator_if_the_archive_is_unreadable() {
    let mut site = Site::new(1, 1);
    site.start(&[0]);
    site.put_and_archive("k").await;
    site.cluster.stop(0);
    site.set_readable(false);
    let forced = |config| Config {
        force_new_cluster: true,
        ..config
    };
    site.start_with(0, forced(site.cluster.config(0)));
    let (_, config) = held_back(&site, 0, "could lose writes").await;
    site.cluster.stop(0);
    site.start_with(0, forced(config));
    site.has(0, "k").await;
}

#[tokio::test]
async fn proof_names_a_fork_whose_revisions_were_reused_before_the_first_upload() {
    let mut site = Site::new(1, 1);
    site.start(&[0]);
    site.put_and_archive("k").await;
    site.cluster.stop(0);
    let dir = site.cluster.data_dir(0);
    let old = dir.with_extension("old");
    succeeded(
        Command::new("cp")
            .arg("-a")
            .arg(&dir)
            .arg(&old)
            .output()
            .unwrap(),
    );
    site.start(&[0]);
    site.put_and_archive("lost").await;
    site.lose(&[0]);
    fs::rename(&old, &dir).unwrap();
    // This run has no archive.
    let config = site.cluster.config(0);
    site.cluster.start_with(0, config);
    site.cluster.put(0, "reused", "v").await;
    site.cluster.stop(0);
    site.start(&[0]);
    eventually("a proof that names the fork", async || {
        let warning = String::from_utf8(site.archive.verify(&[]).stderr).unwrap();
        warning.contains("may still hold writes").then_some(())
    })
    .await;
}
