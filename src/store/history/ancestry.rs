//! Decides whether a backup's data is from a cluster's past.
//!
//! [`compare()`] answers that for two logs. But data can be from a cluster's past although the logs differ: a restore
//! starts a new log, and a backup in etcd's format has none. The backup's last write decides in those cases.

use super::compare::{Comparison, compare};
use super::description::History;
use quorate_base::types::Revision;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ancestry {
    /// The later history had that data at that revision.
    Past,
    /// The data is from another cluster, or has writes that the later history lacks.
    Foreign,
    /// One of the two isn't described, for example because it comes from etcd.
    Unknown,
}

/// How the data that `earlier` had at its revision relates to `later`.
pub fn ancestry(earlier: &History, later: &History) -> Ancestry {
    if earlier.revision > later.revision {
        return Ancestry::Foreign;
    }
    let is_continued = matches!(
        compare(earlier, later),
        Comparison::Same | Comparison::Behind
    );
    if is_continued && earlier.end.is_some() {
        return Ancestry::Past;
    }
    let [ones, others] = [earlier, later].map(|it| authors(it, earlier.revision));
    if ones.iter().any(|one| others.iter().any(|it| one.is(*it))) {
        Ancestry::Past
    } else if ones.is_empty() || others.is_empty() {
        Ancestry::Unknown
    } else {
        Ancestry::Foreign
    }
}

/// The history and the run of log entries that wrote a revision.
#[derive(Clone, Copy)]
struct Author {
    root: u64,
    /// `None` if the description doesn't reach back to that run.
    tag: Option<u64>,
}

impl Author {
    fn is(self, other: Self) -> bool {
        self.root == other.root && self.tag.zip(other.tag).is_none_or(|it| it.0 == it.1)
    }
}

/// A revision from before a restore belongs to both the original history and the restored one.
fn authors(history: &History, revision: Revision) -> Vec<Author> {
    let lineage = &history.lineage;
    let own = lineage.root.map(|root| Author {
        root,
        tag: lineage.run_that_wrote(revision).map(|it| it.tag),
    });
    let parent = lineage.parent.filter(|it| revision <= it.revision);
    let inherited = parent.map(|parent| Author {
        root: parent.root,
        tag: (revision == parent.revision).then_some(parent.tag),
    });
    own.into_iter().chain(inherited).collect()
}
