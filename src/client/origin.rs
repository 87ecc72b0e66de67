//! Tells a restored cluster from the original, even if the two have the same ID and the same revision.

use quorate_base::types::Revision;
use tonic::metadata::MetadataMap;

/// Where a cluster's history began. Members send this in the metadata of a watch stream. An ID of 0 is unknown.
#[derive(Clone, Copy, Debug, Default)]
pub struct Origin {
    /// A random ID that the cluster got at its first start or its last restore.
    pub root: u64,
    /// For a restored cluster: the root of the cluster that was backed up, and the backup's revision.
    pub parent: (u64, Revision),
}

impl Origin {
    pub const HEADER: &str = "quorate-origin";

    pub fn encode(self) -> String {
        format!("{} {} {}", self.root, self.parent.0, self.parent.1)
    }

    /// Returns `None` for etcd, a proxy or a member of 0.2.0.
    pub(super) fn read(metadata: &MetadataMap) -> Option<Self> {
        let mut words = metadata.get(Self::HEADER)?.to_str().ok()?.split(' ');
        Some(Self {
            root: words.next()?.parse().ok()?,
            parent: (words.next()?.parse().ok()?, words.next()?.parse().ok()?),
        })
    }

    /// The root for a watch to remember, if it has followed the history `known` up to revision `seen`. Returns `None` if
    /// this history lacks a part of that.
    pub(super) fn continuing(self, known: u64, seen: Revision) -> Option<u64> {
        match self.root {
            _ if known == 0 => Some(self.root),
            _ if known == self.parent.0 => (seen <= self.parent.1).then_some(self.root),
            // The member hasn't applied its first entries yet.
            0 => Some(known),
            root => (root == known).then_some(root),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_continues_only_in_a_history_that_has_everything_it_has_seen() {
        // The watch has followed history 1 up to revision 10.
        for (root, parent, expected) in [
            (1, (0, 0), Some(1)),
            (1, (7, 3), Some(1)),
            (0, (7, 3), Some(1)),
            (2, (1, 10), Some(2)),
            (0, (1, 10), Some(0)),
            (2, (1, 9), None),
            (0, (1, 9), None),
            (2, (0, 0), None),
            (3, (2, 50), None),
        ] {
            let (origin, mut metadata) = (Origin { root, parent }, MetadataMap::new());
            metadata.insert(Origin::HEADER, origin.encode().parse().unwrap());
            let read = Origin::read(&metadata).unwrap();
            assert_eq!(read.continuing(1, 10), expected, "{origin:?}");
            assert_eq!(read.continuing(0, 10), Some(root), "{origin:?}");
        }
    }
}
