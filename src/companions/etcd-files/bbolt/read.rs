//! Iterates over a database's buckets and their rows, in order. One page per tree level is kept in memory.
//!
//! Pages have no checksums, so all input is untrusted. Keys must ascend throughout a bucket, and a scan can't read more
//! pages than the database has. This guarantees that every loop ends.

use super::Error;
use super::page::{
    BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, Header, Kind, META_BYTES, Meta, ParsedMeta, u32_at,
    u64_at,
};
use quorate_base::env::DiskFile;

/// The maximum key length that bbolt allows.
const KEY_BYTES_MAX: usize = 32768;
/// The maximum tree depth. No real file comes close to it.
const DEPTH_MAX: usize = 32;
/// The page sizes, as powers of two, to try when looking for the second meta page if the first is corrupt.
const PAGE_BYTES: std::ops::Range<u32> = 9..17;

/// A bbolt file, which must not be modified while it is open.
pub struct Database<'f> {
    file: &'f dyn DiskFile,
    meta: Meta,
}

impl<'f> Database<'f> {
    /// Reads the meta pages. The database occupies at most the first `bytes` of the file.
    pub fn open(file: &'f dyn DiskFile, bytes: u64) -> Result<Self, Error> {
        let meta = newest_meta(file, bytes)?;
        let database = Self { file, meta };
        match database.length() {
            Some(expected) if expected <= bytes => Ok(database),
            expected => Err(Error::Truncated {
                found: bytes,
                expected: expected.unwrap_or(u64::MAX),
            }),
        }
    }

    /// The database's length in bytes, or `None` on overflow.
    fn length(&self) -> Option<u64> {
        self.meta.pages.checked_mul(self.meta.page_bytes.into())
    }

    /// The database's length in bytes. The file can be longer.
    pub fn bytes(&self) -> u64 {
        self.length().unwrap_or(u64::MAX)
    }

    /// Returns the top-level keys in order. These are normally all buckets, but this doesn't check.
    pub fn buckets(&self) -> Result<Vec<Vec<u8>>, Error> {
        let mut rows = Rows::of_page(self, self.meta.root)?;
        let mut names = Vec::new();
        while rows.advance()? {
            names.push(rows.key().to_vec());
        }
        Ok(names)
    }

    /// Returns a bucket's rows, or `None` if it doesn't exist.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Rows<'_>>, Error> {
        let mut rows = Rows::of_page(self, self.meta.root)?;
        while rows.advance()? {
            if rows.key() == name {
                let damaged = |what| Error::Damaged {
                    page: rows.page(),
                    what,
                };
                if !rows.is_bucket() {
                    return Err(damaged("expected a bucket, found a plain value"));
                }
                let value = rows.value();
                let root = u64_at(value, 0).ok_or_else(|| damaged("truncated bucket"))?;
                if root != 0 {
                    return Rows::of_page(self, root).map(Some);
                }
                // A small bucket is stored inline, as a page inside the value.
                let inline = value.get(BUCKET_BYTES..).unwrap_or_default();
                let offset = rows.value_offset() + BUCKET_BYTES as u64;
                let page = Page::new(rows.page(), offset, inline.to_vec())?;
                return Ok(Some(Rows::new(self, page)));
            }
        }
        Ok(None)
    }

    fn page(&self, id: u64, left: &mut u64) -> Result<Page, Error> {
        let damaged = |what| Error::Damaged { page: id, what };
        let page_bytes = u64::from(self.meta.page_bytes);
        if id < 2 || id >= self.meta.pages {
            return Err(damaged("no such page"));
        }
        let mut bytes = vec![0; self.meta.page_bytes as usize];
        self.file.read_exact_at(&mut bytes, id * page_bytes)?;
        let header = Header::read(&bytes).ok_or_else(|| damaged("truncated page"))?;
        if header.id != id {
            return Err(damaged("page ID mismatch"));
        }
        let overflow = u64::from(header.overflow);
        if id + overflow >= self.meta.pages {
            return Err(damaged("the page extends past the end of the database"));
        }
        *left = left
            .checked_sub(1 + overflow)
            .ok_or_else(|| damaged("the tree has more pages than the database"))?;
        if overflow > 0 {
            let length = (1 + overflow) * page_bytes;
            let first = bytes.len();
            bytes.resize(usize::try_from(length).map_err(std::io::Error::other)?, 0);
            let rest = bytes.get_mut(first..).unwrap_or_default();
            self.file.read_exact_at(rest, (id + 1) * page_bytes)?;
        }
        Page::new(id, id * page_bytes, bytes)
    }
}

/// Returns the valid meta page with the highest transaction ID.
fn newest_meta(file: &dyn DiskFile, bytes: u64) -> Result<Meta, Error> {
    let at = |offset: u64| -> Result<ParsedMeta, Error> {
        if offset + META_BYTES as u64 > bytes {
            return Ok(ParsedMeta::Nothing);
        }
        let mut page = [0; META_BYTES];
        file.read_exact_at(&mut page, offset)?;
        Ok(Meta::read(&page))
    };
    let first = at(0)?;
    let places: Vec<u64> = match first {
        ParsedMeta::Meta(meta) => vec![meta.page_bytes.into()],
        ParsedMeta::OtherByteOrder => return Err(Error::OtherByteOrder),
        ParsedMeta::Nothing => PAGE_BYTES.map(|power| 1 << power).collect(),
    };
    let mut newest = match first {
        ParsedMeta::Meta(meta) => Some(meta),
        _ => None,
    };
    for place in places {
        if let ParsedMeta::Meta(meta) = at(place)?
            && u64::from(meta.page_bytes) == place
            && newest.is_none_or(|newest| newest.transaction < meta.transaction)
        {
            newest = Some(meta);
        }
    }
    newest.ok_or(Error::Unknown)
}

/// A leaf or a branch.
struct Page {
    id: u64,
    /// The page's offset in the file.
    offset: u64,
    is_leaf: bool,
    elements: usize,
    bytes: Vec<u8>,
}

impl Page {
    fn new(id: u64, offset: u64, bytes: Vec<u8>) -> Result<Self, Error> {
        let damaged = |what| Error::Damaged { page: id, what };
        let header = Header::read(&bytes).ok_or_else(|| damaged("truncated page"))?;
        Ok(Self {
            id,
            offset,
            is_leaf: match header.kind {
                Some(Kind::Leaf) => true,
                Some(Kind::Branch) => false,
                _ => return Err(damaged("unexpected page type")),
            },
            elements: header.elements.into(),
            bytes,
        })
    }

    fn damaged(&self, what: &'static str) -> Error {
        Error::Damaged {
            page: self.id,
            what,
        }
    }

    /// Returns a leaf element's flags, and the offsets in the page of its key, its value and its end.
    fn leaf_element(&self, number: usize) -> Result<(u32, usize, usize, usize), Error> {
        let read = || {
            let at = HEADER_BYTES + number * ELEMENT_BYTES;
            let word = |place: usize| u32_at(&self.bytes, at + 4 * place);
            let key = at + word(1)? as usize;
            let value = key + word(2)? as usize;
            let end = value + word(3)? as usize;
            (end <= self.bytes.len()).then_some((word(0)?, key, value, end))
        };
        read().ok_or_else(|| self.damaged("element is out of bounds"))
    }

    /// Returns the page ID that a branch element points to.
    fn child(&self, number: usize) -> Result<u64, Error> {
        let at = HEADER_BYTES + number * ELEMENT_BYTES;
        u64_at(&self.bytes, at + 8).ok_or_else(|| self.damaged("element is out of bounds"))
    }
}

/// A cursor over a bucket's rows. Call [`Self::advance`] before reading the first row.
pub struct Rows<'d> {
    database: &'d Database<'d>,
    /// The pages from the root to the current leaf, each with the index of its next element.
    path: Vec<(Page, usize)>,
    /// The number of pages that the scan is still allowed to read.
    left: u64,
    flags: u32,
    key: Vec<u8>,
    /// The value's position in the leaf.
    value: std::ops::Range<usize>,
    has_row: bool,
}

impl<'d> Rows<'d> {
    fn of_page(database: &'d Database<'d>, id: u64) -> Result<Self, Error> {
        let mut left = database.meta.pages;
        let page = database.page(id, &mut left)?;
        Ok(Self {
            left,
            ..Self::new(database, page)
        })
    }

    fn new(database: &'d Database<'d>, page: Page) -> Self {
        Self {
            database,
            path: vec![(page, 0)],
            left: database.meta.pages,
            flags: 0,
            key: Vec::new(),
            value: 0..0,
            has_row: false,
        }
    }

    /// Moves to the next row. Returns false at the end.
    pub fn advance(&mut self) -> Result<bool, Error> {
        loop {
            let depth = self.path.len();
            let Some((page, next)) = self.path.last_mut() else {
                return Ok(false);
            };
            let number = *next;
            *next += 1;
            if number >= page.elements {
                // Only the root page can be empty. Reject other empty pages, or a small crafted file could keep the
                // scan running forever.
                if page.elements == 0 && depth > 1 {
                    return Err(page.damaged("empty page"));
                }
                self.path.pop();
                continue;
            }
            if !page.is_leaf {
                if depth == DEPTH_MAX {
                    return Err(page.damaged("the tree is too deep"));
                }
                let child = page.child(number)?;
                let page = self.database.page(child, &mut self.left)?;
                self.path.push((page, 0));
                continue;
            }
            let (flags, key, value, end) = page.leaf_element(number)?;
            let found = page.bytes.get(key..value).unwrap_or_default();
            if found.is_empty() || found.len() > KEY_BYTES_MAX {
                return Err(page.damaged("invalid key length"));
            }
            if self.has_row && found <= &self.key[..] {
                return Err(page.damaged("keys are out of order"));
            }
            self.key.clear();
            self.key.extend_from_slice(found);
            (self.flags, self.value, self.has_row) = (flags, value..end, true);
            return Ok(true);
        }
    }

    pub fn key(&self) -> &[u8] {
        &self.key
    }

    pub fn value(&self) -> &[u8] {
        let leaf = self.path.last();
        let value = leaf.and_then(|(page, _)| page.bytes.get(self.value.clone()));
        value.unwrap_or_default()
    }

    /// The value's offset in the file.
    pub fn value_offset(&self) -> u64 {
        let page = self.path.last().map_or(0, |(page, _)| page.offset);
        page + self.value.start as u64
    }

    fn is_bucket(&self) -> bool {
        self.flags & 1 != 0
    }

    /// The fraction of the database that has been read, in thousandths.
    pub fn progress(&self) -> u64 {
        let pages = self.database.meta.pages;
        pages.saturating_sub(self.left).saturating_mul(1000) / pages.max(1)
    }

    /// The ID of the current row's page, for error messages.
    pub fn page(&self) -> u64 {
        self.path.last().map_or(0, |(page, _)| page.id)
    }
}
