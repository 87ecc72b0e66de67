//! Recognizes a table's data blocks by their own bytes, so that neither the index nor the footer has to be intact.
//!
//! ```text
//! block     contents, or their length and their LZ4 form; compression (1); checksum (4)
//! contents  rows; offsets of restart points (4 each, the first is 0); optional hash index; number of restart points (4)
//! row       lengths of the key's shared part, of its rest and of the value; the rest; the value
//! ```
//!
//! This is RocksDB's table format 6 (`table/format.cc`, `table/block_based/block_builder.cc`), which every release writes.

use crate::storage::varint::Input;
use xxhash_rust::xxh3::xxh3_64;

const PLAIN: u8 = 0;
const LZ4: u8 = 4;
const TRAILER_BYTES: usize = 5;
/// A key ends with its kind and its sequence number.
const TAG_BYTES: usize = 8;
/// Where the footer has the salt, from the end of the file.
const SALT_FROM_END: usize = 44;

pub(super) struct Row {
    pub(super) key: Vec<u8>,
    pub(super) sequence: u64,
    /// `None` for a tombstone.
    pub(super) value: Option<Vec<u8>>,
}

pub(super) struct Block {
    pub(super) rows: Vec<Row>,
    /// The block is intact if this is its table's salt: a random number that is mixed into every checksum.
    pub(super) salt: u32,
    pub(super) end: usize,
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn length(input: &mut Input<'_>) -> Option<usize> {
    usize::try_from(input.u32().ok()?).ok()
}

/// The salt on which the first two blocks agree, or else the footer's.
pub(super) fn salt(table: &[u8]) -> Option<u32> {
    let is_confirmed =
        |first: &Block| block_at(table, first.end).is_some_and(|it| it.salt == first.salt);
    let agreed = block_at(table, 0).filter(is_confirmed).map(|it| it.salt);
    agreed.or_else(|| word(table, table.len().checked_sub(SALT_FROM_END)?))
}

/// Decodes the bytes at this offset, if they have the shape of a data block.
pub(super) fn block_at(table: &[u8], at: usize) -> Option<Block> {
    let bytes = table.get(at..)?;
    // The first row shares nothing, and no compressed block is empty.
    let (rows, stored, compression) = if *bytes.first()? == 0 {
        let (rows, end) = rows(bytes)?;
        // The restart points and the hash index take less than eight bytes per row.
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

/// Also returns where they end.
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

/// Where the rows end according to the last bytes.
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

/// Also returns the compressed length. LZ4 libraries must be told that length, and only the table's index has it.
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
