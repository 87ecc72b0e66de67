//! Encodes and decodes pages. Integers are little-endian.

/// The size of a page header: page ID (u64), kind (u16), element count (u16) and overflow page count (u32).
pub const HEADER_BYTES: usize = 16;
/// The size of an element header, which has its data's offset, length and type. These headers precede a page's data.
pub const ELEMENT_BYTES: usize = 16;
/// The size of a bucket's value: its root page (u64), and a sequence number (u64) that etcd doesn't use.
pub const BUCKET_BYTES: usize = 16;
/// The element count has 16 bits, and bbolt reserves the highest value as a marker.
pub const ELEMENTS_MAX: usize = 0xfffe;

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
/// The number of bytes after the page header that a meta page's checksum covers.
const SUMMED_BYTES: usize = 56;
pub const META_BYTES: usize = HEADER_BYTES + SUMMED_BYTES + 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Branch,
    Leaf,
    Meta,
    Freelist,
}

impl Kind {
    fn flag(self) -> u16 {
        match self {
            Self::Branch => 0x01,
            Self::Leaf => 0x02,
            Self::Meta => 0x04,
            Self::Freelist => 0x10,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub id: u64,
    /// `None` if the kind is invalid.
    pub kind: Option<Kind>,
    pub elements: u16,
    pub overflow: u32,
}

impl Header {
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let kinds = [Kind::Branch, Kind::Leaf, Kind::Meta, Kind::Freelist];
        let flags = u16_at(bytes, 8)?;
        Some(Self {
            id: u64_at(bytes, 0)?,
            kind: kinds.into_iter().find(|kind| kind.flag() == flags),
            elements: u16_at(bytes, 10)?,
            overflow: u32_at(bytes, 12)?,
        })
    }
}

pub fn put_header(out: &mut Vec<u8>, id: u64, kind: Kind, elements: u16, overflow: u32) {
    out.extend_from_slice(&id.to_le_bytes());
    out.extend_from_slice(&kind.flag().to_le_bytes());
    out.extend_from_slice(&elements.to_le_bytes());
    out.extend_from_slice(&overflow.to_le_bytes());
}

/// The contents of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    pub page_bytes: u32,
    /// The page of the root bucket.
    pub root: u64,
    /// The freelist's page, or `u64::MAX` if the freelist isn't stored.
    pub freelist: u64,
    /// The number of pages in use, which determines the database's length.
    pub pages: u64,
    pub transaction: u64,
}

/// The result of parsing a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParsedMeta {
    Meta(Meta),
    OtherByteOrder,
    /// Not a meta page, or a corrupt one.
    Nothing,
}

impl Meta {
    /// Reads the first [`META_BYTES`] of a page.
    pub fn read(page: &[u8]) -> ParsedMeta {
        let read = || {
            let body = page.get(HEADER_BYTES..)?;
            let magic = u32_at(body, 0)?;
            if magic == MAGIC.swap_bytes() {
                return Some(ParsedMeta::OtherByteOrder);
            }
            let meta = Self {
                page_bytes: u32_at(body, 8)?,
                root: u64_at(body, 16)?,
                freelist: u64_at(body, 32)?,
                pages: u64_at(body, 40)?,
                transaction: u64_at(body, 48)?,
            };
            let sum = fnv(body.get(..SUMMED_BYTES)?);
            let is_whole = (magic, u32_at(body, 4)?, u64_at(body, 56)?) == (MAGIC, VERSION, sum);
            let has_size = meta.page_bytes.is_power_of_two() && meta.page_bytes >= 512;
            (is_whole && has_size).then_some(ParsedMeta::Meta(meta))
        };
        read().unwrap_or(ParsedMeta::Nothing)
    }

    /// Encodes this as page `id`, without the zero padding.
    pub fn page(&self, id: u64) -> Vec<u8> {
        let mut out = Vec::with_capacity(META_BYTES);
        put_header(&mut out, id, Kind::Meta, 0, 0);
        for number in [MAGIC, VERSION, self.page_bytes, 0] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.root, 0, self.freelist, self.pages, self.transaction] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        let sum = fnv(out.get(HEADER_BYTES..).unwrap_or_default());
        out.extend_from_slice(&sum.to_le_bytes());
        out
    }
}

/// 64-bit FNV-1a.
fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

pub fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    let bytes = bytes.get(at..)?.first_chunk()?;
    Some(u16::from_le_bytes(*bytes))
}

pub fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let bytes = bytes.get(at..)?.first_chunk()?;
    Some(u32::from_le_bytes(*bytes))
}

pub fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let bytes = bytes.get(at..)?.first_chunk()?;
    Some(u64::from_le_bytes(*bytes))
}
