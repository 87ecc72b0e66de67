//! The leader admits newcomers, and removes replicas that have been silent for too long.
//!
//! A newcomer has no data and no ID. It is a pod that its StatefulSet wants, or a machine that was started with `--join`.
//! It is added to the cluster, unless a member has its peer URL or its name. That member has then lost its disk or its
//! machine. An ID must never vote from two directories, so one log entry removes the member, and gives its role to the
//! newcomer under a new ID. This happens only once the member is silent and a majority is healthy without it.
//!
//! **Authorization.** If the peer port verifies certificates, the connection is proof enough, and a revocation closes it.
//! Otherwise the newcomer sends an HMAC to prove that it knows root's password. With neither, only pods are admitted.

use super::member_id::new_member_id;
use super::reconfigurer::{Attempt, Cause, Reconfigurer};
use super::rules::{REPLICAS_MAX, Reconfiguration};
use crate::Deployment;
use crate::schedule::{self, Check};
use aws_lc_rs::hmac;
use parking_lot::Mutex;
use quorate_base::config::{AllowJoin, Config, Secret, StatefulSet, check_peer_urls};
use quorate_base::env::network::without_security;
use quorate_base::mark::reached;
use quorate_base::types::{HexId, NameTag, NodeId};
use quorate_proto::peer::AdmitRequest;
use quorate_proto::peer::admit_request::Kind;
use quorate_raft::{Member, MemberNode, Pins, Status};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a member must have been silent before a pod replaces it. A brief disconnection must not count.
const SILENCE_MIN: Duration = Duration::from_secs(5);
/// The same for a machine, if `--replace-after` is 0.
const PATIENCE: Duration = Duration::from_secs(60);
/// Election timeouts after which a membership change is abandoned. The newcomer then asks again.
const CHANGE_ELECTIONS_MAX: u32 = 4;

/// The HMAC that proves that the newcomer with these peer URLs knows the password.
pub fn proof(password: &Secret, peer_urls: &[String]) -> Vec<u8> {
    hmac::sign(&key(password), &proof_message(peer_urls))
        .as_ref()
        .to_vec()
}

fn key(password: &Secret) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, password.0.as_bytes())
}

fn proof_message(peer_urls: &[String]) -> Vec<u8> {
    format!("a pod of this cluster, at {}", peer_urls.join(",")).into_bytes()
}

/// Whether a pod is registered under its own name, but with another scheme, domain or port than it now advertises. A
/// URL that an operator has pointed elsewhere, for example at a proxy, doesn't count.
pub fn has_outdated_urls(set: &StatefulSet, advertised: &[String], registered: &[String]) -> bool {
    let own_host = format!("://{}-{}.", set.name, set.ordinal);
    let is_outdated = |url: &String| url.contains(&own_host) && !advertised.contains(url);
    registered.iter().all(is_outdated)
}

/// Fails with the reason unless a leader with this `config` admits the sender of `request`.
fn authorize(config: &Config, request: &AdmitRequest) -> Result<(), &'static str> {
    let is_pod = request.kind() != Kind::Machine;
    match config.allow_join {
        _ if is_pod && Deployment::of(config).stateful_set().is_none() => {
            return Err("the cluster does not follow a StatefulSet: add the pod with `member add`");
        }
        AllowJoin::No if !is_pod => {
            return Err(
                "the leader was started without --allow-join: set it on all members, or add this one with \
                 `quorate member add --replica`",
            );
        }
        AllowJoin::Anyone => return Ok(()),
        AllowJoin::No | AllowJoin::Proven => {}
    }
    let is_secure = |address: &String| without_security(address).is_some();
    let tls = &config.peer_tls;
    // Without a CA file, a certificate from any public CA would do.
    if config.listen_peer.iter().all(is_secure) && tls.trusted_ca_file.is_some() && !tls.makes_own {
        return Ok(());
    }
    let message = proof_message(&request.peer_urls);
    match &config.root_password {
        Some(password) if hmac::verify(&key(password), &message, &request.proof).is_ok() => Ok(()),
        Some(_) if request.proof.is_empty() => {
            Err("the cluster requires root's password: set --root-password-file")
        }
        Some(_) => Err(
            "this member's root password differs from the leader's; restart the members if it was changed",
        ),
        None if is_pod => Ok(()),
        None => Err(
            "the leader cannot verify a newcomer: start all members with --peer-trusted-ca-file or \
             --root-password-file, or add this one with `quorate member add --replica`",
        ),
    }
}

/// A member as the leader sees it.
struct Known {
    member: Member,
    /// The data directory that its id is bound to, or `None` if it has never connected.
    incarnation: Option<u64>,
    silence: Duration,
}

/// What the leader knows when a newcomer asks.
struct Facts<'a> {
    members: &'a [Known],
    has_healthy_majority: bool,
    /// How long a member must have been silent to make room for this newcomer.
    patience: Duration,
    /// Whether the newcomer's former ID was removed, and if so, whether only for its silence.
    has_lapsed: Option<bool>,
    removes_replicas: bool,
}

/// The response to a request for admission.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Add,
    /// The newcomer is already a member: it was added by hand, or its last start was interrupted.
    IsMember(NodeId),
    Replace(NodeId),
    /// This silent replica must be removed first.
    MakeRoom(NodeId),
    Wait(String),
}

fn decide(request: &AdmitRequest, facts: &Facts<'_>) -> Decision {
    if facts.has_lapsed == Some(false) {
        return Decision::Wait(format!(
            "an operator has removed this member ({}): to join again, delete its data directory",
            HexId(request.former_id)
        ));
    }
    let has_url =
        |it: &Known| (it.member.peer_urls.iter()).any(|url| request.peer_urls.contains(url));
    // Members that got no name share the default one.
    let has_name = |it: &Known| {
        !["", "default"].contains(&request.name.as_str()) && it.member.name == request.name
    };
    let is_itself = |it: &&Known| {
        has_url(it)
            && it
                .incarnation
                .is_none_or(|known| known == request.incarnation)
    };
    if let Some(itself) = facts.members.iter().find(is_itself) {
        return Decision::IsMember(itself.member.id);
    }
    let mut holders = facts
        .members
        .iter()
        .filter(|it| has_url(it) || has_name(it));
    let Some(holder) = holders.next() else {
        let replicas = facts.members.iter().filter(|it| it.member.is_replica);
        let is_full = request.kind() != Kind::Pod && replicas.count() >= REPLICAS_MAX;
        let silent = silent_replica(facts.members, facts.patience);
        let silent = silent.filter(|_| is_full && facts.removes_replicas);
        return silent.map_or(Decision::Add, Decision::MakeRoom);
    };
    let (id, patience) = (HexId(holder.member.id), facts.patience);
    let what = if has_url(holder) { "address" } else { "name" };
    if let Some(other) = holders.next() {
        Decision::Wait(format!(
            "members {id} and {} each have this member's name or address: remove one of them",
            HexId(other.member.id)
        ))
    } else if facts.has_lapsed.is_some() && !has_url(holder) {
        // An old machine that returns must not push out its own replacement.
        Decision::Wait(format!(
            "member {id} has taken over this name: choose another --name"
        ))
    } else if holder.silence < patience {
        Decision::Wait(format!(
            "member {id} has this {what} but different data; it will be replaced once it has been silent for \
             {patience:?}"
        ))
    } else if !facts.has_healthy_majority {
        Decision::Wait(format!(
            "member {id} has this {what} but different data; it will be replaced once a majority is healthy without it"
        ))
    } else {
        Decision::Replace(holder.member.id)
    }
}

/// The replica that has been silent for longest, if that is at least `limit`. The last replica stays, so that `doctor` keeps
/// reporting the missing spare.
fn silent_replica(members: &[Known], limit: Duration) -> Option<NodeId> {
    let replicas = || members.iter().filter(|it| it.member.is_replica);
    let longest = replicas().max_by_key(|it| it.silence)?;
    (longest.silence >= limit && replicas().count() > 1).then_some(longest.member.id)
}

/// Every member has one, but only the leader's does anything.
pub(crate) struct Admission {
    leader: Reconfigurer,
    config: Config,
    pins: Pins,
    /// How long each member has been silent while this one has led.
    silences: Mutex<BTreeMap<NodeId, Duration>>,
}

impl Check for &Admission {
    async fn check(&mut self, facts: &schedule::Facts) {
        let is_pod = Deployment::of(&self.config).stateful_set().is_some();
        if is_pod || self.config.allow_join != AllowJoin::No {
            self.count_silences(&facts.status, facts.passed).await;
        }
    }
}

impl Admission {
    pub(crate) fn new(leader: Reconfigurer, config: Config, pins: Pins) -> Arc<Self> {
        Arc::new(Self {
            leader,
            config,
            pins,
            silences: Mutex::default(),
        })
    }

    /// Counts the silences, and removes a replica whose time is up.
    async fn count_silences(&self, status: &Status, passed: Duration) {
        let before = std::mem::take(&mut *self.silences.lock());
        if status.leader != Some(status.id) {
            return;
        }
        let ids = status.membership.nodes().map(|(id, _)| *id);
        let silence = |id| {
            (
                id,
                before.get(&id).map_or(Duration::ZERO, |it| *it + passed),
            )
        };
        *self.silences.lock() = ids.filter(|id| self.is_silent(*id)).map(silence).collect();
        if self.removes_replicas()
            && !before.is_empty()
            && let Some(id) = silent_replica(&self.members(), self.config.remove_after)
            && let Err(reason) = self.remove_silent(id).await
        {
            tracing::debug!(reason, "cannot remove a silent replica yet");
        }
    }

    fn removes_replicas(&self) -> bool {
        self.config.allow_join != AllowJoin::No && !self.config.remove_after.is_zero()
    }

    fn is_silent(&self, id: NodeId) -> bool {
        id != self.leader.me && self.leader.consensus.peers().connected_for(id).is_none()
    }

    fn members(&self) -> Vec<Known> {
        let silences = self.silences.lock().clone();
        let known = |member: Member| Known {
            incarnation: self.pins.known(member.id),
            silence: (silences.get(&member.id).copied())
                .filter(|_| self.is_silent(member.id))
                .unwrap_or_default(),
            member,
        };
        Vec::from_iter(self.leader.consensus.members().into_iter().map(known))
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.leader.consensus.election_duration() * CHANGE_ELECTIONS_MAX
    }

    async fn change(&self, change: Reconfiguration, cause: Cause) -> Result<(), String> {
        match self.leader.run(change, false, cause, self.deadline()).await {
            Attempt::Changed(..) => Ok(()),
            Attempt::Refused(refused) => Err(refused.to_string()),
            Attempt::NotTaken | Attempt::HandedOver | Attempt::Unknown => {
                Err("a membership change is in progress".to_owned())
            }
        }
    }

    async fn remove_silent(&self, id: NodeId) -> Result<(), String> {
        let name = self.leader.consensus.name_of(id);
        (self.change(Reconfiguration::Remove { id }, Cause::Silence)).await?;
        reached("silent-replica-removed");
        tracing::warn!(member = %HexId(id), name, "removed a silent replica; it joins again if it returns");
        Ok(())
    }

    fn decide(&self, request: &AdmitRequest, members: &[Known]) -> Decision {
        let roster = self.leader.consensus.store().load().members();
        let facts = Facts {
            members,
            has_healthy_majority: self.leader.has_healthy_majority(),
            // Kubernetes gives a name to one pod at a time, but a machine's settings can be a mistaken copy of another's.
            patience: match request.kind() {
                Kind::Pod | Kind::ReplicaPod => SILENCE_MIN,
                Kind::Machine if self.config.replace_after.is_zero() => PATIENCE,
                Kind::Machine => self.config.replace_after,
            },
            has_lapsed: (roster.is_removed(request.former_id))
                .then(|| roster.has_lapsed(request.former_id)),
            removes_replicas: self.removes_replicas(),
        };
        decide(request, &facts)
    }

    /// Returns the newcomer's member id, or why it has none yet. The reason is empty if this member is not the leader.
    pub(super) async fn admit(&self, mut request: AdmitRequest) -> Result<NodeId, String> {
        if timeout_at(self.deadline(), self.leader.leads_and_is_current()).await != Ok(true) {
            return Err(String::new());
        }
        let authorized = authorize(&self.config, &request);
        request.peer_urls = check_peer_urls(&request.peer_urls).ok_or("invalid peer URLs")?;
        let members = self.members();
        let decision = self.decide(&request, &members);
        // A member that an operator has added needs no proof, as with `--initial-cluster-state existing`.
        if request.kind() != Kind::Machine || !matches!(decision, Decision::IsMember(_)) {
            authorized?;
        }
        // The only member is about to register its new URLs. A pod that joined before that would dial the old ones.
        if let ([only], Some(set)) = (&members[..], Deployment::of(&self.config).stateful_set())
            && has_outdated_urls(
                set,
                &self.config.advertise_peer_urls,
                &only.member.peer_urls,
            )
        {
            return Err("the leader has not registered its new peer URL yet".to_owned());
        }
        let (kind, peer_urls) = (request.kind(), request.peer_urls);
        let name = (!request.name.is_empty()).then(|| NameTag::of(&request.name));
        let id = new_member_id(&peer_urls, name, self.leader.clock.as_ref());
        let (change, cause) = match decision {
            Decision::IsMember(member) => return Ok(member),
            Decision::Wait(reason) => return Err(reason),
            Decision::MakeRoom(silent) => {
                self.remove_silent(silent).await?;
                return Err("the leader has just made room for another replica".to_owned());
            }
            Decision::Replace(old) => {
                // With a name, the newcomer counts as started. So if it dies now, a spare can take its vote.
                let successor = MemberNode {
                    name: request.name,
                    peer_urls,
                    ..MemberNode::default()
                };
                (
                    Reconfiguration::Remove { id: old },
                    Cause::Successor(id, successor),
                )
            }
            Decision::Add if kind == Kind::Pod => {
                let add = Reconfiguration::Add {
                    id,
                    peer_urls,
                    is_learner: false,
                };
                (add, Cause::Request)
            }
            Decision::Add => (
                Reconfiguration::AddReplica { id, peer_urls },
                Cause::Request,
            ),
        };
        let replaces = change.leaver().map(|it| HexId(it).to_string());
        self.change(change, cause).await?;
        reached("newcomer-admitted");
        if self
            .leader
            .consensus
            .store()
            .load()
            .members()
            .has_lapsed(request.former_id)
        {
            reached("removed-replica-rejoined");
        }
        tracing::info!(member = %HexId(id), replaces, "admitted a new member");
        Ok(id)
    }
}

#[cfg(test)]
mod tests;
