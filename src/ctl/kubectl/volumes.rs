//! Reconnects restored claims to their disks, where those still exist.
//!
//! When a claim is deleted, its volume is released. The reclaim policy `Retain` keeps the disk, but the volume stays released
//! until the old claim's UID is removed from it. Any other policy destroys the disk.

use super::history::History;
use super::plan::Plan;
use super::text::shell_word;
use super::timeline::Timeline;
use crate::ctl::outcome::Failure;
use crate::kubernetes::{Location, Object, Selection};
use crate::types::Revision;

const VOLUMES: &str = "persistentvolumes";
const CLAIMS: &str = "persistentvolumeclaims";
const RETAIN: &str = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;
/// The claim's name stays, so that no other claim can take the volume.
const RELEASE: &str = r#"{"spec":{"claimRef":{"uid":null,"resourceVersion":null}}}"#;

/// What became of a claim's disk.
enum Fate {
    /// The claim was never deleted.
    Bound,
    /// The volume exists and keeps its disk.
    Released,
    /// The volume exists, but Kubernetes will destroy its disk.
    Doomed,
    /// The same, and the volume itself is being deleted.
    Vanishing,
    /// The disk was kept, but its volume is gone, or might be.
    Orphaned,
    Destroyed,
    /// The history ends before the claim's deletion.
    Unknown,
    /// Another claim has the volume.
    Taken,
}

pub(super) async fn rebind(timeline: &Timeline<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let of = |folder| plan.objects.iter().filter(move |it| it.0.folder == folder);
    let unretained = of(VOLUMES).filter(|(_, found)| !is_retained(&found.object));
    let unretained: Vec<_> = unretained.map(|(at, it)| (at.clone(), it.exists)).collect();
    let claims = of(CLAIMS).filter(|it| !it.1.object.text("/spec/volumeName").is_empty());
    let claims: Vec<_> = claims
        .map(|(at, it)| (at.clone(), it.object.clone(), it.revision, it.exists))
        .collect();
    for (volume, exists) in &unretained {
        let text = match exists {
            true => "gets the reclaim policy Retain, because Delete could destroy its disk.",
            false => "had the reclaim policy Delete, so its disk is probably destroyed.",
        };
        plan.warn(volume, text);
    }
    let Some(earliest) = claims.iter().map(|it| it.2).min() else {
        return Ok(());
    };
    let volumes = timeline
        .history_since(&Selection::folder(VOLUMES), earliest)
        .await?;
    for (location, claim, revision, exists) in claims {
        let volume = Location::new(VOLUMES, "", claim.text("/spec/volumeName"));
        let fate = fate(&volumes, &volume, &claim, exists, timeline.is_live);
        settle(plan, &fate, &location, (&volumes, &volume, revision));
    }
    Ok(())
}

fn is_retained(volume: &Object) -> bool {
    volume.text("/spec/persistentVolumeReclaimPolicy") == "Retain"
}

fn fate(
    volumes: &History<'_>,
    location: &Location,
    claim: &Object,
    exists: bool,
    is_live: bool,
) -> Fate {
    let Some(volume) = volumes.last_known(location) else {
        return Fate::Destroyed;
    };
    let names = ["namespace", "name"].map(|field| {
        let reference = volume.text(&format!("/spec/claimRef/{field}"));
        reference.is_empty() || reference == claim.text(&format!("/metadata/{field}"))
    });
    let is_bound = exists && volume.text("/status/phase") != "Released";
    match (volumes.is_intact(location), is_retained(&volume)) {
        (true, _) if names.contains(&false) => Fate::Taken,
        // A volume that is in use survives a request to delete it.
        _ if is_live && is_bound && volumes.latest(location).is_some() => Fate::Bound,
        (true, true) if is_live => Fate::Released,
        (true, false) if is_live => Fate::Doomed,
        (true, false) => Fate::Unknown,
        (_, true) => Fate::Orphaned,
        (false, false) if is_live && volumes.latest(location).is_some() => Fate::Vanishing,
        (false, false) => Fate::Destroyed,
    }
}

fn settle(
    plan: &mut Plan,
    fate: &Fate,
    claim: &Location,
    (volumes, volume, revision): (&History<'_>, &Location, Revision),
) {
    let name = shell_word(&volume.name);
    let patch = |patch| format!("kubectl patch pv {name} -p '{patch}'");
    if matches!(fate, Fate::Doomed | Fate::Vanishing) {
        let now = patch(RETAIN);
        let text =
            format!("is about to lose its disk. It may not be too late, so run this now: {now}");
        plan.warn(claim, &text);
        // Also for readers who skip the warning. It must come before any wait.
        plan.commands.insert(0, now);
    }
    let loss = match fate {
        Fate::Bound => None,
        Fate::Released | Fate::Doomed => {
            plan.commands.push(patch(RELEASE));
            None
        }
        Fate::Orphaned | Fate::Vanishing => {
            plan.add(volumes, volume, revision);
            if volumes.is_intact(volume) {
                let text = format!(
                    "takes its volume {name} back. Add --live to check that no other claim has it now."
                );
                plan.warn(claim, &text);
                plan.commands
                    .push(patch(RELEASE) + "    # if the volume still exists");
            } else if volumes.latest(volume).is_some() {
                plan.commands
                    .push(format!("kubectl wait --for=delete pv/{name} --timeout=10m"));
            }
            None
        }
        Fate::Destroyed => Some(format!(
            "gets an empty disk: its volume {name} was destroyed."
        )),
        Fate::Taken => Some(format!(
            "gets an empty disk: another claim has its volume {name}."
        )),
        Fate::Unknown => Some(format!(
            "gets an empty disk: deleting the claim destroys its volume {name}. Add --live to check whether that happened."
        )),
    };
    if let Some(loss) = loss {
        plan.warn(claim, &loss);
        if let Some(found) = plan.objects.get_mut(claim) {
            found.object.remove("/spec", &["volumeName"]);
        }
    }
}
