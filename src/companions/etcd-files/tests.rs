//! Tests with files that a real etcd wrote, checked against the values that etcd reported for them.

use super::{EtcdError, Export, Imported, import, open};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
use quorate_base::env::Disk;
use quorate_base::env::disk_real::RealDisk;
use quorate_base::memory::Budget;
use quorate_base::types::{KeyRange, Position, RangeEnd, RangeQuery};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::auth::{AuthStore, Password};
use quorate_store::mvcc::hash::hash_kv::{Abandoned, hash_kv};
use quorate_store::mvcc::{HeldView, RequestError, Store, StoreOptions, Writer, feature_level};
use quorate_store::state_machine::command::{AlarmChange, FILLED, Fill};
use quorate_store::state_machine::{
    BatchBuilder, Command, Entry, EntryBody, Outcome, Refusal, StateMachine,
};
use quorate_store::storage::EngineOptions;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn sample(name: &str) -> PathBuf {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/data/etcd-files");
    samples.join(name)
}

fn expected(name: &str) -> Value {
    let text = RealDisk.open_to_read(&sample("expected.json")).unwrap();
    let length = usize::try_from(text.len().unwrap()).unwrap();
    let all: Value = serde_json::from_slice(&text.read_vec_at(length, 0).unwrap()).unwrap();
    all[name].clone()
}

struct ImportedStore {
    writer: Writer,
    imported: Imported,
    /// Dropped last: RocksDB waits a second if its directory is gone when it closes.
    _dir: tempfile::TempDir,
}

fn take(path: &Path) -> Result<ImportedStore, EtcdError> {
    let file = RealDisk.open_to_read(path)?;
    let dir = tempfile::tempdir()?;
    let mut writer = super::empty_store(dir.path())?;
    let (imported, _) = import(file.as_ref(), true, &mut writer, &mut |_| Ok(()))?;
    Ok(ImportedStore {
        _dir: dir,
        writer,
        imported,
    })
}

fn everything(store: &Arc<Store>, revision: i64) -> Result<Vec<Value>, RequestError> {
    let range = KeyRange {
        start: Bytes::from_static(&[0]),
        end: RangeEnd::Unbounded,
    };
    let query = RangeQuery {
        revision,
        ..RangeQuery::latest(range)
    };
    let found = store.view()?.range(&query)?;
    let row = |pair: quorate_base::types::KeyValue| {
        serde_json::json!({
            "key": STANDARD.encode(&pair.key),
            "value": STANDARD.encode(&pair.value),
            "create": pair.create_revision,
            "mod": pair.mod_revision,
            "version": pair.version,
            "lease": pair.lease,
        })
    };
    Ok(found.kvs.into_iter().map(row).collect())
}

#[test]
fn import_preserves_the_keys_with_their_revisions_and_hash() {
    for name in [
        "plain",
        "compacting",
        "compacted",
        "auth",
        "cluster",
        "bumped",
    ] {
        let name = format!("{name}.snapshot");
        let member = take(&sample(&name)).unwrap();
        let expected = expected(&name);
        assert_eq!(member.imported.revision, expected["revision"]);
        assert_eq!(member.imported.hash.of_etcd, expected["hashkv"], "{name}");
        let keys = everything(member.writer.store(), 0).unwrap();
        assert_eq!(Value::from(keys), expected["keys"], "{name}");
    }
}

#[test]
fn file_hash_matches_etcds_hash_kv() {
    for (name, compacted) in [
        ("plain", -1),
        ("compacting", 83),
        ("compacted", 83),
        ("bumped", 1022),
    ] {
        let name = format!("{name}.snapshot");
        let file = RealDisk.open_to_read(&sample(&name)).unwrap();
        let database = open(file.as_ref()).unwrap();
        let at = |revision| super::hash_kv(&database, revision).map_err(|error| error.to_string());
        let latest = at(0).unwrap();
        assert_eq!(latest.hash, expected(&name)["hashkv"], "{name}");
        assert_eq!(latest.compacted, compacted, "{name}");
        assert_eq!(at(latest.revision), Ok(latest));
        assert!(at(latest.revision + 1).unwrap_err().contains("future"));
        if compacted > 0 {
            assert!(at(compacted - 1).unwrap_err().contains("compacted"));
        }
    }
}

#[test]
fn import_preserves_uncompacted_history() {
    let plain = take(&sample("plain.snapshot")).unwrap();
    let store = plain.writer.store();
    // This key was put and then deleted within revision 15.
    let flash = STANDARD.encode("flash");
    for revision in 2..=22 {
        let keys = everything(store, revision).unwrap();
        assert!(keys.iter().all(|pair| pair["key"] != flash.as_str()));
        assert!(
            keys.iter()
                .all(|pair| pair["mod"].as_i64() <= Some(revision))
        );
    }
    let view = store.view().unwrap();
    let mut events = view.events(2).unwrap();
    let mut revisions = Vec::new();
    while let Some((revision, _)) = events.event().unwrap() {
        revisions.push(revision);
        events.advance().unwrap();
    }
    assert_eq!(revisions.len(), 28);
    assert_eq!((revisions[0], revisions[27]), (2, 22));

    // An unfinished compaction is treated as complete.
    let [half, whole] =
        ["compacting.snapshot", "compacted.snapshot"].map(|name| take(&sample(name)));
    let [half, whole] = [half.unwrap(), whole.unwrap()];
    for member in [&half, &whole] {
        let store = member.writer.store();
        let refused = everything(store, 82).unwrap_err();
        assert!(matches!(refused, RequestError::Refused(_)), "{refused:?}");
    }
    let at = |member: &ImportedStore| everything(member.writer.store(), 83).unwrap();
    assert_eq!(at(&half), at(&whole));
}

#[test]
fn import_preserves_users_and_leases() {
    let member = take(&sample("auth.snapshot")).unwrap();
    let view = member.writer.store().view().unwrap();
    let auth = view.auth();
    assert!(auth.is_enabled());
    let names: Vec<_> = auth.users().map(|(name, _)| name).collect();
    assert_eq!(names, ["alice", "bob", "root"]);
    assert_eq!(auth.state().revision, 18);
    let Password::Hash(hash) = &auth.user("alice").unwrap().password else {
        panic!("alice should have a password");
    };
    assert!(bcrypt::verify("alicepw", std::str::from_utf8(hash).unwrap()).unwrap());
    assert_eq!(auth.user("bob").unwrap().password, Password::Never);
    // The import raises the feature level, so that releases without auth support can't serve this data.
    assert_eq!(view.head().level, feature_level::FLOOR);

    let member = take(&sample("cluster.snapshot")).unwrap();
    let leases = member.writer.store().view().unwrap().leases().unwrap();
    let left: Vec<_> = leases
        .iter()
        .map(|lease| (lease.ttl, lease.remaining))
        .collect();
    assert_eq!(left, [(900, 301)]);
}

#[test]
fn import_rejects_damaged_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let file = RealDisk.open_to_read(&sample("plain.snapshot")).unwrap();
    let length = usize::try_from(file.len().unwrap()).unwrap();
    let whole = file.read_vec_at(length, 0).unwrap();
    let refused = |bytes: &[u8]| {
        let file = RealDisk.create(&path).unwrap();
        file.write_all_at(bytes, 0).unwrap();
        let error = take(&path).map(|_| ()).unwrap_err();
        RealDisk.remove_file(&path).unwrap();
        error
    };
    let without_trailer = &whole[..length - 32];
    assert!(matches!(refused(without_trailer), EtcdError::NoChecksum));
    let mut other = whole.clone();
    other[length - 1] ^= 1;
    assert!(matches!(refused(&other), EtcdError::Sha));
    // A corrupt page is reported as a checksum mismatch, even if it also fails to parse.
    let mut other = whole.clone();
    other[length / 2..length / 2 + 4096].fill(0xff);
    assert!(matches!(refused(&other), EtcdError::Sha));
    let cut = refused(&whole[..length - 4096 - 32]).to_string();
    assert!(cut.contains("truncated"), "{cut}");
}

/// Reads all rows of a bucket.
fn rows(path: &Path, bucket: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let file = RealDisk.open_to_read(path).unwrap();
    let database = open(file.as_ref()).unwrap();
    let mut rows = database.bucket(bucket).unwrap().unwrap();
    let mut found = Vec::new();
    while rows.advance().unwrap() {
        found.push((rows.key().to_vec(), rows.value().to_vec()));
    }
    found
}

#[test]
fn import_then_export_reproduces_etcds_rows() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["plain", "compacted", "auth", "large", "cluster"] {
        let from = sample(&format!("{name}.snapshot"));
        let member = take(&from).unwrap();
        let view = HeldView::of(member.writer.store().clone()).unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let sort = dir.path().join("sort");
        let export =
            Export::begin(view, disk, &sort, Budget::default(), &Abandoned::default()).unwrap();
        let mut export = export.unwrap();
        let to = dir.path().join(name);
        let file = RealDisk.create(&to).unwrap();
        let (mut length, mut left) = (0, export.remaining());
        while let Some(piece) = export.next_piece().unwrap() {
            file.write_all_at(&piece.bytes, length).unwrap();
            length += piece.bytes.len() as u64;
            left = left.saturating_sub(piece.bytes.len() as u64);
            assert_eq!(piece.remaining, left);
        }
        for bucket in [&b"key"[..], b"lease", b"auth", b"authUsers", b"authRoles"] {
            let (there, back) = (rows(&from, bucket), rows(&to, bucket));
            let is_auth_off = bucket == b"auth" && name != "auth";
            if !is_auth_off {
                assert_eq!(there, back, "{name}: {}", String::from_utf8_lossy(bucket));
            }
        }
        let again = take(&to).unwrap();
        assert_eq!(again.imported.hash, member.imported.hash, "{name}");
        assert_eq!(again.imported.revision, member.imported.revision);
    }
}

#[test]
fn export_buffer_stays_small_with_large_values() {
    const VALUE_BYTES: usize = 300 << 10;
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions {
        engine: EngineOptions::small(),
        ..StoreOptions::default()
    };
    let mut writer = Writer::open(&dir.path().join("state"), &options).unwrap();
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    for index in 1..=40 {
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index }).unwrap();
        let key = Bytes::from(format!("{index:02}"));
        txn.put(key, value.clone(), 0, false).unwrap();
        // Put half of the keys at or before the compacted revision.
        if index == 20 {
            txn.compact(txn.head().revision).unwrap();
        }
        txn.finish_command();
        txn.commit().unwrap();
    }
    let view = HeldView::of(writer.store().clone()).unwrap();
    let sort = dir.path().join("sort");
    let export = Export::begin(
        view,
        Arc::new(RealDisk),
        &sort,
        Budget::default(),
        &Abandoned::default(),
    );
    let mut export = export.unwrap().unwrap();
    assert!(export.remaining() > 40 * VALUE_BYTES as u64);
    while export.next_piece().unwrap().is_some() {
        let waiting = export.ready.len();
        assert!(waiting < 2 * VALUE_BYTES, "{waiting} bytes are buffered");
    }
}

/// Splits the rows of the `key` bucket into groups of a few revisions, one group per `Fill` command.
fn steps(path: &Path) -> Vec<Vec<(Bytes, Bytes)>> {
    const REVISIONS: usize = 7;
    let mut steps: Vec<Vec<(Bytes, Bytes)>> = Vec::new();
    let (mut revision, mut revisions) = (Vec::new(), 0);
    for (key, value) in rows(path, b"key") {
        if key[..8] != revision {
            revision = key[..8].to_vec();
            if revisions % REVISIONS == 0 {
                steps.push(Vec::new());
            }
            revisions += 1;
        }
        steps.last_mut().unwrap().push((key.into(), value.into()));
    }
    steps
}

/// `Fill` commands with a compacted revision, revision or version so large that it would overflow.
fn steps_with_impossible_numbers() -> [Command; 5] {
    let far = |place: i64, sub: u64, version: i64| {
        let key = [&place.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat();
        let pair = KeyValue {
            key: "k".into(),
            create_revision: 1,
            mod_revision: place,
            version,
            ..KeyValue::default()
        };
        (Bytes::from(key), Bytes::from(pair.encode_to_vec()))
    };
    [
        (i64::MIN, None),
        (i64::MAX, None),
        (-1, Some(far(i64::MAX, 0, 1))),
        (9, Some(far(9, u32::MAX.into(), 1))),
        (9, Some(far(2, 0, i64::MAX))),
    ]
    .map(|(compacted, row)| {
        Command::Fill(Fill {
            compacted,
            rows: row.into_iter().collect(),
            last: None,
        })
    })
}

#[test]
fn import_through_the_log_reproduces_the_source_even_if_steps_repeat() {
    for name in [
        "plain",
        "compacting",
        "compacted",
        "auth",
        "large",
        "bumped",
    ] {
        let path = sample(&format!("{name}.snapshot"));
        let expected = take(&path).unwrap();
        let contents = &expected.imported.contents;
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            engine: EngineOptions::small(),
            ..StoreOptions::default()
        };
        let mut machine = StateMachine::open(dir.path(), &options).unwrap();
        let (store, mut index) = (machine.store(), 0);
        let mut apply = |command: &Command| {
            index += 1;
            let mut batch = BatchBuilder::new();
            batch.push(command);
            let entry = Entry {
                position: Position { term: 1, index },
                body: EntryBody::Commands(batch.finish()),
            };
            machine.apply(&[entry]).unwrap().concat().remove(0).result
        };
        let fill = |rows: &[(Bytes, Bytes)], last: Option<AuthStore>| {
            Command::Fill(Fill {
                compacted: contents.compacted,
                rows: rows.to_vec(),
                last: last.map(Box::new),
            })
        };
        let steps = steps(&path);
        // Enable history retention. What the source had already compacted must not count as retained history.
        let keep = Command::SetUndoRetention {
            since: 0,
            retention_ms: 1000,
        };
        assert_eq!(apply(&keep), Ok(Outcome::Compacted));
        // `Fill` commands are rejected until the `FILLED` alarm is raised.
        assert_eq!(apply(&fill(&steps[0], None)), Err(Refusal::OtherHistory));
        let close = AlarmChange {
            alarm: FILLED,
            on: true,
        };
        apply(&Command::Alarm(close)).unwrap();
        for step in steps_with_impossible_numbers() {
            assert_eq!(apply(&step), Err(Refusal::OtherHistory), "{step:?}");
        }
        let half = &steps[..steps.len() / 2];
        for step in half.iter().chain(&steps) {
            assert_eq!(apply(&fill(step, None)), Ok(Outcome::Filled), "{name}");
        }
        let auth = contents.auth.clone().unwrap_or_default();
        assert_eq!(apply(&fill(&[], Some(auth.clone()))), Ok(Outcome::Filled));
        let view = store.view().unwrap();
        assert_eq!(*view.auth(), auth);
        let hash = hash_kv(&view, 0, &Abandoned::default()).unwrap().unwrap();
        assert_eq!(hash.hash, expected.imported.hash.hash, "{name}");
        assert_eq!(view.revision(), expected.imported.revision);
        for revision in contents.compacted.max(1)..=view.revision() {
            let (here, there) = (
                everything(&store, revision).unwrap(),
                everything(expected.writer.store(), revision).unwrap(),
            );
            assert_eq!(here, there, "{name} at {revision}");
        }
        assert_eq!(store.oldest_revision(), contents.compacted, "{name}");
        // The last step cleared the alarm, so further steps are rejected.
        assert_eq!(
            apply(&fill(&steps[0], None)),
            Err(match auth.is_enabled() {
                true => Refusal::Auth(quorate_store::auth::Refusal::UserEmpty),
                false => Refusal::OtherHistory,
            })
        );
    }
}
