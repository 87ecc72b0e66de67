//! A stamp identifies the commands that one member contributed to a log entry, and limits them to one term.
//!
//! A *ticket* lets a member that has only relayed a write recognize it in the log. It is written as a stamp without commands,
//! after the stamp that covers the write. So it has no effect, even on members that don't know about tickets.

use super::CodecError;
use crate::storage::varint::{Input, put_u64};
use bytes::{BufMut, BytesMut};
use std::ops::Range;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// A random number that identifies the process that received the commands.
    pub process: u64,
    pub sequence: u64,
    /// The commands take effect only if their log entry has this term.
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

/// Reads the fields after the tag. `unstamped` is the range of commands since the previous stamp, and the new stamp
/// covers the last commands in that range.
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

/// The stamp that stands for a ticket. `command` is the write's index among those that the preceding stamp covers.
pub(super) fn of_ticket(ticket: u64, command: usize, term: u64) -> Stamp {
    Stamp {
        process: ticket,
        sequence: command as u64,
        term,
    }
}

/// Finds the tickets among a batch's stamps. Returns each ticket with the index of its write in the batch, and skips
/// those whose writes have no effect in `term`.
pub fn tickets(stamps: &[Stamped], term: u64) -> Vec<(u64, usize)> {
    let (mut found, mut covered) = (Vec::new(), 0..0);
    for (stamp, part) in stamps {
        if !part.is_empty() {
            covered = if stamp.term == term {
                part.clone()
            } else {
                0..0
            };
        } else if let Ok(command) = usize::try_from(stamp.sequence) {
            found.extend(covered.clone().nth(command).map(|at| (stamp.process, at)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_machine::codec::decode_stamped;
    use crate::state_machine::{BatchBuilder, Command};

    #[test]
    fn ticket_names_its_write_only_in_the_term_of_its_stamp() {
        let part = |term, ticket, command| {
            let mut part = BatchBuilder::new();
            (0..2).for_each(|revision| part.push(&Command::Compact { revision }));
            part.stamp(of_ticket(1, 0, term));
            part.ticket(ticket, command, term);
            part.finish()
        };
        let mut batch = BatchBuilder::new();
        for part in [
            part(3, 70, 1),
            part(2, 80, 0),
            part(3, 90, 0),
            part(3, 99, 2),
        ] {
            batch.splice(&part, 2);
        }
        let (commands, stamps) = decode_stamped(&batch.finish()).unwrap();
        assert_eq!(commands.len(), 8);
        assert_eq!(tickets(&stamps, 3), [(70, 1), (90, 4)]);
    }
}
