//! Random operations on the real files that RocksDB uses, checked against a model after a power cut.

use super::*;
use std::collections::BTreeMap;

/// The expected state of RocksDB's files.
#[derive(Default)]
struct Model {
    names: BTreeMap<String, usize>,
    durable: BTreeMap<String, usize>,
    /// Each file's contents and synced length.
    files: Vec<(Vec<u8>, usize)>,
}

/// Runs random writes, syncs, renames, removals and kills, then cuts the power. Exactly the durable names must exist,
/// with all synced data and nothing that wasn't written.
fn engine_life(seed: u64) -> (BTreeMap<String, Vec<u8>>, u64) {
    let mut lab = Lab::new();
    lab.state();
    let mut random = StdRng::seed_from_u64(seed);
    let dir = "member/state-000001";
    let mut model = Model::default();
    for (name, bytes) in [("1.sst", "table"), ("CURRENT", "old"), ("MANIFEST-1", "m")] {
        model.names.insert(name.to_owned(), model.files.len());
        model.files.push((bytes.into(), bytes.len()));
    }
    model.durable = model.names.clone();
    for step in 0..random.random_range(5..80_u8) {
        let name = format!("{}.tmp", random.random_range(0..4));
        let path = format!("{dir}/{name}");
        match random.random_range(0..10) {
            0..4 => {
                lab.engine_append(&path, &[step; 7]);
                let number = *model.names.entry(name).or_insert(model.files.len());
                if number == model.files.len() {
                    model.files.push((Vec::new(), 0));
                }
                model.files[number].0.extend([step; 7]);
            }
            4 | 5 => {
                if let Some(number) = model.names.get(&name) {
                    lab.engine_sync(&path);
                    model.files[*number].1 = model.files[*number].0.len();
                }
            }
            6 => {
                if let Some(number) = model.names.remove(&name) {
                    fs::rename(lab.at(&path), lab.at(dir).join("CURRENT")).unwrap();
                    model.names.insert("CURRENT".to_owned(), number);
                }
            }
            7 => {
                if model.names.remove(&name).is_some() {
                    fs::remove_file(lab.at(&path)).unwrap();
                }
            }
            8 => {
                lab.engine_sync(dir);
                model.durable = model.names.clone();
            }
            _ => lab.kill(),
        }
    }
    // The in-memory disk has its own model test. Here it only has to be deterministic.
    let log = lab.disk.create(&lab.at("member/log/1.log")).unwrap();
    log.write_all_at(&[1; 5000], 0).unwrap();
    lab.power_cut(seed);
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(lab.at(dir)).unwrap() {
        let name = entry.unwrap().file_name().to_string_lossy().into_owned();
        let bytes = lab.engine_read(&format!("{dir}/{name}")).unwrap();
        found.insert(name, bytes);
    }
    let names: Vec<_> = found.keys().collect();
    assert_eq!(
        names,
        model.durable.keys().collect::<Vec<_>>(),
        "seed {seed}"
    );
    for (name, number) in &model.durable {
        let (written, synced) = &model.files[*number];
        assert!(written.starts_with(&found[name]), "seed {seed}: {name}");
        assert!(found[name].len() >= *synced, "seed {seed}: {name}");
    }
    if let Some(log) = read_file(&lab.disk, &lab.at("member/log/1.log")).unwrap() {
        found.insert("log".to_owned(), log);
    }
    // The remaining data is durable, so a second power cut loses nothing.
    lab.power_cut(seed + 1);
    for (name, bytes) in &found {
        if name != "log" {
            assert_eq!(
                lab.engine_read(&format!("{dir}/{name}")).as_ref(),
                Some(bytes)
            );
        }
    }
    (found, lab.trace.hash())
}

#[test]
fn power_cut_leaves_a_prefix_of_each_file_that_includes_all_synced_data() {
    let mut torn = 0;
    for seed in 0..200 {
        let (found, trace) = engine_life(seed);
        let (again, same) = engine_life(seed);
        assert!(
            found == again && trace == same,
            "seed {seed} is not repeatable"
        );
        torn += found.values().filter(|bytes| bytes.len() % 7 != 0).count();
    }
    assert!(torn > 20, "too few files were torn");
}
