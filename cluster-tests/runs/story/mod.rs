//! Scripted partition tests with readable, recorded transcripts.
//!
//! A script is a goldenscript file: commands, followed by `---` and their output. It runs on a cluster of real
//! processes, and refers to members only by role. The initial leader is `leader`, and the others are `f1`, `f2`, ... in
//! node order. Nondeterministic details (which member wins an election, write counts, terms, times) are not printed, so
//! every run has the same transcript and any difference is significant.
//!
//! Scripts never sleep. `wait` waits for a condition, and `hold` checks continuously that a condition stays true. The
//! unit of time is the election timeout.
//!
//! ```text
//! start [nodes=3] [snapshot-count=N] [election-timeout=MS] [journals]      `f1: ...` is sent to f1
//! cut "leader | f1 f2" | "f1 > leader" | shape=NAME [how=drop|reset|new-only] [instead]
//! links [NAMES] [delay= jitter= loss= rate= largest=]       heal       flap NAME times=N
//! kill | boot | restart | pause | resume | power-cut | lose-disk | retire NAMES    enlist NAME
//! put KEY VALUE [bytes=N] [lease=NAME]     get KEY [prefix] [serializable] [revision=N]   delete KEY [prefix]
//! txn if="a=1 and create(b)=0" then="put a 2; get b" else="..."                   compact REVISION
//! grant NAME ttl=SECONDS | revoke NAME | keepalive NAME | ttl NAME     lock NAME lease=NAME
//! members | add NAME [learner] | promote NAME | remove NAME | move-leader NAME
//! ask ID QUESTION, answer ID      in the background         unanswered QUESTION    no answer for a while
//! persist QUESTION                retry until answered      ... either="this | that | no answer"
//! watch NAME KEY [prefix] [previous] [from=N]    told NAME to=N | end    complete NAME from=N
//! load NAME [NAMES] [clients=N], stop NAME, verify NAME    in the background    fill PREFIX COUNT
//! wait CONDITION [within=N]   hold N CONDITION   mark, elections [NAMES]: whether the term has advanced
//! ```
//!
//! Conditions: `leader [NAMES] [as="NEW OTHER"]`, `leads NAME [FOLLOWERS]`, `leaderless`, `no-leader`, `serves`,
//! `same-state`, `snapshot`, `no-snapshot`, `ended` (all of NAMES), `behind LATE AHEAD`, `revision NAME N`,
//! `there KEY`, `gone KEY`, `acknowledged LOAD N`, `silent WATCH`.
//!
//! | file | idea |
//! |---|---|
//! | [`command`] | the command line: files, differences, `--update` |
//! | [`runner`] [`state`] | reads the file for goldenscript; executes the lines in order |
//! | [`mod@line`] [`txn_syntax`] [`names`] | the words of a line; transactions; which member a name means |
//! | [`request`] | requests to members, and how responses are printed |
//! | [`faults`] | links and processes |
//! | [`conditions`] | conditions to wait for |
//! | [`watches`] [`load`] | background watches and writers |

pub mod command;
mod conditions;
mod faults;
pub mod line;
pub mod load;
pub mod names;
pub mod request;
pub mod runner;
pub mod state;
pub mod txn_syntax;
pub mod watches;

/// The name and the text of each script in `cluster-tests/golden`.
pub const STORIES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/stories.rs"));
