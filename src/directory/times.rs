//! Pairs of a revision and a time. Older pairs are spaced further apart.
//!
//! ```text
//! 17:00:00 r 100    17:00:01 r 180    17:00:02 r 181    17:45:10 r 181    17:45:11 r 190
//!                                     nothing was written in between
//! ```

use quorate_base::env::Disk;
use quorate_base::env::disk::write_file_durably;
use quorate_base::types::Revision;
use quorate_store::storage::varint::{Input, put_u64};
use std::io;
use std::path::Path;

/// The gap between two notes can be as large as their age divided by this constant. So a note from an hour ago is
/// accurate to 7 seconds, and ten years need 14,000 notes.
const AGE_PER_GAP: u64 = 512;
/// A hard limit, which holds even if the clock jumps.
const NOTES_MAX: usize = 16_384;
/// Number of notes that are added before the old ones are thinned out again.
const SLACK: usize = 256;

const HEAD: &[u8] = b"quorate times 1\n";
const SUM_BYTES: usize = 4;

/// The newest revision at a point in time, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Note {
    pub revision: Revision,
    pub unix_ms: u64,
}

/// Invariant: neither revisions nor times decrease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    list: Vec<Note>,
    /// The length of `list` after it was last thinned out.
    thinned: usize,
}

impl Notes {
    pub fn all(&self) -> &[Note] {
        &self.list
    }

    /// The revision of the last note at or before this time, or 0 if there is none.
    pub fn newest_at(&self, unix_ms: u64) -> Revision {
        let after = self.list.partition_point(|note| note.unix_ms <= unix_ms);
        let known = after.checked_sub(1).and_then(|last| self.list.get(last));
        known.map_or(0, |note| note.revision)
    }

    pub fn add(&mut self, note: Note) {
        // Drop notes that lie in the future, because the clock was set back or the state was replaced.
        while self
            .list
            .last()
            .is_some_and(|last| last.unix_ms > note.unix_ms || last.revision > note.revision)
        {
            self.list.pop();
        }
        // A period without writes needs only its first and last note.
        if let [.., before, last] = self.list.as_mut_slice()
            && before.revision == note.revision
        {
            *last = note;
            return;
        }
        self.list.push(note);
        if self.list.len() > self.thinned + SLACK {
            // Measure ages from the first note added since the last thinning. Measured from the newest note, all notes
            // would look old if the clock has just jumped ahead.
            self.thin(self.list[self.thinned].unix_ms);
        }
    }

    /// Drops each note whose neighbors are close enough to each other.
    fn thin(&mut self, now: u64) {
        let mut kept: Vec<Note> = Vec::with_capacity(self.list.len());
        for (at, note) in self.list.iter().enumerate() {
            let around = kept.last().zip(self.list.get(at + 1));
            let is_spare = around.is_some_and(|(before, next)| {
                let apart = next.unix_ms.saturating_sub(before.unix_ms);
                apart <= now.saturating_sub(before.unix_ms) / AGE_PER_GAP
            });
            if !is_spare {
                kept.push(*note);
            }
        }
        let surplus = kept.len().saturating_sub(NOTES_MAX);
        kept.drain(..surplus);
        self.thinned = kept.len();
        self.list = kept;
    }

    /// The file format: each note as a delta from the previous one, then a checksum.
    pub fn encoded(&self) -> Vec<u8> {
        let mut bytes = HEAD.to_vec();
        let mut before = Note {
            revision: 0,
            unix_ms: 0,
        };
        for note in &self.list {
            put_u64(&mut bytes, note.unix_ms - before.unix_ms);
            let revisions = note.revision - before.revision;
            put_u64(&mut bytes, revisions.cast_unsigned());
            before = *note;
        }
        let sum = crc_fast::crc32_iscsi(&bytes);
        bytes.extend_from_slice(&sum.to_be_bytes());
        bytes
    }

    /// Returns `None` if the file is damaged or has a newer format.
    pub fn decoded(bytes: &[u8]) -> Option<Self> {
        let (content, sum) = bytes.split_last_chunk::<SUM_BYTES>()?;
        if crc_fast::crc32_iscsi(content) != u32::from_be_bytes(*sum) {
            return None;
        }
        let mut input = Input::new(content.strip_prefix(HEAD)?);
        let mut list: Vec<Note> = Vec::new();
        while !input.is_empty() {
            let (ms, revisions) = (input.u64().ok()?, input.u64().ok()?);
            let before = list.last();
            let note = Note {
                unix_ms: before.map_or(0, |note| note.unix_ms).checked_add(ms)?,
                revision: before
                    .map_or(0, |note| note.revision)
                    .checked_add_unsigned(revisions)?,
            };
            list.push(note);
        }
        let thinned = list.len();
        Some(Self { list, thinned })
    }
}

/// Writes the revision timestamps for a restored member.
pub fn write_times(
    disk: &dyn Disk,
    file: &Path,
    all: impl Iterator<Item = Note>,
) -> io::Result<()> {
    let mut notes = Notes::default();
    all.for_each(|note| notes.add(note));
    write_file_durably(disk, file, &notes.encoded())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn noted(notes: impl IntoIterator<Item = (Revision, u64)>) -> Notes {
        let mut all = Notes::default();
        for (revision, unix_ms) in notes {
            all.add(Note { revision, unix_ms });
        }
        all
    }

    fn pairs(notes: &[Note]) -> Vec<(Revision, u64)> {
        notes
            .iter()
            .map(|note| (note.revision, note.unix_ms))
            .collect()
    }

    #[test]
    fn idle_period_keeps_only_its_first_and_last_note() {
        let idle = (13..100).map(|second| (7, second * 1000));
        let notes = noted(
            [(5, 10_000), (6, 11_000), (7, 12_000)]
                .into_iter()
                .chain(idle),
        );
        let expected = [(5, 10_000), (6, 11_000), (7, 12_000), (7, 99_000)];
        assert_eq!(pairs(notes.all()), expected);
        let newest = [9_999, 10_000, 11_500, 50_000, 200_000].map(|then| notes.newest_at(then));
        assert_eq!(newest, [0, 5, 6, 7, 7]);
    }

    #[test]
    fn notes_ahead_of_the_current_time_or_revision_are_dropped() {
        let notes = noted([
            (5, 10_000),
            (6, 900_000),
            (7, 901_000),
            (8, 12_000),
            (3, 13_000),
        ]);
        assert_eq!(pairs(notes.all()), [(3, 13_000)]);
        let notes = noted([(5, 10_000), (6, 900_000), (7, 901_000), (8, 12_000)]);
        assert_eq!(pairs(notes.all()), [(5, 10_000), (8, 12_000)]);
    }

    #[test]
    fn a_short_jump_into_next_year_does_not_thin_out_recent_notes() {
        let at = |second: i64, ahead: u64| (second, (second.unsigned_abs() + ahead) * 1000);
        let wrong = (240..280).map(|second| at(second, 365 * 86_400));
        let all = (0..240).map(|second| at(second, 0)).chain(wrong);
        let notes = noted(all.chain([at(280, 0)]));
        assert_eq!(notes.newest_at(200_000), 200);
    }

    #[test]
    fn thinning_keeps_a_year_of_notes_small_with_error_proportional_to_age() {
        let (day, begun) = (86_400u64, 1_700_000_000_000);
        // A note a minute for a year, then one a second for an hour.
        let year = (0..365 * day / 60).map(|minute| minute * 60);
        let hour = 365 * day..365 * day + 3600;
        let seconds: Vec<u64> = year.chain(hour).collect();
        let notes = (1..)
            .zip(&seconds)
            .map(|(revision, second)| (revision, begun + second * 1000));
        let notes = noted(notes);
        assert!(notes.all().len() < 12_000, "{}", notes.all().len());
        let now = begun + (365 * day + 3599) * 1000;
        for ago in [10, 600, 3500, day, 30 * day, 300 * day] {
            let before = notes.all().iter().rev();
            let found = before.skip_while(|note| note.unix_ms > now - ago * 1000);
            let found = found.copied().next().unwrap();
            let off = (now - ago * 1000) - found.unix_ms;
            assert!(
                off <= 61_000.max(ago * 1000 / AGE_PER_GAP + 1000),
                "{ago} s ago: {off} ms off"
            );
        }
        assert_eq!(Notes::decoded(&notes.encoded()).unwrap().all(), notes.all());
    }

    proptest! {
        #[test]
        fn decoding_rejects_damaged_notes_without_panicking(
            notes in prop::collection::vec((0i64..99, 0u64..99_999), 0..40),
            at in any::<prop::sample::Index>(),
            garbage in prop::collection::vec(any::<u8>(), 0..60),
        ) {
            let mut bytes = noted(notes).encoded();
            let at = at.index(bytes.len());
            bytes[at] ^= 1;
            prop_assert!(Notes::decoded(&bytes).is_none());
            prop_assert!(Notes::decoded(&bytes[..at]).is_none());
            Notes::decoded(&garbage);
            // Garbage with a valid checksum.
            let mut signed = [HEAD, &garbage].concat();
            let sum = crc_fast::crc32_iscsi(&signed);
            signed.extend_from_slice(&sum.to_be_bytes());
            Notes::decoded(&signed);
        }
    }
}
