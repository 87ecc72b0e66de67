//! A rate-limited client that sends one operation at a time, and records each operation with its outcome.

use super::tempo::Tempo;
use super::wire::perform_in_time;
use crate::caller::Caller;
use crate::member_client::MemberClient;
use lab_judges::feature::Feature;
use lab_judges::record::call::{Answer, Call, Found, Range, Txn};
use lab_judges::record::operation::{Header, Operation, Outcome};
use lab_judges::record::recorder::Recorder;
use lab_judges::workload::DEADLINE;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Status};

/// The pause after an error, so that a client doesn't retry immediately.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(20);
/// The most that a lull delays a call.
const LULL_DELAY_MAX: Duration = Duration::from_secs(2);

/// The members that clients know. The set changes as members are added and removed.
#[derive(Clone, Debug, Default)]
pub struct Members {
    known: Arc<Mutex<Known>>,
}

#[derive(Debug, Default)]
struct Known {
    /// Client URLs by node.
    urls: BTreeMap<usize, String>,
    /// Each old member's replacement, after the clients have moved to another cluster.
    replacements: BTreeMap<usize, usize>,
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

    /// Atomically replaces all members with `urls`. Each new member takes over from one old member.
    pub fn move_to(&self, urls: impl IntoIterator<Item = (usize, String)>) {
        let mut known = self.known.lock();
        let left = std::mem::replace(&mut known.urls, urls.into_iter().collect());
        let replacements: Vec<_> = left.into_keys().zip(known.urls.keys().copied()).collect();
        known.replacements.extend(replacements);
    }

    /// The current replacement for `node`, or `node` itself if it wasn't replaced.
    pub fn replacement(&self, node: usize) -> usize {
        let known = self.known.lock();
        let mut replacement = node;
        while let Some(next) = known.replacements.get(&replacement) {
            replacement = *next;
        }
        replacement
    }

    /// The member after `node`, wrapping around.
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
    /// When this becomes true, clients finish their current operation and stop.
    pub stop: watch::Receiver<bool>,
    pub seed: u64,
    pub tempo: Tempo,
    pub lacks: Vec<Feature>,
    /// Must be held while changing users or roles.
    pub auth_lock: Arc<tokio::sync::Mutex<()>>,
}

impl ClientContext {
    pub fn is_over(&self) -> bool {
        *self.stop.borrow()
    }

    /// Sleeps until `until`. Returns false if the run ends first.
    pub async fn sleep(&mut self, until: Instant) -> bool {
        if self.is_over() {
            return false;
        }
        tokio::select! {
            () = sleep_until(until) => true,
            _ = self.stop.wait_for(|over| *over) => false,
        }
    }

    /// A client's random number generator, which depends only on the seed and the client's name.
    pub fn random(&self, name: &str) -> StdRng {
        // Hash with FNV-1a, so that similar names get very different seeds.
        let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        StdRng::seed_from_u64(self.seed ^ hash)
    }
}

#[derive(Debug)]
pub struct Client {
    pub context: ClientContext,
    pub random: StdRng,
    name: String,
    workload: &'static str,
    /// The member that requests go to.
    node: usize,
    member_clients: BTreeMap<usize, (String, MemberClient)>,
    /// The interval between the starts of two calls.
    pace: Duration,
    next: Instant,
    /// Whether the client stays with its member after errors.
    pinned: bool,
    /// The client's auth token, and the caller that sends it.
    caller: Option<(String, Caller)>,
}

impl Client {
    /// Client `number` of a workload starts with the member at that index, wrapping around.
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
            member_clients: BTreeMap::new(),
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

    /// Sends all further calls with this token.
    pub fn act_as(&mut self, token: String) {
        // The token came from a response. Ignore it if it isn't valid in a request header.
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

    /// Waits until the next call is due. Returns false if the run is over.
    pub async fn turn(&mut self) -> bool {
        let now = Instant::now();
        // Don't make up for time lost to a slow call, because that would cause bursts of load.
        self.next = (self.next + self.pace).max(now);
        let latest = self.next + LULL_DELAY_MAX;
        while self.context.sleep(self.next).await {
            if !self.context.tempo.is_lull()
                || self.pace.is_zero()
                || self.next + self.pace > latest
            {
                return true;
            }
            self.next += self.pace;
        }
        false
    }

    /// The connection to the current member.
    fn member_client(&mut self) -> Result<MemberClient, Status> {
        let url = self.context.members.url(self.node);
        let Some(url) = url else {
            return Err(Status::unavailable("the member has left"));
        };
        if let Some((known, member_client)) = self.member_clients.get(&self.node)
            && *known == url
        {
            return Ok(member_client.clone());
        }
        let member_client = MemberClient::open(&url, DEADLINE)
            .map_err(|error| Status::internal(error.to_string()))?;
        self.member_clients
            .insert(self.node, (url, member_client.clone()));
        Ok(member_client)
    }

    /// Makes a call, and returns its response if it succeeded.
    pub async fn call(&mut self, call: Call) -> Option<(Header, Answer)> {
        match self.ask(call).await {
            Outcome::Ok { header, answer } => Some((header, answer)),
            Outcome::Refused(_) | Outcome::Unknown(_) => None,
        }
    }

    /// Makes a call and records it. Switches to the next member if the outcome is unknown or the member wasn't reached.
    pub async fn ask(&mut self, call: Call) -> Outcome {
        self.ask_until(call, std::future::pending()).await
    }

    /// Like [`Self::ask`], but cancels the call when `gives_up` completes.
    pub async fn ask_until(&mut self, call: Call, gives_up: impl Future<Output = ()>) -> Outcome {
        let invoked = self.context.recorder.now();
        self.node = self.context.members.replacement(self.node);
        let node = self.node;
        let outcome = match self.member_client() {
            Ok(mut member_client) => {
                if let Some((_, caller)) = &self.caller {
                    member_client = member_client.with_caller(caller.clone());
                }
                tokio::select! {
                    biased;
                    answer = perform_in_time(&mut member_client, &call) => answer,
                    () = gives_up => Err(Status::cancelled("the client gave up")),
                }
            }
            Err(status) => Err(status),
        };
        let outcome = match outcome {
            Ok((header, answer)) => Outcome::Ok { header, answer },
            Err(status) => failure(&status),
        };
        let unanswered = matches!(outcome, Outcome::Unknown(_));
        // Also switch members after a refused connection, which means a dead member, not a rejection by the cluster.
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
                self.switch_member();
            }
            let pause = Instant::now() + PAUSE_AFTER_ERROR;
            self.context.sleep(pause).await;
        }
        outcome
    }

    /// Switches to the next member.
    pub fn switch_member(&mut self) {
        if let Some((node, _)) = self.context.members.after(self.node) {
            self.node = node;
        }
    }

    /// Reads a range. Returns `None` on failure.
    pub async fn range(&mut self, range: Range) -> Option<(Header, Found)> {
        match self.call(Call::Range(range)).await? {
            (header, Answer::Range(found)) => Some((header, found)),
            _ => None,
        }
    }

    /// Runs a transaction, and returns whether its comparisons held.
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

/// The prefix of the recorded error for a call that reached no member.
pub const UNREACHED: &str = "not reached: ";
/// The error that Quorate returns while it starts.
const NOT_SERVING: &str = "quorate: this member does not serve yet";

/// Classifies an error. It is a refusal only if it guarantees that the request had no effect.
pub fn failure(status: &Status) -> Outcome {
    let words = format!("{:?}: {}", status.code(), status.message());
    match status.code() {
        // The request is invalid or the store rejects it. Both happen before it has any effect.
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
        Code::DataLoss if status.message() == "etcdserver: corrupt cluster" => {
            Outcome::Refused(words)
        }
        // Clients retry even writes after these errors. Record them as refusals, so that the judges verify that the
        // request had no effect.
        _ if never_sent(status) || status.message().starts_with(NOT_SERVING) => {
            Outcome::Refused(format!("{UNREACHED}{words}"))
        }
        _ => Outcome::Unknown(words),
    }
}

/// Whether the connection was never established, so that none of the request was sent.
fn never_sent(status: &Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        // Match on the debug output, because tonic doesn't export the error type.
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
    fn not_serving_message_matches_quorate() {
        assert_eq!(NOT_SERVING, quorate_client::NOT_SERVING);
    }

    #[test]
    fn member_resolves_to_its_newest_replacement_after_two_moves() {
        let members = |nodes: [usize; 2]| nodes.map(|node| (node, format!("http://{node}")));
        let known = Members::new(members([1, 2]));
        known.move_to(members([3, 4]));
        assert_eq!((known.replacement(2), known.replacement(4)), (4, 4));
        known.move_to(members([5, 6]));
        assert_eq!(known.replacement(1), 5);
        assert_eq!(
            (known.url(1), known.url(6)),
            (None, Some("http://6".to_owned()))
        );
    }
}
