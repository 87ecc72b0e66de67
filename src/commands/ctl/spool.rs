//! More key-value pairs than fit in memory. They go into a temporary file in any order, and come back sorted by key.

use bytes::Bytes;
use prost::Message;
use quorate_base::env::DiskFile;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate::PastResponse;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::{io, slice, vec};

/// A reader holds one page of each run.
const PAGE_BYTES: usize = 64 << 10;

/// An offset in the file, and a length.
type Page = (u64, usize);

pub(crate) struct Spool {
    file: Box<dyn DiskFile>,
    file_bytes: u64,
    /// Each run is in key order. Pairs that were added in order are one run.
    runs: Vec<Vec<Page>>,
    last_key: Bytes,
}

impl Spool {
    pub(crate) fn new(file: Box<dyn DiskFile>) -> Self {
        Self {
            file,
            file_bytes: 0,
            runs: Vec::new(),
            last_key: Bytes::new(),
        }
    }

    pub(crate) fn add(&mut self, mut pairs: Vec<KeyValue>) -> io::Result<()> {
        pairs.sort_by(|one, other| one.key.cmp(&other.key));
        let (Some(first), Some(last)) = (pairs.first(), pairs.last()) else {
            return Ok(());
        };
        let continued = self.runs.pop_if(|_| self.last_key <= first.key);
        let mut run = continued.unwrap_or_default();
        self.last_key = last.key.clone();
        let (mut page, mut bytes) = (PastResponse::default(), 0);
        let mut pairs = pairs.into_iter();
        while let Some(pair) = pairs.next() {
            bytes += pair.encoded_len();
            page.pairs.push(pair);
            if bytes >= PAGE_BYTES || pairs.len() == 0 {
                let encoded = std::mem::take(&mut page).encode_to_vec();
                self.file.write_all_at(&encoded, self.file_bytes)?;
                run.push((self.file_bytes, encoded.len()));
                (self.file_bytes, bytes) = (self.file_bytes + encoded.len() as u64, 0);
            }
        }
        self.runs.push(run);
        Ok(())
    }

    /// Pairs with the same key come in the order in which they were added.
    pub(crate) fn iter(&self) -> impl Iterator<Item = io::Result<KeyValue>> + Send {
        let runs = self.runs.iter().map(|pages| Run {
            pages: pages.iter(),
            pairs: Vec::new().into_iter(),
        });
        let mut merge = Merge {
            file: &*self.file,
            runs: runs.collect(),
            next_keys: BinaryHeap::new(),
            unlisted: (0..self.runs.len()).collect(),
        };
        std::iter::from_fn(move || merge.next_pair().transpose())
    }
}

struct Run<'s> {
    pages: slice::Iter<'s, Page>,
    pairs: vec::IntoIter<KeyValue>,
}

struct Merge<'s> {
    file: &'s dyn DiskFile,
    runs: Vec<Run<'s>>,
    next_keys: BinaryHeap<Reverse<(Bytes, usize)>>,
    /// The runs that may have a next key, but aren't in `next_keys`.
    unlisted: Vec<usize>,
}

impl Merge<'_> {
    fn next_pair(&mut self) -> io::Result<Option<KeyValue>> {
        while let Some(number) = self.unlisted.pop() {
            let run = &mut self.runs[number];
            if run.pairs.len() == 0
                && let Some(&(offset, bytes)) = run.pages.next()
            {
                let page = Bytes::from(self.file.read_vec_at(bytes, offset)?);
                run.pairs = PastResponse::decode(page)?.pairs.into_iter();
            }
            let next = run.pairs.as_slice().first();
            self.next_keys
                .extend(next.map(|it| Reverse((it.key.clone(), number))));
        }
        Ok(self.next_keys.pop().and_then(|Reverse((_, number))| {
            self.unlisted.push(number);
            self.runs[number].pairs.next()
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quorate_base::env::Env;

    proptest! {
        #[test]
        fn pairs_come_back_as_a_stable_sort_would_give_them(
            batches in prop::collection::vec(prop::collection::vec((0..30u8, 0..40_000usize), 0..8), 0..6)
        ) {
            let dir = tempfile::tempdir().unwrap();
            let mut spool = Spool::new(Env::real().disk.create(&dir.path().join("f")).unwrap());
            let mut all = Vec::new();
            for batch in batches {
                let pairs = Vec::from_iter(batch.into_iter().map(|(key, bytes)| KeyValue {
                    key: vec![key].into(),
                    value: vec![key; bytes].into(),
                    ..KeyValue::default()
                }));
                all.extend(pairs.clone());
                spool.add(pairs).unwrap();
            }
            all.sort_by_key(|it| it.key.clone());
            prop_assert!(spool.iter().map(Result::unwrap).eq(all));
        }
    }
}
