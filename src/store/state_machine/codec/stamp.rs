//! A stamp identifies the commands that one member contributed to a log entry, and limits them to one term.

use super::CodecError;
use crate::storage::varint::{Input, put_u64};
use bytes::{BufMut, BytesMut};
use std::ops::Range;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// A random number of the process that received the commands.
    pub process: u64,
    pub sequence: u64,
    /// In an entry of any other term, the commands have no effect.
    pub term: u64,
}

/// A stamp, and the indexes of its commands in their batch.
pub type Stamped = (Stamp, Range<usize>);

pub(super) fn put_stamp(out: &mut BytesMut, stamp: Stamp, commands: usize) {
    out.put_u8(super::command::STAMP);
    for number in [stamp.process, stamp.sequence, stamp.term, commands as u64] {
        put_u64(out, number);
    }
}

/// Reads the fields after the tag. A stamp covers the end of `unstamped`, which are the commands since the last stamp.
pub(super) fn read_stamp(fields: &[u8], unstamped: Range<usize>) -> Result<Stamped, CodecError> {
    let mut input = Input::new(fields);
    let stamp = Stamp {
        process: input.u64()?,
        sequence: input.u64()?,
        term: input.u64()?,
    };
    match usize::try_from(input.u64()?) {
        Ok(count) if count <= unstamped.len() && input.is_empty() => {
            Ok((stamp, unstamped.end - count..unstamped.end))
        }
        _ => Err(CodecError::Malformed),
    }
}
