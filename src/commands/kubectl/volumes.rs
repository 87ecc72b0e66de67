//! Reconnects restored claims and volumes, where their disks still exist.
//!
//! When a claim is deleted, its volume is released. The reclaim policy `Retain` keeps the disk, but the volume stays released
//! until the old claim's UID is removed from it. Any other policy destroys the disk. Deleting a volume destroys nothing while its
//! claim exists, but that claim is lost until a volume names its UID again.

use super::history::History;
use super::options::Include;
use super::plan::{Plan, Stage};
use super::text::{arguments, note, shell_word};
use super::timeline::Timeline;
use super::{consumers, owners, roots};
use crate::kubernetes::manifest::{CLAIMS, VOLUMES};
use crate::kubernetes::{Location, Object, Selection, resource};
use quorate_ctl::outcome::Failure;
use std::collections::BTreeSet;

const RETAIN: &str = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;
/// A patch that removes the old claim's UID from a volume. It keeps the claim's name, so that no other claim can bind
/// to the volume.
const RELEASE: &str = r#"{"spec":{"claimRef":{"uid":null,"resourceVersion":null}}}"#;
const CLAIM_UID: &str = "/spec/claimRef/uid";

/// The state of a claim at the end of the history.
#[derive(PartialEq)]
enum Claim {
    Gone,
    Terminating,
    /// It names the volume, and has this UID.
    Using(String),
    /// It was created again, and names this other volume, or none.
    Replaced(String),
}

/// Why a claim can't have its disk back.
#[derive(Clone, Copy, PartialEq)]
enum Loss {
    /// Another claim has the volume.
    Taken,
    Destroyed,
    /// The volume had the reclaim policy Delete, and was deleted during a gap in the history.
    Vanished,
}

/// A volume, and the claim that it should have.
struct Pair {
    volume: Location,
    claim: Location,
    state: Claim,
}

struct Disks<'a> {
    timeline: &'a Timeline<'a>,
    volumes: &'a History<'a>,
    claims: &'a History<'a>,
    /// Whether the history ends in a different cluster. If so, the objects that are missing there were never deleted.
    is_rebuilt: bool,
}

pub(super) async fn rebind(
    timeline: &Timeline<'_>,
    plan: &mut Plan,
    is_rebuilt: bool,
) -> Result<(), Failure> {
    let from = timeline.oldest();
    let volumes = timeline
        .history_since(&Selection::folder(VOLUMES), from)
        .await?;
    let claims = timeline
        .history_since(&Selection::folder(CLAIMS), from)
        .await?;
    let disks = Disks {
        timeline,
        volumes: &volumes,
        claims: &claims,
        is_rebuilt,
    };
    let pairs = disks.pairs(plan);
    disks.warn_of_neighbors(plan, &pairs);
    let mut held = Vec::new();
    for pair in &pairs {
        let is_deleted = disks.settle(plan, pair);
        let is_in_the_way = is_deleted || pair.state == Claim::Terminating;
        if is_in_the_way && plan.objects.contains_key(&pair.claim) && !plan.is_swept(&pair.claim) {
            held.push(&pair.claim);
        }
    }
    if timeline.is_live {
        consumers::stop(timeline, plan, &held).await?;
    }
    let existing = plan
        .objects
        .iter()
        .filter(|it| plan.only_missing && it.1.exists);
    let existing = existing.filter(|it| it.0.folder == CLAIMS);
    for claim in existing.map(|it| it.0.clone()).collect::<Vec<_>>() {
        plan.leave_out(&claim, "still there");
    }
    Ok(())
}

/// Warns about the disks that are about to be destroyed, in one namespace or in all.
pub(super) async fn print_endangered(
    timeline: &Timeline<'_>,
    namespace: Option<&String>,
) -> Result<(), Failure> {
    if !timeline.is_live {
        return Ok(());
    }
    let [volumes, claims] = [VOLUMES, CLAIMS].map(Selection::folder);
    let volumes = timeline.history_since(&volumes, timeline.newest()).await?;
    let claims = timeline.history_since(&claims, timeline.newest()).await?;
    for (volume, claim) in endangered(&volumes, &claims) {
        if namespace.is_none_or(|it| *it == claim.namespace) {
            let (claim, now) = (arguments(&claim), patch(volume, RETAIN));
            note(&format!(
                "! {claim} is about to lose its disk. To keep that, run this now: {now}"
            ));
        }
    }
    Ok(())
}

/// The volumes whose claim is deleted and whose policy destroys the disk, each with that claim.
fn endangered<'h>(
    volumes: &'h History<'_>,
    claims: &'h History<'_>,
) -> impl Iterator<Item = (&'h Location, Location)> {
    volumes.locations().filter_map(|location| {
        let volume = volumes.current(location)?.ok()?;
        let claim = claim_of(&volume);
        let is_released = !claims.is_intact(&claim) || volume.text("/status/phase") == "Released";
        let is_destroyed = !is_retained(&volume) && !volume.text(CLAIM_UID).is_empty();
        (is_released && is_destroyed).then_some((location, claim))
    })
}

fn is_retained(volume: &Object) -> bool {
    volume.text("/spec/persistentVolumeReclaimPolicy") == "Retain"
}

/// The claim that a volume names. Its name is empty if there is none.
fn claim_of(volume: &Object) -> Location {
    let namespace = volume.text("/spec/claimRef/namespace");
    Location::new(CLAIMS, namespace, volume.text("/spec/claimRef/name"))
}

fn patch(volume: &Location, patch: &str) -> String {
    format!(
        "kubectl patch pv {} -p {}",
        shell_word(&volume.name),
        shell_word(patch)
    )
}

fn warn_of_policy(plan: &mut Plan, volume: &Location) {
    plan.warn(
        volume,
        "gets the reclaim policy Retain, because Delete could destroy its disk.",
    );
}

impl Disks<'_> {
    fn pairs(&self, plan: &Plan) -> Vec<Pair> {
        let of = |folder| plan.objects.iter().filter(move |it| it.0.folder == folder);
        let named = |it: &Object| Location::new(VOLUMES, "", it.text("/spec/volumeName"));
        let mut pairs: Vec<_> = of(CLAIMS)
            .map(|(at, it)| (named(&it.object), at.clone()))
            .collect();
        let claimed: BTreeSet<_> = pairs.iter().map(|it| it.0.clone()).collect();
        let others = of(VOLUMES).filter(|it| !claimed.contains(it.0));
        pairs.extend(others.map(|(at, it)| (at.clone(), claim_of(&it.object))));
        let pair = |(volume, claim): (Location, Location)| {
            let state = match self.claims.current(&claim) {
                None => Claim::Gone,
                Some(_)
                    if !self.claims.is_intact(&claim)
                        || plan.is_swept(&claim)
                        || plan.deleted.contains(&claim) =>
                {
                    Claim::Terminating
                }
                Some(Ok(now)) if named(&now) != volume && !volume.name.is_empty() => {
                    Claim::Replaced(named(&now).name)
                }
                Some(now) => Claim::Using(now.map(|it| it.uid().to_owned()).unwrap_or_default()),
            };
            Pair {
                volume,
                claim,
                state,
            }
        };
        pairs.into_iter().map(pair).collect()
    }

    /// Warns about disks in the same namespaces that are about to be destroyed, although the user didn't select their claims.
    fn warn_of_neighbors(&self, plan: &mut Plan, pairs: &[Pair]) {
        let namespaces: BTreeSet<_> = plan.objects.keys().map(|it| it.namespace.clone()).collect();
        let endangered = endangered(self.volumes, self.claims).filter(|_| self.timeline.is_live);
        for (volume, claim) in endangered {
            if !namespaces.contains(&claim.namespace) || pairs.iter().any(|it| it.volume == *volume)
            {
                continue;
            }
            let now = patch(volume, RETAIN);
            let danger = match plan.objects.contains_key(&claim) {
                true => "also had another disk, which is about to be destroyed",
                false => "is not selected, but is about to lose its disk",
            };
            plan.warn_first(
                &claim,
                &format!("{danger}. To keep that, run this now: {now}"),
            );
            plan.run(Stage::SaveDisks, now);
        }
    }

    /// Plans how one claim gets its volume back. Returns whether the commands delete the claim that exists now.
    fn settle(&self, plan: &mut Plan, pair: &Pair) -> bool {
        let name = &pair.volume.name;
        let volume = match self.volumes.last_stored(&pair.volume) {
            Some(Ok(volume)) => volume,
            Some(Err(why)) => {
                self.volumes.mark_incomplete(&pair.volume, &why);
                if self.volumes.exists(&pair.volume) {
                    self.save(plan, pair, "may be about to lose its disk, so run this now");
                }
                let text = format!("may not get its disk back: its volume {name} is {why}.");
                plan.warn(&pair.claim, &text);
                return false;
            }
            None if name.is_empty() => return false,
            None => {
                let text = format!(
                    "can't bind until its volume {name} exists, which is not in the history. Pass an older snapshot with --file."
                );
                plan.warn(&pair.claim, &text);
                return false;
            }
        };
        if let Some(loss) = self.loss(pair, &volume) {
            give_up(plan, pair, loss);
            return false;
        }
        let is_bound = pair.state == Claim::Using(volume.text(CLAIM_UID).to_owned());
        self.protect(plan, pair, &volume, is_bound);
        let replacement = match &pair.state {
            Claim::Replaced(other) if plan.objects.contains_key(&pair.claim) => Some(other),
            _ => None,
        };
        if let Some(other) = replacement {
            if plan.only_missing || !self.timeline.is_live {
                let text = format!(
                    "was created again without its volume {name}. To get that back, run this on the live etcd, without --missing."
                );
                plan.warn(&pair.claim, &text);
                plan.leave_out(&pair.claim, "still there");
                return false;
            }
            // A claim without a volume holds no data yet.
            if !other.is_empty() && !plan.includes(Include::Conflicts) {
                let text = format!(
                    "was created again, and may have newer data on its volume {other}. Going back to {name} would stop its pods and delete the new claim, but keep both disks."
                );
                plan.warn(&pair.claim, &text);
                plan.hold_back(&pair.claim, "in use", Include::Conflicts);
                return false;
            }
            remove_replacement(plan, &pair.claim, other);
        }
        self.reconnect(plan, pair, &volume, is_bound);
        replacement.is_some()
    }

    /// `volume` is the volume's last version.
    fn loss(&self, pair: &Pair, volume: &Object) -> Option<Loss> {
        let (holder, uid) = (claim_of(volume), volume.text(CLAIM_UID));
        let exists = self.volumes.exists(&pair.volume);
        if !holder.name.is_empty()
            && holder != pair.claim
            && (exists || !pair.claim.name.is_empty())
        {
            return Some(Loss::Taken);
        }
        if exists || is_retained(volume) || uid.is_empty() || self.is_rebuilt {
            return None;
        }
        let removal = self.volumes.versions(&pair.volume).last()?.revision;
        match self.claims.at(&holder, removal) {
            // The volume was never released, because its finalizers were removed while the claim existed.
            Some(Ok(claim)) if claim.uid() == uid => None,
            Some(Err(_)) => None,
            _ if self.timeline.is_continuous(removal) => Some(Loss::Destroyed),
            _ => Some(Loss::Vanished),
        }
    }

    /// Changes the reclaim policy, if the disk is in danger.
    fn protect(&self, plan: &mut Plan, pair: &Pair, volume: &Object, is_bound: bool) {
        let has_claim = !volume.text(CLAIM_UID).is_empty();
        if is_retained(volume) || !has_claim || !self.volumes.exists(&pair.volume) {
            return;
        }
        let claim = plan.objects.get(&pair.claim);
        let has_owner = claim.is_some_and(|it| it.object.owners().next().is_some());
        let text = match (is_bound, volume.is_terminating()) {
            (false, _) => "is about to lose its disk. It may not be too late, so run this now",
            (true, true) => {
                "still has its disk intact, but its volume is being deleted. Don't delete the claim, and run this now"
            }
            (true, false) if has_owner && !plan.detached.is_empty() => {
                "would lose its disk when the deletion of its owner finishes, so run this now"
            }
            (true, false) => return,
        };
        self.save(plan, pair, text);
    }

    fn save(&self, plan: &mut Plan, pair: &Pair, text: &str) {
        let now = patch(&pair.volume, RETAIN);
        plan.warn_first(&pair.claim, &format!("{text}: {now}"));
        // Also put this in the list of commands, for users who skip the warning.
        let condition = if self.timeline.is_live {
            ""
        } else {
            "    # if the volume still exists"
        };
        plan.run(Stage::SaveDisks, now + condition);
        warn_of_policy(plan, &pair.volume);
    }

    fn reconnect(&self, plan: &mut Plan, pair: &Pair, volume: &Object, is_bound: bool) {
        let (is_live, name) = (self.timeline.is_live, &pair.volume.name);
        let stays = is_live && self.volumes.is_intact(&pair.volume);
        let is_restored = plan.objects.contains_key(&pair.claim);
        let is_using = matches!(pair.state, Claim::Using(_));
        if !stays
            && let Some(revision) = roots::last_intact(self.timeline, self.volumes, &pair.volume)
        {
            plan.add(self.volumes, &pair.volume, revision);
        }
        if plan
            .objects
            .get(&pair.volume)
            .is_some_and(|it| !is_retained(&it.object))
        {
            warn_of_policy(plan, &pair.volume);
        }
        let is_held = is_using || !is_restored && pair.state == Claim::Terminating;
        if is_live && is_held && !stays && self.volumes.exists(&pair.volume) {
            // Remove the volume's finalizers, or its deletion would wait for the claim. A volume can be replaced
            // without disturbing its pods.
            plan.warn(&pair.volume, "is being deleted, but its disk is intact. The commands finish the deletion and create the volume again.");
            let finish = patch(&pair.volume, r#"{"metadata":{"finalizers":null}}"#);
            plan.run(Stage::Delete, finish + "    # if it still exists");
        }
        if claim_of(volume).name.is_empty() && stays || pair.claim.name.is_empty() {
            return;
        }
        if !is_live && is_restored {
            let risk = if is_retained(volume) {
                ""
            } else {
                " If the claim was deleted after the snapshot, that disk is probably destroyed."
            };
            let text = format!(
                "takes its volume {name} back.{risk} Unless the cluster was rebuilt, add --live to check."
            );
            plan.warn(&pair.claim, &text);
        } else if !is_restored && !is_using {
            let text = format!(
                "is reserved for {}, which has to be restored too.",
                resource::short(&pair.claim)
            );
            plan.warn(&pair.volume, &text);
        }
        if !is_live || is_using && !(stays && is_bound) {
            // Also set Retain again to protect the disk. The command looks up the claim's UID by name, and if it finds
            // the wrong claim, the volume is released.
            let start = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain","claimRef":{"resourceVersion":null,"uid":""#;
            let start = patch(&pair.volume, start);
            let bind = start + &owners::uid_of(&pair.claim) + &shell_word(r#""}}}"#);
            plan.run(Stage::Link, bind);
        } else if stays && !is_using && !volume.text(CLAIM_UID).is_empty() {
            plan.run(Stage::Prepare, patch(&pair.volume, RELEASE));
        }
    }
}

/// A claim's volume can't be changed, so the new claim has to go. Its disk may already hold data, and is kept.
fn remove_replacement(plan: &mut Plan, claim: &Location, volume: &str) {
    let mut text = "was created again without its disk. The commands scale down what uses it, and delete the new claim.".to_owned();
    if !volume.is_empty() {
        plan.run(
            Stage::SaveDisks,
            patch(&Location::new(VOLUMES, "", volume), RETAIN),
        );
        text += &format!(" Its volume {volume} is kept, with the reclaim policy Retain.");
    }
    plan.warn(claim, &text);
    plan.run(
        Stage::Delete,
        format!("kubectl delete {} --timeout=10m", arguments(claim)),
    );
}

fn give_up(plan: &mut Plan, pair: &Pair, loss: Loss) {
    let name = &pair.volume.name;
    let reason = match loss {
        Loss::Taken => format!("another claim has its volume {name}"),
        Loss::Destroyed => format!("its volume {name} was destroyed"),
        Loss::Vanished => format!(
            "its volume {name} is gone, and was probably destroyed. If the disk still exists, restore from the snapshot alone"
        ),
    };
    match plan.objects.get_mut(&pair.claim) {
        Some(claim) if claim.exists => {
            plan.warn(
                &pair.claim,
                &format!("stays as it is, possibly with an empty disk: {reason}."),
            );
            plan.leave_out(&pair.claim, "still there");
        }
        Some(claim) => {
            claim.object.remove("/spec", &["volumeName"]);
            plan.warn(&pair.claim, &format!("gets an empty disk: {reason}."));
        }
        None if loss == Loss::Taken => {}
        None => {
            let text = "had the reclaim policy Delete, so its disk is probably destroyed.";
            return plan.warn(&pair.volume, text);
        }
    }
    // Applying the volume would take it from its new claim, or bind the restored claim to a missing disk.
    if plan.objects.contains_key(&pair.volume) {
        let reason = if loss == Loss::Taken {
            "another claim has it"
        } else {
            "its disk is gone"
        };
        plan.leave_out(&pair.volume, reason);
    }
}
