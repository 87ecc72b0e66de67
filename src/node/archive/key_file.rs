//! Follows `--archive-key-file`, so that keys can be rotated without a restart.

use parking_lot::Mutex;
use quorate_archive::Keys;
use quorate_base::env::Env;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::xxh3_64;

/// A larger file isn't compared with its last version. It is left to the parser, which has its own limit.
const COMPARED_BYTES_MAX: usize = 1 << 20;

pub(super) struct KeyFile {
    path: PathBuf,
    env: Env,
    /// A hash of the contents that were last parsed. Parsing derives the public keys, which is too slow to repeat for
    /// every upload.
    parsed: Mutex<Option<u64>>,
}

impl KeyFile {
    pub(super) fn new(path: &Path, env: &Env) -> Self {
        Self {
            path: path.to_owned(),
            env: env.clone(),
            parsed: Mutex::default(),
        }
    }

    /// Returns the keys, or `None` if the file hasn't changed since they were last returned. A file without keys is an
    /// error.
    pub(super) fn read_if_changed(&self) -> anyhow::Result<Option<Keys>> {
        let hash = self.hash();
        if hash.is_some() && hash == *self.parsed.lock() {
            return Ok(None);
        }
        let keys = Keys::from_file(&self.path, &self.env)?;
        *self.parsed.lock() = hash;
        Ok(Some(keys))
    }

    fn hash(&self) -> Option<u64> {
        let file = self.env.disk.open_to_read(&self.path).ok()?;
        let bytes = usize::try_from(file.len().ok()?).ok();
        let bytes = bytes.filter(|bytes| *bytes <= COMPARED_BYTES_MAX)?;
        Some(xxh3_64(&file.read_vec_at(bytes, 0).ok()?))
    }
}
