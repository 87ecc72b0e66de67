//! Backups of running members, and new clusters restored from them.

use crate::harness::{Cluster, eventually};
use quorate::config::Config;
use quorate::env::Env;
use quorate::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, HashKvResponse, HashRequest,
    LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberAddRequest, PutRequest,
    RangeRequest, SnapshotRequest,
};
use quorate_directory::restore::{Restore, Restored, inspect, make, restore};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Streams a backup of one member into a file, as etcd's client does.
pub async fn save(cluster: &Cluster, number: usize, dir: &Path) -> PathBuf {
    let mut stream = cluster
        .maintenance(number)
        .snapshot(SnapshotRequest {})
        .await
        .unwrap()
        .into_inner();
    let (mut bytes, mut remaining) = (Vec::new(), None);
    while let Some(piece) = stream.message().await.unwrap() {
        if let Some(expected) = remaining {
            let sent = u64::try_from(piece.blob.len()).unwrap();
            let is_sha = expected == 0;
            assert_eq!(
                piece.remaining_bytes + if is_sha { 0 } else { sent },
                expected
            );
        }
        remaining = Some(piece.remaining_bytes);
        bytes.extend_from_slice(&piece.blob);
    }
    assert_eq!(bytes.len() % 512, 32, "etcd's client checks this length");
    let path = dir.join("backup.db");
    std::fs::write(&path, bytes).unwrap();
    path
}

async fn hash_kv(cluster: &Cluster, number: usize, revision: i64) -> HashKvResponse {
    // A member that has just started can have the same state as the others before it serves requests.
    eventually("the member to serve", async || {
        let read = RangeRequest {
            key: "any".into(),
            ..RangeRequest::default()
        };
        cluster.kv(number).range(read).await.ok()
    })
    .await;
    let request = HashKvRequest { revision };
    let mut client = cluster.maintenance(number);
    let answer = client.hash_kv(request).await.unwrap();
    answer.into_inner()
}

fn plan(backup: &Path, config: Config) -> Restore {
    Restore {
        backup: backup.to_owned(),
        config,
        skip_hash_check: false,
        is_without_auth: false,
        bump_revision: 0,
    }
}

pub fn restored(cluster: &Cluster, number: usize, backup: &Path) -> Restored {
    restore(
        &plan(backup, cluster.config(number)),
        &Env::real(),
        &mut |_| Ok(()),
    )
    .unwrap()
}

#[tokio::test]
async fn first_piece_has_the_revision_of_the_backup() {
    let cluster = Cluster::started(1);
    cluster.put(0, "before", "1").await;
    let before = hash_kv(&cluster, 0, 0).await.header.unwrap();
    let mut maintenance = cluster.maintenance(0);
    let stream = maintenance.snapshot(SnapshotRequest {}).await;
    let mut stream = stream.unwrap().into_inner();
    let header = stream.message().await.unwrap().unwrap().header.unwrap();
    assert_eq!(header.member_id, before.member_id);
    assert_eq!(header.revision, before.revision);
    while let Some(piece) = stream.message().await.unwrap() {
        assert_eq!(piece.header, None);
    }
}

#[test]
fn failed_restore_removes_only_what_it_made() {
    for is_shared in [false, true] {
        let (cluster, dir) = (
            Cluster::with_initial_members(1, 1),
            tempfile::tempdir().unwrap(),
        );
        let config = Config {
            data_dir: dir.path().join("new"),
            ..cluster.config(0)
        };
        let other = config.data_dir.join("other");
        let failed = make::<()>(&config, 0, &Env::real(), |_| {
            if is_shared {
                std::fs::write(&other, "kept")?;
            }
            anyhow::bail!("the backup is damaged")
        });
        assert_eq!(failed.unwrap_err().to_string(), "the backup is damaged");
        assert_eq!([config.data_dir.exists(), other.exists()], [is_shared; 2]);
    }
}

/// A history with overwritten, deleted and compacted versions.
async fn some_history(cluster: &Cluster) {
    for n in 0..200 {
        let (key, value) = (format!("key-{:02}", n % 50), format!("value-{n}"));
        cluster.put(n % 3, &key, &value).await;
    }
    let mut kv = cluster.kv(0);
    kv.delete_range(DeleteRangeRequest {
        key: "key-10".into(),
        range_end: "key-15".into(),
        ..Default::default()
    })
    .await
    .unwrap();
    let mut lease = cluster.lease(0);
    let grant = LeaseGrantRequest { id: 7, ttl: 3600 };
    lease.lease_grant(grant).await.unwrap();
    let leased = PutRequest {
        key: "leased".into(),
        lease: 7,
        ..Default::default()
    };
    kv.put(leased).await.unwrap();
    let compaction = CompactionRequest {
        revision: 120,
        physical: false,
    };
    kv.compact(compaction).await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn backup_taken_under_load_restores_to_one_or_three_members() {
    let cluster = Cluster::started(3);
    some_history(&cluster).await;
    let enough = Arc::new(AtomicBool::new(false));
    let (mut kv, done) = (cluster.kv(1), enough.clone());
    let load = tokio::spawn(async move {
        let mut puts = 0;
        while !done.load(Ordering::Relaxed) {
            let request = PutRequest {
                key: "load".into(),
                value: puts.to_string().into(),
                ..Default::default()
            };
            kv.put(request).await.unwrap();
            puts += 1;
        }
        puts
    });
    eventually("the writes to reach the member", async || {
        cluster.get(2, "load", true).await
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let backup = save(&cluster, 2, dir.path()).await;
    enough.store(true, Ordering::Relaxed);
    assert!(load.await.unwrap() > 0);

    let summary = inspect(&backup, &Env::real().disk).unwrap();
    let revision = summary.revision;
    assert!(revision > 203, "the backup includes concurrent writes");
    assert_eq!(summary.keys, 47);
    let expected = hash_kv(&cluster, 0, revision).await;
    drop(cluster);

    for size in [1, 3] {
        let mut cluster = Cluster::new(size);
        for number in 0..size {
            assert_eq!(restored(&cluster, number, &backup).revision, revision);
            cluster.start(number);
        }
        cluster.put(0, "after", "1").await;
        cluster.converged().await;
        for number in 0..size {
            let hash = hash_kv(&cluster, number, revision).await;
            assert_eq!(hash.hash, expected.hash, "n{number} of {size}");
            assert_eq!(hash.compact_revision, 120);
            let got = cluster.get(number, "key-49", true).await;
            assert_eq!(got.unwrap(), "value-199");
            assert_eq!(cluster.get(number, "key-12", true).await, None);
        }
        // `HashKV` covers only the history. `Hash` covers the whole state, including what the members agree on after
        // they start, such as the feature level.
        eventually("the same state on every member", async || {
            let mut hashes = Vec::new();
            for number in 0..size {
                let answer = cluster.maintenance(number).hash(HashRequest {}).await;
                hashes.push(answer.unwrap().into_inner().hash);
            }
            hashes.iter().all(|hash| *hash == hashes[0]).then_some(())
        })
        .await;
        // Revisions continue from the backup, and older ones are still readable.
        let old = RangeRequest {
            key: "key-12".into(),
            revision: 201,
            ..Default::default()
        };
        let old = cluster.kv(0).range(old).await.unwrap().into_inner();
        assert_eq!(old.kvs[0].value, "value-162");
        assert_eq!(old.header.unwrap().revision, revision + 1);
        // The lease keeps its key, and its TTL starts over.
        let mut lease = cluster.lease(0);
        let left = LeaseTimeToLiveRequest { id: 7, keys: true };
        let left = lease.lease_time_to_live(left).await.unwrap().into_inner();
        assert!(left.granted_ttl == 3600 && left.ttl > 3500, "{left:?}");
        assert_eq!(left.keys, ["leased"]);
        // The state is the same after a restart.
        let before = hash_kv(&cluster, 0, 0).await;
        cluster.stop(0);
        cluster.start(0);
        cluster.converged().await;
        assert_eq!(hash_kv(&cluster, 0, 0).await.hash, before.hash);
        let revoke = LeaseRevokeRequest { id: 7 };
        cluster.lease(0).lease_revoke(revoke).await.unwrap();
        assert_eq!(cluster.get(0, "leased", false).await, None);
    }
}

#[tokio::test]
async fn member_that_joins_a_restored_cluster_gets_the_restored_data() {
    let cluster = Cluster::started(1);
    cluster.put(0, "k", "v").await;
    let dir = tempfile::tempdir().unwrap();
    let backup = save(&cluster, 0, dir.path()).await;
    drop(cluster);
    let mut cluster = Cluster::new(2);
    cluster.initial_members = 1;
    restored(&cluster, 0, &backup);
    cluster.start(0);
    cluster.put(0, "after", "1").await;
    // The restored data is not in the log, so a new member must get a snapshot.
    let request = MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(1)],
        is_learner: true,
    };
    eventually("the member to be added", async || {
        cluster
            .cluster_api(0)
            .member_add(request.clone())
            .await
            .ok()
    })
    .await;
    cluster.start_joining(1, &[0]);
    cluster.converged().await;
    assert_eq!(cluster.wait_for_snapshot(1).await, 1);
}

#[tokio::test]
async fn learner_gives_no_backup_that_lacks_an_acknowledged_write() {
    let mut cluster = Cluster::with_initial_members(1, 2);
    cluster.put(0, "k", "v").await;
    let request = MemberAddRequest {
        peer_ur_ls: vec![cluster.peer_url(1)],
        is_learner: true,
    };
    eventually("the member to be added", async || {
        let mut api = cluster.cluster_api(0);
        api.member_add(request.clone()).await.ok()
    })
    .await;
    cluster.start_joining(1, &[0]);
    let begins = async || {
        let mut request = tonic::Request::new(SnapshotRequest {});
        request.set_timeout(std::time::Duration::from_secs(1));
        let response = cluster.maintenance(1).snapshot(request).await.ok()?;
        response.into_inner().message().await.ok()?.map(drop)
    };
    eventually("the learner to serve", begins).await;

    cluster.cuts.hold_large_requests(0, 1);
    cluster.put(0, "large", &"v".repeat(1 << 20)).await;
    assert_eq!(begins().await, None);

    cluster.cuts.heal();
    eventually("the learner to serve again", begins).await;
    let dir = tempfile::tempdir().unwrap();
    let backup = save(&cluster, 1, dir.path()).await;
    assert_eq!(inspect(&backup, &Env::real().disk).unwrap().keys, 2);
}

#[tokio::test]
async fn bumped_revision_is_higher_than_any_that_clients_have_seen() {
    let cluster = Cluster::started(1);
    cluster.put(0, "k", "v").await;
    let dir = tempfile::tempdir().unwrap();
    let backup = save(&cluster, 0, dir.path()).await;
    drop(cluster);
    let mut cluster = Cluster::new(1);
    let bumped = Restore {
        bump_revision: 1_000,
        ..plan(&backup, cluster.config(0))
    };
    assert_eq!(
        restore(&bumped, &Env::real(), &mut |_| Ok(()))
            .unwrap()
            .revision,
        1_002
    );
    cluster.start(0);
    cluster.put(0, "after", "1").await;
    assert_eq!(cluster.get(0, "k", false).await.unwrap(), "v");
    let old = RangeRequest {
        key: "k".into(),
        revision: 2,
        ..Default::default()
    };
    let refused = cluster.kv(0).range(old).await.unwrap_err();
    assert!(refused.message().contains("compacted"), "{refused}");
    let after = RangeRequest {
        key: "after".into(),
        ..Default::default()
    };
    let after = cluster.kv(0).range(after).await.unwrap().into_inner();
    // The bump is a minimum, and the clock is far above it.
    assert!(after.kvs[0].mod_revision > 1 << 50);
}

#[test]
fn backup_carries_a_long_list_of_revocations() {
    use quorate_store::backup::{Manifest, read, write::BackupWriter};
    // This is more than the 16 MiB that 0.2.0 allows for a manifest.
    let lines = (0..210_000).map(|serial| format!("{:040x} {serial:040x}\n", 7));
    let body = format!("quorate revocations 1\n{}", String::from_iter(lines));
    let checksum = xxhash_rust::xxh3::xxh3_64(body.as_bytes());
    let mut kept = quorate_base::tls::KeptRevocations::default();
    kept.add_record(
        "client",
        format!("{body}checksum {checksum:016x}\n").as_bytes(),
    );
    assert!(!kept.is_empty());
    let mut manifest = Manifest::new(7, 1, &quorate_store::mvcc::Head::default(), Vec::new());
    manifest.set_revocations(&kept);
    let (dir, disk) = (tempfile::tempdir().unwrap(), Env::real().disk);
    let mut writer = BackupWriter::new(disk.clone(), dir.path().into(), &manifest, &[]).unwrap();
    let (file, mut bytes) = (dir.path().join("backup.db"), Vec::new());
    while let Some(piece) = writer.next_piece().unwrap() {
        bytes.extend_from_slice(&piece.bytes);
    }
    std::fs::write(&file, bytes).unwrap();
    let verified = read::read(disk.as_ref(), &file, true, &mut read::Discard).unwrap();
    let is_complete = verified.manifest.revocations() == kept;
    assert!(is_complete);
}

#[tokio::test]
async fn invalid_backup_gives_a_one_line_error_without_creating_a_directory() {
    let cluster = Cluster::started(1);
    cluster.put(0, "k", "v").await;
    let dir = tempfile::tempdir().unwrap();
    let backup = save(&cluster, 0, dir.path()).await;
    let whole = std::fs::read(&backup).unwrap();
    let fresh = Cluster::new(1);
    let refusal = |bytes: &[u8]| {
        std::fs::write(&backup, bytes).unwrap();
        let failed = restore(&plan(&backup, fresh.config(0)), &Env::real(), &mut |_| {
            Ok(())
        });
        let sentence = format!("{:#}", failed.unwrap_err());
        assert!(!sentence.contains('\n'), "{sentence}");
        assert!(!fresh.data_dir(0).exists(), "{sentence}");
        sentence
    };
    let sentence = refusal(&whole[..whole.len() - 700]);
    assert!(sentence.contains("truncated"), "{sentence}");
    let mut flipped = whole.clone();
    let middle = flipped.len() / 2;
    flipped[middle] ^= 1;
    let sentence = refusal(&flipped);
    assert!(sentence.contains("damaged"), "{sentence}");
    let mut bbolt = vec![0; 8192];
    bbolt[16..20].copy_from_slice(&[0xed, 0xda, 0x0c, 0xed]);
    let sentence = refusal(&bbolt);
    assert!(
        sentence.contains("not an etcd (bbolt) database"),
        "{sentence}"
    );

    // A member's directory is never overwritten.
    std::fs::write(&backup, &whole).unwrap();
    let occupied = restore(&plan(&backup, cluster.config(0)), &Env::real(), &mut |_| {
        Ok(())
    });
    let sentence = occupied.unwrap_err().to_string();
    assert!(sentence.contains("not empty"), "{sentence}");
    assert_eq!(cluster.get(0, "k", false).await.unwrap(), "v");
}

#[tokio::test]
async fn members_with_different_data_refuse_to_bootstrap() {
    let cluster = Cluster::started(1);
    cluster.put(0, "k", "v").await;
    let dir = tempfile::tempdir().unwrap();
    let backup = save(&cluster, 0, dir.path()).await;
    drop(cluster);
    let mut cluster = Cluster::new(3);
    restored(&cluster, 0, &backup);
    for number in 0..3 {
        cluster.start(number);
    }
    let ended = eventually("a member that refuses", async || {
        let ended = |member: &Option<crate::harness::Member>| {
            member
                .as_ref()
                .is_some_and(crate::harness::Member::has_ended)
        };
        cluster.members.iter().position(ended)
    })
    .await;
    let sentence = cluster.take(ended).end().unwrap_err().to_string();
    assert!(sentence.contains("restore the same backup"), "{sentence}");
}

#[tokio::test]
async fn cancelled_backup_deletes_its_temporary_copy() {
    let cluster = Cluster::started(1);
    cluster.put(0, "k", "v").await;
    let copies = || {
        let dir = cluster.data_dir(0).join("member/snapshot");
        let names = std::fs::read_dir(dir).unwrap();
        names
            .filter(|name| {
                let name = name.as_ref().unwrap().file_name();
                name.to_string_lossy().starts_with("tmp-")
            })
            .count()
    };
    let mut stream = cluster
        .maintenance(0)
        .snapshot(SnapshotRequest {})
        .await
        .unwrap()
        .into_inner();
    stream.message().await.unwrap().unwrap();
    drop(stream);
    eventually("the temporary copy to be deleted", async || {
        (copies() == 0).then_some(())
    })
    .await;
}
