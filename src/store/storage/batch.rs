//! A set of changes that is written atomically.

use super::keys::Family;
use rocksdb::{ColumnFamily, WriteBatch};

/// Collects changes for [`super::Engine::write`].
pub struct Batch<'a> {
    pub(super) inner: WriteBatch,
    families: [&'a ColumnFamily; 5],
}

impl<'a> Batch<'a> {
    pub(super) fn new(families: [&'a ColumnFamily; 5], bytes: usize) -> Self {
        Self {
            inner: WriteBatch::with_capacity_bytes(bytes),
            families,
        }
    }

    pub fn put(&mut self, family: Family, key: &[u8], value: &[u8]) {
        self.inner
            .put_cf(&self.families[family.position()], key, value);
    }

    pub fn delete(&mut self, family: Family, key: &[u8]) {
        self.inner.delete_cf(&self.families[family.position()], key);
    }

    pub fn bytes(&self) -> usize {
        self.inner.size_in_bytes()
    }
}
