//! Finds the MANIFEST of an engine that may be running.
//!
//! When a MANIFEST has grown, RocksDB writes a new one, points `CURRENT` at it, and deletes the old one.

use quorate_base::env::disk::read_file;
use quorate_base::env::disk_real::RealDisk;
use std::io;
use std::path::Path;

pub(super) const CURRENT: &str = "CURRENT";

/// The name of the MANIFEST that the engine in `dir` uses.
pub(super) fn manifest_name(dir: &Path) -> io::Result<String> {
    let current = read_file(&RealDisk, &dir.join(CURRENT))?.unwrap_or_default();
    let name = str::from_utf8(&current)
        .ok()
        .and_then(|it| it.strip_suffix('\n'));
    Ok(name
        .filter(|it| !it.is_empty())
        .ok_or(io::ErrorKind::NotFound)?
        .to_owned())
}

/// Repeats `read` if it failed while the engine switched to another MANIFEST, so that a switch never looks like a lost file.
pub(super) fn across_switches<T, E>(
    dir: &Path,
    mut read: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    if let Ok(read) = read() {
        return Ok(read);
    }
    loop {
        let before = manifest_name(dir).ok();
        match read() {
            Err(_) if manifest_name(dir).ok() != before => {}
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::options::MANIFEST_BYTES;
    use crate::storage::{Engine, EngineOptions, Family, StateFile};
    use quorate_base::env::Disk;

    /// The MANIFEST records a table's first and last key, so this adds about 200 kB to it, and nothing to the state.
    fn grow(engine: &Engine, round: u8) {
        let mut batch = engine.batch();
        batch.put(Family::Current, &[b'k'; 50_000], &[round]);
        engine.write(batch).unwrap();
        engine.flush().unwrap();
        engine.rewrite(Family::Current).unwrap();
    }

    fn switch(engine: &Engine) {
        let before = manifest_name(engine.dir()).unwrap();
        let is_switched = |round| {
            grow(engine, round);
            manifest_name(engine.dir()).unwrap() != before
        };
        assert!((0..20).any(is_switched), "the MANIFEST keeps growing");
    }

    #[test]
    fn manifest_stays_small_and_checks_and_copies_pass_after_every_flush() {
        let dir = tempfile::tempdir().unwrap();
        let (state, options) = (dir.path().join("state"), EngineOptions::small());
        let engine = Engine::open(&state, &options).unwrap();
        for round in 0..30 {
            grow(&engine, round);
            let manifest = StateFile::manifest(&state).unwrap();
            assert!(RealDisk.file_bytes(&manifest).unwrap() < 2 * MANIFEST_BYTES as u64);
            engine.check_files().unwrap();
            let copy = dir.path().join(round.to_string());
            engine.checkpoint(&copy).unwrap();
            for file in StateFile::list(&copy).unwrap() {
                let mut reader = file.open().unwrap();
                while reader.next_piece().unwrap().is_some() {}
            }
            let copy = Engine::open(&copy, &options).unwrap();
            let row = copy.get_durable(Family::Current, &[b'k'; 50_000]).unwrap();
            assert_eq!(row, Some(vec![round]));
        }
    }

    #[test]
    fn read_that_a_switch_interrupts_is_repeated_but_a_lost_manifest_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &EngineOptions::small()).unwrap();
        let mut reads = 0;
        let read = across_switches(dir.path(), || {
            let path = dir.path().join(manifest_name(dir.path())?);
            reads += 1;
            if reads == 1 {
                switch(&engine);
                switch(&engine);
            }
            RealDisk.file_bytes(&path)
        });
        assert_eq!((read.is_ok(), reads), (true, 2));
        let manifest = StateFile::manifest(dir.path()).unwrap();
        RealDisk.remove_file(&manifest).unwrap();
        assert!(engine.check_files().is_err());
        assert!(StateFile::list(dir.path()).is_err());
    }
}
