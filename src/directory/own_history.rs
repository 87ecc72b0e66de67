//! What a data directory says about its history while consensus isn't running.
//!
//! The state holds a description of the history, but the state is rarely flushed and can be damaged. So the description
//! is copied to `member/history` after each election. Like the commit mark, the file is never synced, and is ignored if
//! it is missing or damaged.

use super::commit_mark;
use quorate_base::env::Disk;
use quorate_base::env::disk::read_file;
use quorate_base::layout::Layout;
use quorate_raft::log::SegmentedLog;
use quorate_raft::{Survey, account_with_log};
use quorate_store::history::{Account, History, rules};
use quorate_store::state_machine::StateMachine;
use std::io;
use std::path::Path;

/// The history of a member whose log and state are open. Blocks.
pub fn of_open(
    disk: &dyn Disk,
    member_dir: &Path,
    log: &SegmentedLog,
    machine: &StateMachine,
) -> Account {
    let known = newest(disk, member_dir, Some(History::of(&machine.store())));
    let committed = commit_mark::read(disk, &member_dir.join(Layout::Committed));
    account_with_log(known.unwrap_or_default(), committed, log)
}

/// The history of a member whose files may be damaged. Returns `None` if no description of it is left. Blocks.
pub fn surveyed_history(disk: &dyn Disk, member_dir: &Path, survey: &Survey) -> Option<Account> {
    let known = newest(disk, member_dir, survey.history())?;
    let committed = commit_mark::read(disk, &member_dir.join(Layout::Committed));
    Some(survey.account(known, committed))
}

fn newest(disk: &dyn Disk, member_dir: &Path, of_state: Option<History>) -> Option<History> {
    let bytes = read_file(disk, &member_dir.join(Layout::History))
        .ok()
        .flatten();
    let continues = |it: &History| {
        of_state
            .as_ref()
            .is_none_or(|state| state.end < it.end && rules::admits(state, it))
    };
    bytes
        .and_then(|it| History::decode(&it))
        .filter(continues)
        .or(of_state)
}

pub fn write(disk: &dyn Disk, path: &Path, history: &History) -> io::Result<()> {
    let (file, bytes) = (
        disk.open(path).or_else(|_| disk.create(path))?,
        history.encode(),
    );
    file.write_all_at(&bytes, 0)?;
    file.set_len(bytes.len() as u64)
}
