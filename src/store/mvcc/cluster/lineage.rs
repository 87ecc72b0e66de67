//! Which leaders wrote this state's log entries. [`crate::history`] compares members by it.
//!
//! A term and an index identify an entry only while there is one history. Clones and rolled-back disks reuse both. So
//! each leader *signs* its term: it appends a batch whose stamp has a random number that is unique to its process.
//!
//! The state divides its entries into *runs*. Each entry of a term before the signature is a run by itself. The
//! signature and the rest of the term form one more run. A run's tag hashes its first entry and the previous run's tag,
//! so two states that share a run have the same entries up to it.
//!
//! The row changes a few times per election, and never for an ordinary write. It is in no hash of the state.

use crate::mvcc::Error;
use crate::storage::varint::{Input, Malformed, put_i64, put_u64};
use crate::storage::{Family, View, keys};
use quorate_base::types::{Position, Revision};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Enough for about 250 elections.
const RUNS_MAX: usize = 512;
const VERSION: u8 = 1;

/// Consecutive entries of one term. The run ends where the next one begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Run {
    pub first: Position,
    /// The revision before its first entry, or 0 if that entry was only read from a log.
    pub revision: Revision,
    pub is_signed: bool,
    pub tag: u64,
}

/// For a restored history: the point in the original history at which the backup was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Parent {
    pub root: u64,
    /// The run with the backup's last write.
    pub tag: u64,
    pub revision: Revision,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Lineage {
    /// The tag of the first signed run. It names the history from its first start or restore on.
    pub root: Option<u64>,
    pub parent: Option<Parent>,
    /// The newest runs, oldest first. Empty below [`FLOOR`](super::feature_level::FLOOR).
    pub runs: Vec<Run>,
}

impl Lineage {
    /// Whether further entries of `term` belong to the last run.
    pub fn is_signed_in(&self, term: u64) -> bool {
        let last = self.runs.last();
        last.is_some_and(|it| it.is_signed && it.first.term == term)
    }

    /// Begins a run with the entry at `first`. `revision` is the store's revision before that entry.
    pub fn begin_run(&mut self, first: Position, revision: Revision, body: &[u8], is_signed: bool) {
        let previous = self.runs.last().map_or(0, |it| it.tag);
        let place = [first.term, first.index].map(u64::to_le_bytes).concat();
        let tag = xxh3_64_with_seed(body, xxh3_64_with_seed(&place, previous));
        self.runs
            .drain(..self.runs.len().saturating_sub(RUNS_MAX - 1));
        self.runs.push(Run {
            first,
            revision,
            is_signed,
            tag,
        });
        self.root = self.root.or(is_signed.then_some(tag));
    }

    /// The run that has this index, provided that the history reaches that far.
    pub fn run_at(&self, index: u64) -> Option<&Run> {
        let count = self.runs.partition_point(|it| it.first.index <= index);
        self.runs[..count].last()
    }

    /// The run that wrote this revision, provided that the history reaches that far.
    pub fn run_that_wrote(&self, revision: Revision) -> Option<&Run> {
        self.runs.iter().rfind(|it| it.revision < revision)
    }

    /// The `Parent` that a cluster gets if it is restored from a backup of this state at `revision`.
    ///
    /// It names the run of the last write, and ignores later elections. So all backups of one revision give the same
    /// result.
    pub fn as_parent(&self, revision: Revision) -> Option<Parent> {
        let Some(root) = self.root else {
            return self.parent.filter(|it| it.revision == revision);
        };
        Some(Parent {
            root,
            tag: self.run_that_wrote(revision).map_or(root, |it| it.tag),
            revision,
        })
    }

    pub(in crate::mvcc) fn read(view: &View<'_>) -> Result<Self, Error> {
        let Some(row) = view.get(Family::Meta, keys::LINEAGE)? else {
            return Ok(Self::default());
        };
        Self::decode(&row).ok_or(Error::Corrupt {
            what: "meta/archived-lineage",
        })
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        put_tag(&mut out, self.root);
        put_tag(&mut out, self.parent.map(|it| it.root));
        if let Some(parent) = self.parent {
            out.extend(parent.tag.to_be_bytes());
            put_i64(&mut out, parent.revision);
        }
        for run in &self.runs {
            put_u64(&mut out, run.first.term);
            put_u64(&mut out, run.first.index);
            put_i64(&mut out, run.revision);
            out.push(run.is_signed.into());
            out.extend(run.tag.to_be_bytes());
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Self::parse(Input::new(bytes)).ok()
    }

    fn parse(mut input: Input<'_>) -> Result<Self, Malformed> {
        if input.u8()? != VERSION {
            return Err(Malformed);
        }
        let root = read_optional_tag(&mut input)?;
        let parent = match read_optional_tag(&mut input)? {
            None => None,
            Some(root) => Some(Parent {
                root,
                tag: read_tag(&mut input)?,
                revision: input.i64()?,
            }),
        };
        let mut runs: Vec<Run> = Vec::new();
        while !input.is_empty() {
            let run = Run {
                first: Position {
                    term: input.u64()?,
                    index: input.u64()?,
                },
                revision: input.i64()?,
                is_signed: input.u8()? != 0,
                tag: read_tag(&mut input)?,
            };
            let is_next = runs
                .last()
                .is_none_or(|it| it.first.index < run.first.index);
            if !is_next || runs.len() == RUNS_MAX {
                return Err(Malformed);
            }
            runs.push(run);
        }
        Ok(Self { root, parent, runs })
    }
}

fn put_tag(out: &mut Vec<u8>, tag: Option<u64>) {
    out.push(tag.is_some().into());
    out.extend(tag.iter().flat_map(|it| it.to_be_bytes()));
}

fn read_optional_tag(input: &mut Input<'_>) -> Result<Option<u64>, Malformed> {
    (input.u8()? != 0).then(|| read_tag(input)).transpose()
}

fn read_tag(input: &mut Input<'_>) -> Result<u64, Malformed> {
    let bytes = input.take(8)?.try_into().map_err(|_| Malformed)?;
    Ok(u64::from_be_bytes(bytes))
}
