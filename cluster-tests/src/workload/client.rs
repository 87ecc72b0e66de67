//! A client: one operation outstanding, at its own pace, written down with its outcome.

use super::wire::perform;
use crate::caller::Caller;
use crate::door::Door;
use crate::feature::Feature;
use crate::history::call::{Answer, Call, Found, Range, Txn};
use crate::history::operation::{Header, Operation, Outcome};
use crate::history::recorder::Recorder;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Status};

/// Every call's. Longer than an election, so that a member may answer after one.
pub const DEADLINE: Duration = Duration::from_millis(1500);
/// After an error a member is not asked again at once.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(20);

/// The members that clients know, which change when members come and go.
#[derive(Clone, Debug, Default)]
pub struct Members {
    known: Arc<Mutex<Known>>,
}

#[derive(Debug, Default)]
struct Known {
    /// Client URLs by node.
    urls: BTreeMap<usize, String>,
    /// Who came in whose place when the clients moved to another cluster.
    heirs: BTreeMap<usize, usize>,
}

impl Members {
    pub fn new(urls: impl IntoIterator<Item = (usize, String)>) -> Self {
        let members = Self::default();
        members.known.lock().urls = urls.into_iter().collect();
        members
    }

    pub fn all(&self) -> Vec<(usize, String)> {
        let known = self.known.lock();
        let urls = known.urls.iter();
        urls.map(|(node, url)| (*node, url.clone())).collect()
    }

    pub fn add(&self, node: usize, url: String) {
        self.known.lock().urls.insert(node, url);
    }

    pub fn remove(&self, node: usize) {
        self.known.lock().urls.remove(&node);
    }

    /// From one moment to the next the clients have these in the place of all others, each in the place of one.
    pub fn move_to(&self, urls: impl IntoIterator<Item = (usize, String)>) {
        let mut known = self.known.lock();
        let left = std::mem::replace(&mut known.urls, urls.into_iter().collect());
        let heirs: Vec<_> = left.into_keys().zip(known.urls.keys().copied()).collect();
        known.heirs.extend(heirs);
    }

    /// Who is there now in the place of `node`; itself, if nobody came in its place.
    pub fn heir(&self, node: usize) -> usize {
        let known = self.known.lock();
        let mut heir = node;
        while let Some(next) = known.heirs.get(&heir) {
            heir = *next;
        }
        heir
    }

    /// The member after `node`, in a circle.
    fn after(&self, node: usize) -> Option<(usize, String)> {
        let all = self.all();
        let next = all.iter().find(|(other, _)| *other > node);
        next.or_else(|| all.first()).cloned()
    }

    pub fn url(&self, node: usize) -> Option<String> {
        self.known.lock().urls.get(&node).cloned()
    }
}

/// What all clients of a run share.
#[derive(Clone, Debug)]
pub struct ClientContext {
    pub members: Members,
    pub recorder: Recorder,
    /// True: finish what you are at and end.
    pub stop: watch::Receiver<bool>,
    pub seed: u64,
    pub lacks: Vec<Feature>,
    /// Whoever holds it may change users and roles.
    pub rights: Arc<tokio::sync::Mutex<()>>,
}

impl ClientContext {
    pub fn is_over(&self) -> bool {
        *self.stop.borrow()
    }

    /// Waits until `until`; false when the run is over before.
    pub async fn sleep(&mut self, until: Instant) -> bool {
        if self.is_over() {
            return false;
        }
        tokio::select! {
            () = sleep_until(until) => true,
            _ = self.stop.wait_for(|over| *over) => false,
        }
    }

    /// A source of choices for one client: the same in every run with the seed.
    pub fn random(&self, name: &str) -> StdRng {
        // FNV-1a: names differ in few letters, seeds must not.
        let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        StdRng::seed_from_u64(self.seed ^ hash)
    }
}

/// One client.
#[derive(Debug)]
pub struct Client {
    pub context: ClientContext,
    pub random: StdRng,
    name: String,
    workload: &'static str,
    /// The member that is asked.
    node: usize,
    doors: BTreeMap<usize, (String, Door)>,
    /// Between the beginnings of two calls.
    pace: Duration,
    next: Instant,
    /// Stays with its member, whatever happens.
    pinned: bool,
    /// Who it is, and the token that says so.
    caller: Option<(String, Caller)>,
}

impl Client {
    /// Client `number` of a workload begins with the member of that number, in a circle.
    pub fn new(
        context: &ClientContext,
        workload: &'static str,
        number: usize,
        pace: Duration,
    ) -> Self {
        let name = format!("{workload}.{number}");
        let members = context.members.all();
        let node = members.get(number % members.len().max(1));
        Self {
            random: context.random(&name),
            context: context.clone(),
            name,
            workload,
            node: node.map_or(1, |(node, _)| *node),
            doors: BTreeMap::new(),
            pace,
            next: Instant::now(),
            pinned: false,
            caller: None,
        }
    }

    #[must_use]
    pub fn pinned(mut self) -> Self {
        self.pinned = true;
        self
    }

    /// From now on its calls are those of whom this token was given to.
    pub fn act_as(&mut self, token: String) {
        // It came as a message's text: what cannot stand in a request is nobody's.
        if let Ok(caller) = Caller::with_token(&token) {
            self.caller = Some((token, caller));
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn node(&self) -> usize {
        self.node
    }

    /// Waits for its turn; false when the run is over.
    pub async fn turn(&mut self) -> bool {
        let now = Instant::now();
        // What an unanswered call cost is not caught up with: load would come in bursts.
        self.next = (self.next + self.pace).max(now);
        let next = self.next;
        self.context.sleep(next).await
    }

    /// The door of the member that is asked now.
    fn door(&mut self) -> Result<Door, Status> {
        let url = self.context.members.url(self.node);
        let Some(url) = url else {
            return Err(Status::unavailable("the member has left"));
        };
        if let Some((known, door)) = self.doors.get(&self.node)
            && *known == url
        {
            return Ok(door.clone());
        }
        let door =
            Door::open(&url, DEADLINE).map_err(|error| Status::internal(error.to_string()))?;
        self.doors.insert(self.node, (url, door.clone()));
        Ok(door)
    }

    /// What it was answered, if it was.
    pub async fn call(&mut self, call: Call) -> Option<(Header, Answer)> {
        match self.ask(call).await {
            Outcome::Ok { header, answer } => Some((header, answer)),
            Outcome::Refused(_) | Outcome::Unknown(_) => None,
        }
    }

    /// Calls, writes it down, and after an error turns to the next member.
    pub async fn ask(&mut self, call: Call) -> Outcome {
        let invoked = self.context.recorder.now();
        self.node = self.context.members.heir(self.node);
        let node = self.node;
        let outcome = match self.door() {
            Ok(mut door) => {
                if let Some((_, caller)) = &self.caller {
                    door = door.called_by(caller.clone());
                }
                perform(&mut door, &call).await
            }
            Err(status) => Err(status),
        };
        let outcome = match outcome {
            Ok((header, answer)) => Outcome::Ok { header, answer },
            Err(status) => failure(&status),
        };
        let unanswered = matches!(outcome, Outcome::Unknown(_));
        // A dead member refuses the connection: that is no answer of the cluster's.
        let elsewhere =
            unanswered || matches!(&outcome, Outcome::Refused(why) if why.starts_with(UNREACHED));
        let completed = self.context.recorder.now();
        self.context.recorder.operation(Operation {
            client: self.name.clone(),
            workload: self.workload.to_owned(),
            node,
            invoked,
            completed,
            token: self.caller.as_ref().map(|(token, _)| token.clone()),
            call,
            outcome: outcome.clone(),
        });
        if elsewhere {
            if !self.pinned {
                self.turn_away();
            }
            let pause = Instant::now() + PAUSE_AFTER_ERROR;
            self.context.sleep(pause).await;
        }
        outcome
    }

    /// From now on it asks the next member.
    pub fn turn_away(&mut self) {
        if let Some((node, _)) = self.context.members.after(self.node) {
            self.node = node;
        }
    }

    /// A read; none without an answer.
    pub async fn range(&mut self, range: Range) -> Option<(Header, Found)> {
        match self.call(Call::Range(range)).await? {
            (header, Answer::Range(found)) => Some((header, found)),
            _ => None,
        }
    }

    /// A transaction: whether the comparisons held.
    pub async fn txn(&mut self, txn: Txn) -> Option<(Header, bool)> {
        match self.call(Call::Txn(txn)).await? {
            (header, Answer::Txn { succeeded, .. }) => Some((header, succeeded)),
            _ => None,
        }
    }

    pub async fn put(
        &mut self,
        key: impl Into<String>,
        value: impl Into<String>,
    ) -> Option<Header> {
        let (header, _) = self.call(Call::Txn(Txn::put(key, value))).await?;
        Some(header)
    }
}

/// How the note of a call begins that reached no member.
pub const UNREACHED: &str = "not reached: ";
/// Quorate's refusal while it starts.
const NOT_SERVING: &str = "quorate: this member does not serve yet";

/// What an error tells. Only what says that nothing was done is a refusal.
pub fn failure(status: &Status) -> Outcome {
    let words = format!("{:?}: {}", status.code(), status.message());
    match status.code() {
        // The request is wrong, or the store says no: both before anything is done.
        Code::InvalidArgument
        | Code::NotFound
        | Code::OutOfRange
        | Code::FailedPrecondition
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::Unimplemented => Outcome::Refused(words),
        Code::ResourceExhausted if status.message().starts_with("etcdserver:") => {
            Outcome::Refused(words)
        }
        // Clients repeat even a write after this refusal, so the judges hold the member to it.
        _ if never_sent(status) || status.message().starts_with(NOT_SERVING) => {
            Outcome::Refused(format!("{UNREACHED}{words}"))
        }
        _ => Outcome::Unknown(words),
    }
}

/// Whether the connection was never made, so that no byte of the request left.
fn never_sent(status: &Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        // tonic does not export the type.
        if format!("{error:?}").starts_with("ConnectError") {
            return true;
        }
        source = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(feature = "product")]
    fn the_refusal_of_a_starting_member_is_quorates() {
        assert_eq!(NOT_SERVING, quorate::client::NOT_SERVING);
    }

    #[test]
    fn whoever_moves_twice_has_the_newest_member_in_the_place_of_the_first() {
        let members = |nodes: [usize; 2]| nodes.map(|node| (node, format!("http://{node}")));
        let known = Members::new(members([1, 2]));
        known.move_to(members([3, 4]));
        assert_eq!((known.heir(2), known.heir(4)), (4, 4));
        known.move_to(members([5, 6]));
        assert_eq!(known.heir(1), 5);
        assert_eq!(
            (known.url(1), known.url(6)),
            (None, Some("http://6".to_owned()))
        );
    }
}
