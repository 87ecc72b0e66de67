//! A set of changes that is written atomically.

use super::keys::Family;
use super::layout::SHORT_KEY_BYTES_MAX;
use rocksdb::{ColumnFamily, WriteBatch};

/// Collects changes for [`super::Engine::write`].
pub struct Batch<'a> {
    pub(super) inner: WriteBatch,
    families: [&'a ColumnFamily; 5],
    pub(super) long_key_bytes: usize,
}

impl<'a> Batch<'a> {
    pub(super) fn new(families: [&'a ColumnFamily; 5], bytes: usize) -> Self {
        Self {
            inner: WriteBatch::with_capacity_bytes(bytes),
            families,
            long_key_bytes: 0,
        }
    }

    pub fn put(&mut self, family: Family, key: &[u8], value: &[u8]) {
        self.count(key);
        self.inner
            .put_cf(&self.families[family.position()], key, value);
    }

    pub fn delete(&mut self, family: Family, key: &[u8]) {
        self.count(key);
        self.inner.delete_cf(&self.families[family.position()], key);
    }

    fn count(&mut self, key: &[u8]) {
        if key.len() > SHORT_KEY_BYTES_MAX {
            self.long_key_bytes += key.len();
        }
    }

    pub fn bytes(&self) -> usize {
        self.inner.size_in_bytes()
    }
}
