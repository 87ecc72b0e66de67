//! Finds and decodes a table's data blocks without using its index, so it works even if the index or footer is damaged.
//!
//! ```text
//! block     contents (if compressed: uncompressed length, then LZ4 data); compression type (1 byte); checksum (4)
//! contents  rows; offsets of restart points (4 each, the first is 0); optional hash index; restart count (4)
//! row       length of the prefix shared with the previous key; key suffix length; value length; key suffix; value
//! ```
//!
//! This is RocksDB's table format 6 (`table/format.cc`, `table/block_based/block_builder.cc`). Every Quorate release
//! writes this format.

use crate::storage::varint::Input;
use xxhash_rust::xxh3::xxh3_64;

const PLAIN: u8 = 0;
const LZ4: u8 = 4;
const TRAILER_BYTES: usize = 5;
/// The size of the tag at the end of each stored key. The tag holds the row's kind and sequence number.
const TAG_BYTES: usize = 8;
/// The offset of the table's checksum salt, counted back from the end of the file. The salt is in the footer.
const SALT_FROM_END: usize = 44;

pub(super) struct Row {
    pub(super) key: Vec<u8>,
    pub(super) sequence: u64,
    /// `None` for a tombstone.
    pub(super) value: Option<Vec<u8>>,
}

pub(super) struct Block {
    pub(super) rows: Vec<Row>,
    /// The salt derived from this block's checksum. RocksDB mixes one random salt into all checksums of a table, so the
    /// block is intact if this value equals the table's salt.
    pub(super) salt: u32,
    pub(super) end: usize,
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn length(input: &mut Input<'_>) -> Option<usize> {
    usize::try_from(input.u32().ok()?).ok()
}

/// Returns the table's checksum salt. Uses the salt of the first two blocks if they agree, and reads it from the footer
/// otherwise.
pub(super) fn salt(table: &[u8]) -> Option<u32> {
    let is_confirmed =
        |first: &Block| block_at(table, first.end).is_some_and(|it| it.salt == first.salt);
    let agreed = block_at(table, 0).filter(is_confirmed).map(|it| it.salt);
    agreed.or_else(|| word(table, table.len().checked_sub(SALT_FROM_END)?))
}

/// Decodes the data block at offset `at`. Returns `None` if the bytes there don't look like a data block.
pub(super) fn block_at(table: &[u8], at: usize) -> Option<Block> {
    let bytes = table.get(at..)?;
    // The first byte shows whether the block is compressed. A plain block starts with 0, because its first key has no
    // previous key to share a prefix with. A compressed block starts with its uncompressed length, which is never 0.
    let (rows, stored, compression) = if *bytes.first()? == 0 {
        let (rows, end) = rows(bytes)?;
        // A block's last bytes say where its rows end, so try each block length until those bytes give `end`. The
        // search is short, because the restart points and the hash index take less than eight bytes per row.
        let mut lengths = end + 8..end + 16 + 8 * rows.len();
        (
            rows,
            lengths.find(|it| bytes.get(..*it).and_then(end_of_rows) == Some(end))?,
            PLAIN,
        )
    } else {
        let (contents, stored) = decompress(bytes)?;
        let (rows, _) = rows(&contents).filter(|it| end_of_rows(&contents) == Some(it.1))?;
        (rows, stored, LZ4)
    };
    let sum = word(&xxh3_64(&bytes[..stored]).to_le_bytes(), 0)?
        ^ u32::from(compression).wrapping_mul(0x6b90_83d9);
    Some(Block {
        rows,
        salt: word(bytes, stored + 1)?.wrapping_sub(sum) ^ u32::try_from(at).ok()?,
        end: at + stored + TRAILER_BYTES,
    })
}

/// Decodes the rows at the start of `contents`. Returns the rows and the offset where they end.
fn rows(contents: &[u8]) -> Option<(Vec<Row>, usize)> {
    let (mut input, mut rows, mut tagged) = (Input::new(contents), Vec::new(), Vec::new());
    while rows.is_empty() || !input.rest().starts_with(&[0; 4]) {
        let shared = length(&mut input).filter(|it| *it <= tagged.len())?;
        let (rest, value) = (length(&mut input)?, length(&mut input)?);
        let (rest, value) = (input.take(rest).ok()?, input.take(value).ok()?);
        tagged.truncate(shared);
        tagged.extend_from_slice(rest);
        let (key, tag) = tagged
            .split_last_chunk::<TAG_BYTES>()
            .filter(|it| it.1[0] <= 1)?;
        rows.push(Row {
            key: key.to_vec(),
            sequence: u64::from_le_bytes(*tag) >> 8,
            value: (tag[0] == 1).then(|| value.to_vec()),
        });
    }
    Some((rows, contents.len() - input.rest().len()))
}

/// Computes the offset where a block's rows end, from the restart count and hash index size at the end of `contents`.
fn end_of_rows(contents: &[u8]) -> Option<usize> {
    let (rest, packed) = contents.split_last_chunk()?;
    let packed = u32::from_le_bytes(*packed);
    let hash_index = match packed >> 31 {
        0 => 0,
        _ => 2 + usize::from(u16::from_le_bytes(*rest.last_chunk()?)),
    };
    let restarts = usize::try_from(packed & 0x0fff_ffff).ok()?;
    rest.len().checked_sub(hash_index + 4 * restarts)
}

/// Decompresses the LZ4 block at the start of `bytes`, and returns its contents and compressed length. We can't use an
/// LZ4 library, because libraries need the compressed length up front, and only the table's index stores it.
fn decompress(bytes: &[u8]) -> Option<(Vec<u8>, usize)> {
    let extended = |input: &mut Input<'_>, nibble: u8| {
        let (mut total, mut has_more) = (usize::from(nibble), nibble == 15);
        while has_more {
            let byte = input.u8().ok()?;
            (total, has_more) = (total + usize::from(byte), byte == 255);
        }
        Some(total)
    };
    let (mut input, mut out) = (Input::new(bytes), Vec::new());
    let total = length(&mut input)?;
    loop {
        let token = input.u8().ok()?;
        let literals = extended(&mut input, token >> 4)?;
        out.extend_from_slice(input.take(literals).ok()?);
        if out.len() >= total {
            return (out.len() == total).then(|| (out, bytes.len() - input.rest().len()));
        }
        let back = u16::from_le_bytes([input.u8().ok()?, input.u8().ok()?]);
        let from = out.len().checked_sub(back.into()).filter(|_| back > 0)?;
        let end =
            Some(out.len() + 4 + extended(&mut input, token & 15)?).filter(|it| *it < total)?;
        while out.len() < end {
            out.extend_from_within(from..out.len().min(from + end - out.len()));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn garbage_causes_no_panic(bytes in proptest::collection::vec(prop_oneof![0u8..2, 0u8..20, any::<u8>()], 0..300)) {
            super::salt(&bytes);
            (0..=bytes.len()).for_each(|at| drop(super::block_at(&bytes, at)));
        }
    }
}
