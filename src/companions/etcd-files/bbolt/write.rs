//! Writes sorted rows as a database, sequentially.
//!
//! The meta pages at the start of the file point to its last page, so writing takes two passes over the rows. The first
//! pass computes the [`Layout`] from the rows' lengths alone. In the second, [`Writer`] writes the rows.
//!
//! A valid tree follows two rules: a branch's key for each child is exactly that child's first key, and no branch has a
//! single child.

use super::page::{
    BUCKET_BYTES, ELEMENT_BYTES, ELEMENTS_MAX, HEADER_BYTES, Kind, Meta, put_header,
};
use std::io;
use std::mem;

/// The page size of the files that we write.
const PAGE: u32 = 4096;
const PAGE_BYTES: usize = PAGE as usize;
/// The first page after the meta pages and the freelist.
const FIRST_PAGE: u64 = 3;

/// Receives a database's bytes in order.
pub type Output<'o> = dyn FnMut(&[u8]) -> io::Result<()> + 'o;

/// A database's size and root page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    /// Starts the pass that computes the layout.
    pub fn measure() -> Measure {
        Measure(Tree::new())
    }

    /// The size of the whole file.
    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// Computes a layout from the lengths of the rows that a [`Writer`] will receive.
pub struct Measure(Tree);

impl Measure {
    /// Starts a bucket. Buckets must be added in ascending order of name.
    pub fn bucket(&mut self, name: &[u8]) -> io::Result<()> {
        self.0.bucket(name, &mut |_| Ok(()))
    }

    pub fn row(&mut self, key: &[u8], value_bytes: usize) -> io::Result<()> {
        self.0.row(key, value_bytes, &[], &mut |_| Ok(()))
    }

    pub fn finish(mut self) -> io::Result<Layout> {
        self.0.finish(&mut |_| Ok(()))
    }
}

/// Writes a database whose layout is known.
pub struct Writer {
    tree: Tree,
    layout: Layout,
}

impl Writer {
    pub fn new(layout: Layout, output: &mut Output<'_>) -> io::Result<Self> {
        let meta = |transaction| Meta {
            page_bytes: PAGE,
            root: layout.root,
            freelist: 2,
            pages: layout.pages,
            transaction,
        };
        // Page 0 gets the higher transaction ID, because bbolt's next commit will overwrite page 1.
        for (id, transaction) in [(0, 2), (1, 1)] {
            put_page(&meta(transaction).page(id), output)?;
        }
        let mut freelist = Vec::new();
        put_header(&mut freelist, 2, Kind::Freelist, 0, 0);
        put_page(&freelist, output)?;
        let tree = Tree::new();
        Ok(Self { tree, layout })
    }

    /// Starts a bucket. Buckets must be added in ascending order of name.
    pub fn bucket(&mut self, name: &[u8], output: &mut Output<'_>) -> io::Result<()> {
        self.tree.bucket(name, output)
    }

    pub fn row(&mut self, key: &[u8], value: &[u8], output: &mut Output<'_>) -> io::Result<()> {
        self.tree.row(key, value.len(), value, output)
    }

    /// Fails if the rows differ from those that were measured. The file is then unusable.
    pub fn finish(mut self, output: &mut Output<'_>) -> io::Result<()> {
        if self.tree.finish(output)? == self.layout {
            Ok(())
        } else {
            Err(io::Error::other(
                "the rows changed while they were being written",
            ))
        }
    }
}

/// Writes `bytes`, padded with zeros to a whole number of pages.
fn put_page(bytes: &[u8], output: &mut Output<'_>) -> io::Result<()> {
    output(bytes)?;
    let length = bytes.len().next_multiple_of(PAGE_BYTES);
    output(ZEROS.get(..length - bytes.len()).unwrap_or_default())
}

static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// The tree under construction: the current bucket's open pages, and the roots of the finished buckets.
struct Tree {
    next_page: u64,
    /// The name and root page of each bucket.
    buckets: Vec<(Vec<u8>, u64)>,
    /// The open page of each level, leaves first.
    levels: Vec<Open>,
}

/// A page that is still being filled.
#[derive(Default)]
struct Open {
    elements: Vec<Element>,
    /// The concatenated keys and values. Values are omitted while measuring.
    data: Vec<u8>,
    /// The size of the data, including omitted values.
    data_bytes: usize,
    /// The number of pages already written at this level.
    written: u64,
}

struct Element {
    /// The offset of this element's key in [`Open::data`].
    at: usize,
    key_bytes: usize,
    value_bytes: usize,
    /// In a branch, the child's page ID. In a leaf, nonzero if the value is a bucket.
    child: u64,
}

impl Open {
    fn bytes(&self) -> usize {
        HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data_bytes
    }

    fn takes(&self, bytes: usize) -> bool {
        let fits = self.bytes() + ELEMENT_BYTES + bytes <= PAGE_BYTES;
        fits && self.elements.len() < ELEMENTS_MAX
    }

    fn push(&mut self, key: &[u8], value_bytes: usize, value: &[u8], child: u64) {
        self.elements.push(Element {
            at: self.data.len(),
            key_bytes: key.len(),
            value_bytes,
            child,
        });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
        self.data_bytes += key.len() + value_bytes;
    }

    fn key(&self, number: usize) -> &[u8] {
        let element = self.elements.get(number);
        let key = element.and_then(|it| self.data.get(it.at..it.at + it.key_bytes));
        key.unwrap_or_default()
    }
}

impl Tree {
    fn new() -> Self {
        Self {
            next_page: FIRST_PAGE,
            buckets: Vec::new(),
            levels: Vec::new(),
        }
    }

    fn bucket(&mut self, name: &[u8], output: &mut Output<'_>) -> io::Result<()> {
        self.end_bucket(output)?;
        if self
            .buckets
            .last()
            .is_some_and(|(last, _)| &last[..] >= name)
        {
            return Err(io::Error::other("buckets are out of order"));
        }
        self.buckets.push((name.to_vec(), 0));
        self.levels.push(Open::default());
        Ok(())
    }

    fn row(
        &mut self,
        key: &[u8],
        value_bytes: usize,
        value: &[u8],
        output: &mut Output<'_>,
    ) -> io::Result<()> {
        let Some(leaf) = self.levels.first_mut() else {
            return Err(io::Error::other("a row has no bucket"));
        };
        if !leaf.elements.is_empty() && !leaf.takes(key.len() + value_bytes) {
            self.write_leaf(output)?;
        }
        if let Some(leaf) = self.levels.first_mut() {
            leaf.push(key, value_bytes, value, 0);
        }
        Ok(())
    }

    fn write_leaf(&mut self, output: &mut Output<'_>) -> io::Result<()> {
        let Some(level) = self.levels.first_mut() else {
            return Ok(());
        };
        let leaf = mem::take(level);
        level.written = leaf.written + 1;
        let id = write_open(&leaf, Kind::Leaf, &mut self.next_page, output)?;
        self.add_child(1, leaf.key(0), id, output)
    }

    /// Adds a child page to the open branch at `depth`.
    fn add_child(
        &mut self,
        depth: usize,
        key: &[u8],
        id: u64,
        output: &mut Output<'_>,
    ) -> io::Result<()> {
        if self.levels.len() == depth {
            self.levels.push(Open::default());
        }
        let Some(branch) = self.levels.get_mut(depth) else {
            return Ok(());
        };
        if branch.takes(key.len()) || branch.elements.len() < 4 {
            branch.push(key, 0, &[], id);
            return Ok(());
        }
        // Move the last two children to the new branch, so that it can never end up with a single child.
        let full = mem::take(branch);
        branch.written = full.written + 1;
        let stay = full.elements.len() - 2;
        for number in stay..full.elements.len() {
            let child = full.elements.get(number).map_or(0, |element| element.child);
            branch.push(full.key(number), 0, &[], child);
        }
        branch.push(key, 0, &[], id);
        let mut first = Open::default();
        for (number, element) in full.elements.iter().enumerate().take(stay) {
            first.push(full.key(number), 0, &[], element.child);
        }
        let id = write_open(&first, Kind::Branch, &mut self.next_page, output)?;
        self.add_child(depth + 1, first.key(0), id, output)
    }

    /// Writes the current bucket's open pages, if a bucket has been started.
    fn end_bucket(&mut self, output: &mut Output<'_>) -> io::Result<()> {
        let mut depth = 0;
        while let Some(level) = self.levels.get_mut(depth) {
            let open = mem::take(level);
            let kind = if depth == 0 { Kind::Leaf } else { Kind::Branch };
            let is_root = open.written == 0;
            let id = write_open(&open, kind, &mut self.next_page, output)?;
            if is_root {
                if let Some((_, root)) = self.buckets.last_mut() {
                    *root = id;
                }
                self.levels.clear();
                return Ok(());
            }
            self.add_child(depth + 1, open.key(0), id, output)?;
            depth += 1;
        }
        Ok(())
    }

    fn finish(&mut self, output: &mut Output<'_>) -> io::Result<Layout> {
        self.end_bucket(output)?;
        let mut root = Open::default();
        for (name, first) in mem::take(&mut self.buckets) {
            let mut value = [0; BUCKET_BYTES];
            value[..8].copy_from_slice(&first.to_le_bytes());
            root.push(&name, value.len(), &value, 1);
        }
        let id = write_open(&root, Kind::Leaf, &mut self.next_page, output)?;
        Ok(Layout {
            root: id,
            pages: self.next_page,
        })
    }
}

/// Writes a page and its overflow pages, and returns its ID.
fn write_open(
    page: &Open,
    kind: Kind,
    next_page: &mut u64,
    output: &mut Output<'_>,
) -> io::Result<u64> {
    let id = *next_page;
    let pages = page.bytes().div_ceil(PAGE_BYTES);
    *next_page += pages as u64;
    let too_long = |_| io::Error::other("a row is too large for an etcd database");
    let overflow = u32::try_from(pages - 1).map_err(too_long)?;
    let count = u16::try_from(page.elements.len()).map_err(too_long)?;
    let mut head = Vec::with_capacity(page.bytes().min(PAGE_BYTES));
    put_header(&mut head, id, kind, count, overflow);
    // An element's data offset is relative to that element's header.
    let mut at = page.elements.len() * ELEMENT_BYTES;
    for element in &page.elements {
        let [place, key, value] = [at, element.key_bytes, element.value_bytes].map(u32::try_from);
        let (place, key) = (place.map_err(too_long)?, key.map_err(too_long)?);
        let value = value.map_err(too_long)?;
        match kind {
            Kind::Branch => {
                head.extend_from_slice(&place.to_le_bytes());
                head.extend_from_slice(&key.to_le_bytes());
                head.extend_from_slice(&element.child.to_le_bytes());
            }
            _ => {
                let flags = u32::from(element.child != 0);
                for word in [flags, place, key, value] {
                    head.extend_from_slice(&word.to_le_bytes());
                }
            }
        }
        at = at + element.key_bytes + element.value_bytes - ELEMENT_BYTES;
    }
    head.extend_from_slice(&page.data);
    put_page(&head, output)?;
    Ok(id)
}
