//! Records which leaders wrote the log.

use super::WriteTxn;
use crate::mvcc::{Lineage, Parent, old_rules};
use quorate_base::types::Position;

impl WriteTxn<'_> {
    /// Call this for each entry, before its commands. `is_signed` says whether the entry has a stamp. It is called only
    /// until the term has such an entry, which is one of its first few.
    pub fn note_entry(&mut self, at: Position, body: &[u8], is_signed: impl FnOnce() -> bool) {
        let lineage = self.changes.lineage.as_ref();
        let lineage = lineage.unwrap_or(&self.writer.latest.lineage);
        if !old_rules::has_no_lineage(self.level()) && !lineage.is_signed_in(at.term) {
            let mut lineage = lineage.clone();
            lineage.begin_run(at, self.revision(), body, is_signed());
            self.changes.lineage = Some(lineage);
        }
    }

    /// Records where an imported backup was taken.
    pub fn descend_from(&mut self, parent: Parent) {
        self.changes.lineage = Some(Lineage {
            parent: Some(parent),
            ..Lineage::default()
        });
    }
}
