//! Measures the size of the keys and values under a prefix, in short steps, and tracks the prefix's largest children.

use super::read_view::ReadView;
use super::state_cursor::{At, StateCursor};
use crate::mvcc::Error;
use crate::storage::Scan;
use bytes::Bytes;
use quorate_base::types::KeyRange;

/// The size of a key, or of all keys in a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub key: Bytes,
    pub is_directory: bool,
    pub keys: u64,
    /// The total size of the keys and values, without any overhead.
    pub bytes: u64,
}

/// A scan in progress. Each step sees the keys as they are at that moment.
pub struct UsageScan {
    /// The keys that have not been read yet.
    rest: KeyRange,
    total: Usage,
    /// The child whose size is currently being summed.
    current: Usage,
    /// The largest children found so far, largest first.
    largest: Vec<Usage>,
    children_max: usize,
}

impl UsageScan {
    pub fn new(prefix: Bytes, children_max: usize) -> Self {
        Self {
            children_max,
            rest: KeyRange::prefix(prefix.clone()),
            total: Usage {
                key: prefix,
                is_directory: true,
                ..Usage::default()
            },
            current: Usage::default(),
            largest: Vec::new(),
        }
    }

    /// Reads keys until `budget` is spent (see [`super::row_cost`]). Returns whether all have been read.
    pub fn step(&mut self, view: &ReadView<'_>, mut budget: usize) -> Result<bool, Error> {
        let source = view.source();
        let mut cursor = StateCursor::new(source, &self.rest, At::Latest, Scan::Bulk)?;
        while let Some(found) = cursor.next_live()? {
            if budget == 0 {
                self.rest.start = Bytes::copy_from_slice(found.key);
                return Ok(false);
            }
            let bytes = found.key.len() + source.value_bytes(&found)?;
            budget = budget.saturating_sub(super::row_cost(bytes));
            self.add(found.key, bytes as u64);
        }
        Ok(true)
    }

    /// The total and the largest children, largest first.
    pub fn finish(mut self) -> (Usage, Vec<Usage>) {
        self.end_child();
        (self.total, self.largest)
    }

    fn add(&mut self, key: &[u8], bytes: u64) {
        if !(self.current.is_directory && key.starts_with(&self.current.key)) {
            self.end_child();
            let prefix = self.total.key.len();
            let slash = key.iter().skip(prefix).position(|byte| *byte == b'/');
            self.current.key = Bytes::copy_from_slice(slash.map_or(key, |at| &key[..=prefix + at]));
            self.current.is_directory = slash.is_some();
        }
        for usage in [&mut self.total, &mut self.current] {
            usage.keys += 1;
            usage.bytes += bytes;
        }
    }

    fn end_child(&mut self) {
        let child = std::mem::take(&mut self.current);
        let rank = self.largest.partition_point(|it| it.bytes >= child.bytes);
        if child.keys > 0 && rank < self.children_max {
            self.largest.insert(rank, child);
            self.largest.truncate(self.children_max);
        }
    }
}
