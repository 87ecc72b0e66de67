//! Just enough of HTTP/2's header compression (HPACK, RFC 7541) to find and read `:authority` in a header block.

use std::borrow::Cow;
use std::ops::Range;

/// The index of `:authority` in the static table, where its value is empty.
const AUTHORITY_INDEX: usize = 1;
/// The index of the newest entry in the dynamic table.
const DYNAMIC_INDEX: usize = 62;
/// The Huffman code (appendix B) up to 13 bits, which covers every character that a host can have. The code is
/// canonical, so it can be derived from this list of the characters for each code length, starting with 5 bits.
const HUFFMAN: [&[u8]; 9] = [
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
];
const SHORTEST_CODE_BITS: usize = 5;

/// A place where a header block gives `:authority` a value.
pub(super) enum Authority<'a> {
    /// A reference to the static table's empty value, in the byte at this offset.
    Empty(usize),
    /// A literal string. The range covers both the string and its length prefix.
    Literal(Range<usize>, Text<'a>),
}

/// A string as it was sent.
#[derive(Clone, Copy)]
pub(super) struct Text<'a> {
    bytes: &'a [u8],
    is_coded: bool,
}

/// Which entries of the client's dynamic table are named `:authority`. Bit 0 is the newest entry.
///
/// A table of 4,096 bytes has at most 128 entries. Evictions don't matter, because a client never refers to an evicted
/// entry.
#[derive(Clone, Copy, Default)]
pub(super) struct Table(u128);

impl Table {
    /// Reads a complete header block, and reports each value that it gives `:authority`. Returns `None` if it is
    /// malformed.
    pub(super) fn read<'a>(
        &mut self,
        block: &'a [u8],
        mut found: impl FnMut(Authority<'a>),
    ) -> Option<()> {
        let mut at = 0;
        while let Some(&first) = block.get(at) {
            let (index_bits, is_inserted) = match first {
                0x80.. => {
                    let start = at;
                    if integer(block, &mut at, 7)? == AUTHORITY_INDEX {
                        found(Authority::Empty(start));
                    }
                    continue;
                }
                0x40..0x80 => (6, true),
                0x20..0x40 => {
                    // A new size for the table.
                    integer(block, &mut at, 5)?;
                    continue;
                }
                ..0x20 => (4, false),
            };
            let is_authority = match integer(block, &mut at, index_bits)? {
                0 => string(block, &mut at)?.is(b":authority"),
                index => self.names_authority(index),
            };
            let start = at;
            let value = string(block, &mut at)?;
            if is_authority {
                found(Authority::Literal(start..at, value));
            }
            if is_inserted {
                self.0 = self.0 << 1 | u128::from(is_authority);
            }
        }
        Some(())
    }

    fn names_authority(self, index: usize) -> bool {
        match index.checked_sub(DYNAMIC_INDEX) {
            None => index == AUTHORITY_INDEX,
            Some(age) => age < 128 && self.0 >> age & 1 == 1,
        }
    }
}

impl<'a> Text<'a> {
    fn is(self, name: &[u8]) -> bool {
        // `name` is `:authority`, which Huffman coding never makes longer. So a longer string can't match, and most
        // other names needn't be decoded.
        self.bytes.len() <= name.len() && self.decode().is_some_and(|text| *text == *name)
    }

    /// Returns `None` for a coded string that is malformed, or has a character outside [`HUFFMAN`].
    pub(super) fn decode(self) -> Option<Cow<'a, [u8]>> {
        if !self.is_coded {
            return Some(Cow::Borrowed(self.bytes));
        }
        let mut text = Vec::new();
        // The bits of the current character, their number, and the lowest code of that length.
        let (mut code, mut length, mut lowest) = (0_usize, 0_usize, 0);
        for byte in self.bytes {
            for shift in (0..8).rev() {
                code = code << 1 | usize::from(byte >> shift & 1);
                length += 1;
                let Some(row) = length.checked_sub(SHORTEST_CODE_BITS) else {
                    continue;
                };
                let characters = HUFFMAN.get(row)?;
                if let Some(&character) = characters.get(code - lowest) {
                    text.push(character);
                    (code, length, lowest) = (0, 0, 0);
                } else {
                    lowest = (lowest + characters.len()) << 1;
                }
            }
        }
        let is_padding = length < 8 && code + 1 == 1 << length;
        is_padding.then_some(Cow::Owned(text))
    }
}

/// Reads an integer that has `bits` bits in its first byte (section 5.1).
fn integer(block: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let mask = (1_usize << bits) - 1;
    let mut value = usize::from(*block.get(*at)?) & mask;
    *at += 1;
    if value < mask {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = usize::from(*block.get(*at)?);
        *at += 1;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Reads a string (section 5.2).
fn string<'a>(block: &'a [u8], at: &mut usize) -> Option<Text<'a>> {
    let is_coded = block.get(*at)? & 0x80 != 0;
    let length = integer(block, at, 7)?;
    let bytes = block.get(*at..*at + length)?;
    *at += length;
    Some(Text { bytes, is_coded })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::connection::frames::{FrameHead, HEAD_BYTES, HEADERS, PREFACE};
    use proptest::prelude::*;
    use tokio::io::AsyncReadExt;

    /// The header block that the HTTP/2 library sends for a request to `authority`.
    async fn block_for(authority: &str) -> Vec<u8> {
        let (client, mut server) = tokio::io::duplex(4096);
        let (mut sender, connection) = h2::client::handshake(client).await.unwrap();
        let request = http::Request::get(format!("http://{authority}/"));
        let _response = sender.send_request(request.body(()).unwrap(), true);
        let _connection = tokio::spawn(connection);
        server.read_exact(&mut [0; PREFACE.len()]).await.unwrap();
        loop {
            let mut head = [0; HEAD_BYTES];
            server.read_exact(&mut head).await.unwrap();
            let head = FrameHead::parse(&head).unwrap();
            let mut payload = vec![0; head.length];
            server.read_exact(&mut payload).await.unwrap();
            if head.kind == HEADERS {
                return payload;
            }
        }
    }

    #[tokio::test]
    async fn every_host_character_that_h2_encodes_is_decoded_correctly() {
        let characters = (0..128).map(|byte| format!("a{}z", char::from(byte)));
        let hosts = characters.chain(["[fe80::1%25eth0]:2379".to_owned()]);
        let hosts = hosts.filter(|host| host.parse::<http::uri::Authority>().is_ok());
        let mut count = 0;
        for host in hosts {
            let (block, mut values) = (block_for(&host).await, Vec::new());
            let read = Table::default().read(&block, |found| match found {
                Authority::Literal(_, text) if text.is_coded => values.push(text.decode()),
                _ => panic!("{host} was not sent as a coded string"),
            });
            assert_eq!(
                (read, values),
                (Some(()), vec![Some(host.as_bytes().into())])
            );
            count += 1;
        }
        assert!(count > 70, "only {count} hosts were tried");
    }

    proptest! {
        #[test]
        fn any_block_is_read_without_a_panic(block: Vec<u8>, table: u128) {
            Text { bytes: &block, is_coded: true }.decode();
            Table(table).read(&block, drop);
        }
    }
}
