//! Segments that another program deletes or truncates under an open log.

use super::{SMALL, append, at, entries, read_all, save_vote};
use crate::log::{SegmentedLog, Vote};
use quorate_base::env::Env;

#[test]
fn rewritten_log_keeps_the_vote_and_reports_whether_it_has_every_unapplied_entry() {
    let Env { disk, threads, .. } = Env::real();
    let vote = Vote {
        term: 3,
        node: 2,
        committed: false,
    };
    // Only the last few entries are cached.
    for (truncates, applied, end) in [(false, 9, 200), (true, 196, 200), (true, 9, 10)] {
        let dir = tempfile::tempdir().unwrap();
        let open = || SegmentedLog::open(dir.path(), &disk, &threads, SMALL).unwrap();
        let log = open();
        save_vote(&log, vote).unwrap();
        append(&log, entries(1, 0..200)).unwrap();
        log.close().unwrap();
        assert_eq!(log.check_files(), Ok(()));
        for name in disk.list(dir.path()).unwrap() {
            let path = dir.path().join(name);
            match truncates {
                true => disk.open(&path).unwrap().set_len(0).unwrap(),
                false => disk.remove_file(&path).unwrap(),
            }
        }
        assert!(log.check_files().is_err());
        assert_eq!(log.rewrite(Some(at(1, applied))).unwrap(), end == 200);
        let log = open();
        assert_eq!(log.state().vote, Some(vote));
        assert_eq!(read_all(&log), entries(1, applied + 1..end));
        log.close().unwrap();
        assert_eq!(log.check_files(), Ok(()));
    }
}
