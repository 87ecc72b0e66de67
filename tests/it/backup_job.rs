//! The image's `snapshot.sh`, which the chart runs on a schedule.

use crate::harness::process::{BINARY, Server, command};
use std::fs;

#[test]
fn snapshots_with_a_higher_revision_are_never_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (script, snapshots) = (dir.path().join("snapshot.sh"), dir.path().join("snapshots"));
    std::os::unix::fs::symlink(BINARY, &script).unwrap();
    fs::create_dir(&snapshots).unwrap();
    let job = |member: &Server| {
        let mut job = command(&script);
        job.env("ETCD_ADVERTISE_CLIENT_URLS", &member.place.endpoint)
            .env("ETCD_SNAPSHOTS_DIR", &snapshots)
            .env("ETCD_SNAPSHOT_HISTORY_LIMIT", "0");
        job.output().unwrap()
    };
    let files = || {
        Vec::from_iter(
            fs::read_dir(&snapshots)
                .unwrap()
                .map(|it| it.unwrap().path()),
        )
    };
    let (full, empty) = (Server::started(&[]), Server::started(&[]));
    full.run(&["put", "k", "v"]);
    assert!(job(&full).status.success());
    let first = files().remove(0);
    let good = fs::read(&first).unwrap();

    // Run the job twice against the empty cluster. The first run usually picks the same file name as the existing
    // backup. Before the second run, the backup gets an older name.
    let older = snapshots.join("db-2001-01-01_00-00");
    for (from, to) in [(&first, &first), (&first, &older)] {
        fs::rename(from, to).unwrap();
        let output = job(&empty);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains("may have lost data"),
            "{error}"
        );
        assert!(fs::read(to).unwrap() == good);
    }

    // If an existing backup can't be read, the job fails, because that backup might still be good. A backup that can be
    // read but is damaged gets replaced.
    let [unreadable, damaged] =
        ["2", "3"].map(|it| snapshots.join(format!("db-200{it}-01-01_00-00")));
    std::os::unix::fs::symlink("unmounted", &unreadable).unwrap();
    fs::write(&damaged, "damaged").unwrap();
    assert!(!job(&full).status.success() && unreadable.is_symlink());
    fs::remove_file(&unreadable).unwrap();
    assert!(job(&full).status.success());
    assert_eq!(files().len(), 1);
}

#[test]
fn snapshot_of_another_history_is_kept_although_its_revision_is_lower() {
    let dir = tempfile::tempdir().unwrap();
    let (script, good) = (
        dir.path().join("snapshot.sh"),
        dir.path().join("db-2001-01-01_00-00"),
    );
    std::os::unix::fs::symlink(BINARY, &script).unwrap();
    let (lost, new) = (Server::started(&[]), Server::started(&[]));
    lost.run(&["put", "config", "v"]);
    lost.run(&["snapshot", "save", "--format=etcd", good.to_str().unwrap()]);
    for beat in ["1", "2"] {
        new.run(&["put", "heartbeat", beat]);
    }
    let mut job = command(&script);
    job.env("ETCD_ADVERTISE_CLIENT_URLS", &new.place.endpoint)
        .env("ETCD_SNAPSHOTS_DIR", dir.path())
        .env("ETCD_SNAPSHOT_HISTORY_LIMIT", "0");
    let output = job.output().unwrap();
    assert!(output.status.success() && good.exists(), "{output:?}");
}
