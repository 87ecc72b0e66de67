//! How a member starts. No I/O: `src/server/start/` and `src/node/lifecycle/` carry out these decisions.
//!
//! [`decide()`] chooses the cluster, the member's ID and its first data, and then when it may vote. A Stateright model
//! checks all its rows together.
//!
//! | file | what |
//! |---|---|
//! | `decide` | the rows, in order |
//! | `facts` `step` | what the member has learned; what it does next |
//! | `answer` | what a member tells the others about its data directory |
//! | `pod` | the rows of a StatefulSet's pod |
//! | `join` | finds this member in a running cluster |
//! | `restore` `roll` `plan` `manual` | the automatic restore: its steps, who must answer, what they agree on, and its advice |
//! | `takeover` | the members of a stopped etcd agree on its newest data |
//! | `empty` | an empty cluster waits while its archive has data |
//! | `first_vote` `agreement` | who must confirm a first start; the attempts of a restore by hand |

mod agreement;
mod answer;
mod decide;
mod empty;
mod facts;
mod first_vote;
mod join;
mod manual;
#[cfg(test)]
mod model;
mod plan;
mod pod;
mod restore;
mod roll;
mod step;
mod takeover;

pub use agreement::Standing;
pub use answer::{Answer, Status, TakeoverStatus};
pub use decide::decide;
pub use empty::{override_of, start_empty_setting};
pub use facts::{Admission, Candidacy, Directory, Entry, Facts, Found, Reply, Restore, Seen, Set};
pub use join::lists_as_new;
pub use plan::{Peer, Plan, Tip};
pub use roll::Record;
pub use step::{Joining, Move, Needed, Question, Stage, StartMode, Step, Wait};
