//! Hashes for checking that two members have the same data, from cheapest to most thorough.
//!
//! | module | what it hashes | cost |
//! |---|---|---|
//! | [`digest`] | every change as it is applied | nanoseconds per change |
//! | [`hash_kv`] | the same bytes as etcd's `HashKV` | a scan of the events |
//! | [`deep_hash`] | that, plus every live pair as a read sees it | a scan of both |
//! | [`state_hash`] | the whole logical state | a scan of all rows |
//!
//! * [`compaction_hashes`]: cached `HashKV` results for compacted revisions.
//! * [`etcd_record`]: etcd's encoding of a change.
//! * `crc_join`: combines the checksums of two consecutive pieces.

pub mod compaction_hashes;
mod crc_join;
pub mod deep_hash;
pub mod digest;
pub mod etcd_record;
pub mod hash_kv;
pub mod state_hash;
