//! Batches of commands. Each batch becomes one log entry.

use super::CodecError;
use super::auth::{Wanted, put_caller, read_caller};
use super::command::{STAMP, needs_level, put_command, read_command};
use super::stamp::{Stamp, Stamped, of_ticket, put_stamp, read_stamp};
use super::words::Reader;
use crate::state_machine::command::{Caller, Command};
use bytes::{BufMut, Bytes, BytesMut};

/// The first byte of a batch of commands or replies.
pub const COMMAND_FORMAT_VERSION: u8 = 1;
/// The first byte of a batch with a caller, a stamp, or a command that the first format lacks. New commands need a feature
/// level ([`crate::mvcc::feature_level`]), but no further format version.
pub const LEVELED_FORMAT_VERSION: u8 = 2;

/// The size of each command's length prefix.
const LENGTH_BYTES: usize = 4;
const STAMP_BYTES_MAX: usize = 48;

/// Collects commands for one log entry.
#[derive(Debug, Default)]
pub struct BatchBuilder {
    encoded: BytesMut,
    commands: usize,
}

impl BatchBuilder {
    pub fn new() -> Self {
        Self::default()
    }

    /// Has room for commands of this size, and for their stamp.
    pub fn with_capacity(bytes: usize) -> Self {
        Self {
            encoded: BytesMut::with_capacity(bytes + STAMP_BYTES_MAX),
            commands: 0,
        }
    }

    /// The number of commands.
    pub fn len(&self) -> usize {
        self.commands
    }

    pub fn is_empty(&self) -> bool {
        self.commands == 0
    }

    /// The encoded size.
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Adds a command that has no caller.
    pub fn push(&mut self, command: &Command) {
        self.push_for(&Caller::Nobody, command);
    }

    /// Adds a command and its caller.
    pub fn push_for(&mut self, caller: &Caller, command: &Command) {
        self.start();
        if needs_level(command) || *caller != Caller::Nobody {
            self.encoded[0] = LEVELED_FORMAT_VERSION;
        }
        push_record(&mut self.encoded, |out| {
            put_command(out, command);
            put_caller(out, caller);
        });
        self.commands += 1;
    }

    /// Stamps all commands so far, none of which may have a stamp yet.
    pub fn stamp(&mut self, stamp: Stamp) {
        self.start();
        self.encoded[0] = LEVELED_FORMAT_VERSION;
        push_record(&mut self.encoded, |out| {
            put_stamp(out, stamp, self.commands);
        });
    }

    /// Adds a [ticket](super::stamp), by which a relaying member recognizes its write. `command` is the write's index
    /// among the commands that have just been stamped for `term`.
    pub fn ticket(&mut self, ticket: u64, command: usize, term: u64) {
        push_record(&mut self.encoded, |out| {
            put_stamp(out, of_ticket(ticket, command, term), 0);
        });
    }

    /// Appends an encoded batch with the given number of commands. It must have passed [`decode_batch`].
    pub fn splice(&mut self, batch: &[u8], commands: usize) {
        self.start();
        if let Some(&version) = batch.first() {
            debug_assert!(is_known(version));
            self.encoded[0] = self.encoded[0].max(version);
        }
        self.encoded
            .extend_from_slice(batch.get(1..).unwrap_or_default());
        self.commands += commands;
    }

    /// Returns the encoded batch and resets the builder.
    pub fn finish(&mut self) -> Bytes {
        self.start();
        self.commands = 0;
        self.encoded.split().freeze()
    }

    fn start(&mut self) {
        if self.encoded.is_empty() {
            self.encoded.put_u8(COMMAND_FORMAT_VERSION);
        }
    }
}

fn push_record(out: &mut BytesMut, put_body: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_u32_le(0);
    put_body(out);
    // The API limits the size of requests, so a command is far smaller than 4 GiB. If one were larger, every decoder
    // would reject it instead of misreading it.
    let length = u32::try_from(out.len() - start - LENGTH_BYTES).unwrap_or(u32::MAX);
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// Whether this build can read batches of this format version.
pub fn is_known(version: u8) -> bool {
    (COMMAND_FORMAT_VERSION..=LEVELED_FORMAT_VERSION).contains(&version)
}

pub(super) fn check_version(bytes: &[u8]) -> Result<&[u8], CodecError> {
    match bytes.split_first() {
        Some((&version, rest)) if is_known(version) => Ok(rest),
        Some((&version, _)) if version > LEVELED_FORMAT_VERSION => {
            Err(CodecError::NewerFormat(version))
        }
        Some(_) | None => Err(CodecError::Malformed),
    }
}

/// Calls `record` for each command in a batch, and returns the stamps.
fn each_record<'a>(
    batch: &'a [u8],
    mut record: impl FnMut(&'a [u8]) -> Result<(), CodecError>,
) -> Result<Vec<Stamped>, CodecError> {
    let (mut stamps, mut unstamped) = (Vec::new(), 0..0);
    let mut rest = check_version(batch)?;
    while !rest.is_empty() {
        let (length, behind) = rest
            .split_first_chunk::<LENGTH_BYTES>()
            .ok_or(CodecError::Malformed)?;
        let length = usize::try_from(u32::from_le_bytes(*length));
        let length = length.map_err(|_| CodecError::Malformed)?;
        let (body, behind) = behind
            .split_at_checked(length)
            .ok_or(CodecError::Malformed)?;
        if let [STAMP, fields @ ..] = body {
            stamps.push(read_stamp(fields, unstamped.clone())?);
            unstamped.start = unstamped.end;
        } else {
            record(body)?;
            unstamped.end += 1;
        }
        rest = behind;
    }
    Ok(stamps)
}

/// The stamps of a batch. A malformed batch has none, and is left for [`decode_batch`] to report.
pub fn stamps(batch: &[u8]) -> Vec<Stamped> {
    each_record(batch, |_| Ok(())).unwrap_or_default()
}

/// Decodes all commands, or none. Keys and values are slices of `bytes`.
#[allow(
    clippy::needless_pass_by_value,
    reason = "the commands share these bytes from here on"
)]
pub fn decode_batch(bytes: Bytes) -> Result<Vec<Wanted>, CodecError> {
    Ok(decode_stamped(&bytes)?.0)
}

/// Like [`decode_batch`], but also returns the stamps.
pub fn decode_stamped(bytes: &Bytes) -> Result<(Vec<Wanted>, Vec<Stamped>), CodecError> {
    let mut commands = Vec::new();
    let stamps = each_record(bytes, |body| {
        let mut reader = Reader::new(bytes, body);
        let command = read_command(&mut reader)?;
        let caller = read_caller(&mut reader)?;
        commands.push(Wanted { caller, command });
        reader.end()
    })?;
    Ok((commands, stamps))
}

/// Returns a batch with only the commands whose index `keep` accepts, and no stamps. A malformed batch is returned
/// unchanged, for [`decode_batch`] to report.
pub fn retain_commands(batch: &Bytes, keep: impl Fn(usize) -> bool) -> Bytes {
    let mut kept = BytesMut::with_capacity(batch.len());
    kept.extend_from_slice(batch.get(..1).unwrap_or_default());
    let mut at = 0;
    let walked = each_record(batch, |body| {
        if keep(at) {
            // This fits, because the length was decoded from four bytes.
            kept.put_u32_le(u32::try_from(body.len()).unwrap_or(u32::MAX));
            kept.extend_from_slice(body);
        }
        at += 1;
        Ok(())
    });
    if walked.is_ok() {
        kept.freeze()
    } else {
        batch.clone()
    }
}
