//! Admits a pod that has no data and that its StatefulSet wants in the cluster.
//!
//! The pod has already checked with Kubernetes that it belongs in the cluster. The leader looks up which member has the
//! pod's peer URLs: none, the pod itself, or a member with a different data directory. In the last case, that member
//! has lost its volume. An ID must never vote from two directories, so the old member is removed and the pod gets a new
//! ID. This happens only once the old member has stopped responding and a majority is healthy without it.
//!
//! **Authorization.** If the peer port requires certificates, a peer certificate is enough. Otherwise the pod sends an
//! HMAC to prove that it knows root's password, which all pods are started with. With neither, any process that reaches
//! the peer port can act as a member anyway.

use super::member_id::new_member_id;
use super::reconfigurer::{Attempt, Reconfigurer};
use super::rules::Reconfiguration;
use crate::Deployment;
use aws_lc_rs::hmac;
use parking_lot::Mutex;
use quorate_base::config::{Config, Secret, StatefulSet, check_peer_urls};
use quorate_base::env::Clock;
use quorate_base::env::network::without_security;
use quorate_base::types::{HexId, NodeId};
use quorate_proto::peer;
use quorate_raft::Pins;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a member must have been silent before it is replaced. A brief disconnection must not count.
const SILENCE_MIN: Duration = Duration::from_secs(5);
/// A pod asks for admission every second or two. After a longer gap between requests, the old member's silence timer
/// restarts, because that member could have been connected during the gap.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Election timeouts after which a membership change is abandoned. The pod then asks again.
const CHANGE_ELECTIONS_MAX: u32 = 4;

pub(crate) struct PodAdmission {
    key: Option<hmac::Key>,
    clock: Arc<dyn Clock>,
    set: StatefulSet,
    advertised: Vec<String>,
    /// For each member that a pod wants to replace: when its silence began, and when that was last checked.
    silent: Mutex<HashMap<NodeId, (Instant, Instant)>>,
}

/// The HMAC that proves that the pod with these peer URLs knows the password.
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

impl PodAdmission {
    /// Returns `None` unless the cluster follows a StatefulSet.
    pub(crate) fn of(config: &Config, clock: Arc<dyn Clock>) -> Option<Self> {
        let set = Deployment::of(config).stateful_set()?.clone();
        let is_secure = |address: &String| without_security(address).is_some();
        let tls = &config.peer_tls;
        let wants_certificates = config.listen_peer.iter().all(is_secure)
            && (tls.client_cert_auth || tls.trusted_ca_file.is_some());
        let password = config
            .root_password
            .as_ref()
            .filter(|_| !wants_certificates);
        Some(Self {
            key: password.map(key),
            clock,
            set,
            advertised: config.advertise_peer_urls.clone(),
            silent: Mutex::default(),
        })
    }

    fn authorizes(&self, request: &peer::AdmitRequest) -> bool {
        let message = proof_message(&request.peer_urls);
        let key = self.key.as_ref();
        key.is_none_or(|key| hmac::verify(key, &message, &request.proof).is_ok())
    }

    /// How long a member has been silent, as observed by successive calls of this method.
    fn silence_of(&self, member: NodeId, is_connected: bool) -> Duration {
        let mut silent = self.silent.lock();
        if is_connected {
            silent.remove(&member);
            return Duration::ZERO;
        }
        let now = Instant::now();
        let known = silent
            .get(&member)
            .filter(|(_, asked)| now - *asked <= PAUSE_MAX);
        let since = known.map_or(now, |(since, _)| *since);
        silent.insert(member, (since, now));
        now - since
    }
}

/// The existing member that has the pod's peer URLs.
struct Holder {
    id: NodeId,
    /// The data directory that its id is bound to, or `None` if it has never connected.
    incarnation: Option<u64>,
    silence: Duration,
}

/// The response to a pod's request for admission.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Add,
    /// The pod is already a member: it was added by hand, or an earlier response was lost.
    IsMember(NodeId),
    /// The existing member must be removed first.
    Replace(NodeId),
    Wait(String),
}

/// `incarnation` identifies the pod's data directory, and is 0 if it has none.
fn decide(incarnation: u64, holder: Option<&Holder>, has_healthy_majority: bool) -> Decision {
    let Some(holder) = holder else {
        return Decision::Add;
    };
    let id = HexId(holder.id);
    match holder.incarnation {
        None => Decision::IsMember(holder.id),
        Some(known) if known == incarnation => Decision::IsMember(holder.id),
        Some(_) if holder.silence < SILENCE_MIN => Decision::Wait(format!(
            "member {id} has this address but different data; it will be replaced once it has \
             been silent for {SILENCE_MIN:?}"
        )),
        Some(_) if !has_healthy_majority => Decision::Wait(format!(
            "member {id} at this address has lost its data; it will be replaced once a majority \
             is healthy without it"
        )),
        Some(_) => Decision::Replace(holder.id),
    }
}

/// Returns the pod's member id, or why it has none yet. The reason is empty if this member is not the leader.
pub(super) async fn admit(
    leader: &Reconfigurer,
    pods: Option<&PodAdmission>,
    request: peer::AdmitRequest,
    pins: Pins,
) -> Result<NodeId, String> {
    let deadline = Instant::now() + leader.consensus.election_duration() * CHANGE_ELECTIONS_MAX;
    if timeout_at(deadline, leader.leads_and_is_current()).await != Ok(true) {
        return Err(String::new());
    }
    let pods =
        pods.ok_or("the cluster does not follow a StatefulSet: add the pod with `member add`")?;
    if !pods.authorizes(&request) {
        return Err(
            "this pod's root password differs from the leader's; restart the members if it was \
             changed"
                .to_owned(),
        );
    }
    let peer_urls = check_peer_urls(&request.peer_urls).ok_or("invalid peer URLs")?;
    let members = leader.consensus.members();
    // The only member is about to register its new URLs. A pod that joined before that would dial the old ones.
    if let [only] = members.as_slice()
        && has_outdated_urls(&pods.set, &pods.advertised, &only.peer_urls)
    {
        return Err("the leader has not registered its new peer URL yet".to_owned());
    }
    let holder = members
        .iter()
        .find(|member| member.peer_urls.iter().any(|url| peer_urls.contains(url)));
    let peers = leader.consensus.peers();
    let holder = holder.map(|member| Holder {
        id: member.id,
        incarnation: pins.known(member.id),
        silence: pods.silence_of(
            member.id,
            member.id == leader.me || peers.connected_for(member.id).is_some(),
        ),
    });
    let change = async |change| outcome(&leader.execute(change, false, deadline).await);
    let is_healthy = leader.has_healthy_majority();
    match decide(request.incarnation, holder.as_ref(), is_healthy) {
        Decision::IsMember(member) => Ok(member),
        Decision::Wait(reason) => Err(reason),
        Decision::Add => {
            let id = new_member_id(&peer_urls, pods.clock.as_ref());
            let add = Reconfiguration::Add {
                id,
                peer_urls,
                is_learner: false,
            };
            change(add).await.map(|()| id)
        }
        Decision::Replace(id) => {
            let member = HexId(id);
            tracing::warn!(
                %member,
                "member has lost its volume; removing it so that its pod can join with a new ID"
            );
            change(Reconfiguration::Remove { id }).await?;
            pods.silent.lock().remove(&id);
            Err(format!(
                "member {member}, which had this address, has just been removed"
            ))
        }
    }
}

fn outcome(attempt: &Attempt) -> Result<(), String> {
    match attempt {
        Attempt::Changed(..) => Ok(()),
        Attempt::Refused(refused) => Err(refused.to_string()),
        Attempt::NotTaken | Attempt::HandedOver | Attempt::Unknown => {
            Err("a membership change is in progress".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::config::TlsSettings;
    use quorate_base::env::clock::SystemClock;

    #[test]
    fn member_that_lost_its_volume_is_replaced_only_if_silent_and_not_needed() {
        let long = SILENCE_MIN;
        let short = SILENCE_MIN / 2;
        let decide = |incarnation, known, silence, is_healthy| {
            let holder = Holder {
                id: 7,
                incarnation: known,
                silence,
            };
            decide(incarnation, Some(&holder), is_healthy)
        };
        assert_eq!(super::decide(0, None, false), Decision::Add);
        // The member was added, but has never connected.
        assert_eq!(decide(0, None, short, false), Decision::IsMember(7));
        // The pod connected before, but its startup was interrupted.
        assert_eq!(decide(5, Some(5), short, false), Decision::IsMember(7));
        for incarnation in [0, 5] {
            assert_eq!(
                decide(incarnation, Some(6), long, true),
                Decision::Replace(7)
            );
            let answers = decide(incarnation, Some(6), short, true);
            assert!(matches!(answers, Decision::Wait(why) if why.contains("silent")));
            let needed = decide(incarnation, Some(6), long, false);
            assert!(matches!(needed, Decision::Wait(why) if why.contains("majority")));
        }
    }

    fn config(password: Option<&str>, peer_tls: TlsSettings, listen_peer: &str) -> Config {
        Config {
            stateful_set: Some(StatefulSet {
                name: "e".to_owned(),
                ordinal: 0,
                api_server: String::new(),
                service_account: "/".into(),
            }),
            root_password: password.map(|password| Secret(password.to_owned())),
            listen_peer: vec![listen_peer.to_owned()],
            peer_tls,
            ..Config::default()
        }
    }

    #[test]
    fn pod_admission_needs_a_peer_certificate_or_the_configured_root_password() {
        let peer_urls = vec!["http://e-1.e:2380".to_owned()];
        let request = |proof| peer::AdmitRequest {
            peer_urls: peer_urls.clone(),
            incarnation: 0,
            proof,
        };
        let with = |password: &str| request(proof(&Secret(password.to_owned()), &peer_urls).into());
        let is_authorized = |config: &Config, request| {
            let pods = PodAdmission::of(config, Arc::new(SystemClock)).unwrap();
            pods.authorizes(&request)
        };
        let certified = || TlsSettings {
            client_cert_auth: true,
            ..TlsSettings::default()
        };
        let guarded = config(Some("s3cret"), TlsSettings::default(), "0.0.0.0:2380");
        assert!(is_authorized(&guarded, with("s3cret")));
        assert!(!is_authorized(&guarded, with("guess")));
        assert!(!is_authorized(&guarded, request(Vec::new().into())));
        let elsewhere = peer::AdmitRequest {
            peer_urls: vec!["http://e-2.e:2380".to_owned()],
            ..with("s3cret")
        };
        assert!(!is_authorized(&guarded, elsewhere));
        // A port that also accepts plain connections cannot require certificates.
        let half = config(Some("s3cret"), certified(), "0.0.0.0:2380");
        assert!(!is_authorized(&half, request(Vec::new().into())));
        let whole = config(Some("s3cret"), certified(), "tls://0.0.0.0:2380");
        assert!(is_authorized(&whole, request(Vec::new().into())));
        let open = config(None, TlsSettings::default(), "0.0.0.0:2380");
        assert!(is_authorized(&open, request(Vec::new().into())));
        assert!(PodAdmission::of(&Config::default(), Arc::new(SystemClock)).is_none());
    }
}
