//! `quorate-lab judge`: the trial of any store that speaks etcd v3, started from its command line.
//!
//! Every part starts new clusters and returns [findings](lab_judges::judge::finding).
//!
//! | file | idea |
//! |---|---|
//! | [`command`] | the command line, the order of the parts, the exit status |
//! | [`features`] | what the store can do; everything else depends on the answers |
//! | [`crashes`] `scenes` | the store is killed at each step of an operation; the operations, and what must survive |
//! | [`faults`] | a [run](lab_runs::run) with the workloads that the store can serve |
//! | `verdict` | the one-sentence verdict and the report |
//!
//! The [traps](lab_comparisons::traps) and the [comparison](lab_comparisons::differential::any_store) are parts too.

pub mod command;
pub mod crashes;
pub mod faults;
pub mod features;
mod scenes;
mod verdict;

use lab_comparisons::subject::Subject;
