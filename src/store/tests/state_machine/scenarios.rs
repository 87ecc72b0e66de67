//! Golden script tests of the state machine, in `src/store/tests/golden/*.script`. Set `UPDATE_GOLDENFILES=1` to record
//! the actual output, then review the diff.

use crate::model::script::Script;
use quorate_store::storage::EngineOptions;

macro_rules! scenarios {
    ($engine:expr => $($name:ident),* $(,)?) => {$(
        #[test]
        fn $name() {
            let path = concat!("tests/golden/", stringify!($name), ".script");
            goldenscript::run(&mut Script::new($engine), path).expect("the script failed");
        }
    )*};
}

scenarios! {
    EngineOptions::small() =>
    put_and_get,
    claims_and_removal,
    delete_range,
    key_space,
    limit_sort_filter,
    filter_that_filters_nothing,
    txn_compare,
    txn_writes,
    txn_refused,
    txn_one_key_many_changes,
    old_revisions,
    compaction,
    compaction_keeps_tombstones,
    restart,
    members_and_membership,
    alarms,
    downgrade,
    lease,
    lease_revoke,
    lease_fence,
}

// These scripts write hundreds of megabytes, which RocksDB would throttle with small memtables.
scenarios! {
    EngineOptions::default() =>
    too_large,
    lease_revoke_in_parts,
}
