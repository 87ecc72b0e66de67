//! Checks every format version in a member's directory before anything in it is written.
//!
//! Opening a component already modifies it: the log starts a segment, RocksDB writes files, and incomplete snapshots
//! are removed. A directory that a newer build has used must stay unchanged, so that the newer build can still use it.

use super::apply::state_dir::StateDir;
use super::log::SegmentedLog;
use super::snapshot::manifest;
use quorate_base::env::Disk;
use quorate_base::layout::Layout;
use quorate_store::state_machine::StateOptions;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Fails if a newer build wrote the state, the log or a snapshot. The error names the part.
pub fn check_formats(member_dir: &Path, disk: &Arc<dyn Disk>) -> io::Result<()> {
    StateDir::new(member_dir.to_owned(), disk.clone(), StateOptions::default()).check_format()?;
    SegmentedLog::check_formats(&member_dir.join(Layout::Log), disk.as_ref())
        .map_err(io::Error::other)?;
    manifest::check_formats(disk.as_ref(), &member_dir.join(Layout::Snapshots))
}
