//! Writes a backup of what is left in stopped members' data directories, without changing them.

pub use super::rescue_losses::Lost;
use super::rescue_losses::new_password;
use crate::data_dir::{is_etcds, mixture, read_identity, sync_parent};
use crate::own_history::surveyed_history;
use crate::upgrade_notes::stored_hold;
use anyhow::{Context, bail, ensure};
use quorate_base::env::{Disk, Env};
use quorate_base::layout::Layout;
use quorate_base::memory::Budget;
use quorate_base::shell::{self, Target};
use quorate_base::tls::KeptRevocations;
use quorate_base::types::{NodeId, Revision};
use quorate_etcd_files::{Export, Remarks};
use quorate_raft::{Rescued, RestoreAttempt, Survey};
use quorate_store::history::{Account, Fork, rules};
use quorate_store::mvcc::hash::hash_kv::Waiting;
use quorate_store::mvcc::{FeatureLevel, HeldView};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const NO_USERS: &str = "authentication is off, but a missing write may have turned it on; if the cluster had no users, restore \
    with --without-auth, and otherwise repeat the rescue with --enable-auth";
const CHECK_USERS: &str = "authentication is on; check the users and roles, because a missing write may have taken rights away";

/// What the operator has decided.
#[derive(Clone, Copy, Default)]
pub struct Choices {
    pub allows_holes: bool,
    /// Whether the cluster had authentication on. `Some(false)` doesn't turn it off if the rescued state has it on.
    pub had_auth: Option<bool>,
}

pub struct Rescue {
    /// The backup's revision. `None` if no backup was written, because data was destroyed and `allows_holes` is false.
    pub revision: Option<Revision>,
    /// What is wrong in each damaged directory.
    pub damage: Vec<String>,
    /// What the backup may lack. `None` if it has every acknowledged write.
    pub missing: Option<String>,
    /// The data that is missing from the backup because damage destroyed it. `None` if nothing was destroyed.
    pub lost: Option<Lost>,
    /// Notes for the operator about the users, passwords and permissions in the backup.
    pub about_users: Vec<String>,
}

/// Writes `backup`, in etcd's format, from the data directories. The state is first rebuilt in a temporary directory
/// next to that file. Blocks.
pub fn rescue(
    data_dirs: &[PathBuf],
    backup: &Path,
    choices: Choices,
    env: &Env,
) -> anyhow::Result<Rescue> {
    let (disk, shown, allows_holes) = (&env.disk, backup.display(), choices.allows_holes);
    ensure_new(&**disk, backup)?;
    let (members, accounts) = survey(data_dirs, disk)?;
    let doubt = check_histories(data_dirs, &accounts)?;
    let mixed = data_dirs.iter().find_map(|it| mixed(&**disk, it));
    let damage = Vec::from_iter(members.iter().filter_map(|it| it.1.damage()));
    let work = backup.with_file_name(format!(
        "rescue-{:08x}.part",
        env.randomness.next_u64() >> 32
    ));
    let build = || {
        let failed = || format!("cannot build the state next to {shown}");
        let best = best_state(&members, &**disk, &work, allows_holes).with_context(failed)?;
        let Some((mut rescued, hint)) = best else {
            bail!(
                "no directory has a readable state, or a log that reaches back to the cluster's start ({}); add another \
                 member's directory, or restore a backup or the archive",
                damage.join("; ")
            );
        };
        let removed = data_dirs
            .iter()
            .find_map(|it| removed(&**disk, it, &rescued));
        let lacking = mixed.or(removed).or(missing(&rescued));
        let mut result = Rescue {
            revision: None,
            about_users: Vec::new(),
            damage,
            missing: lacking.or(doubt).map(|it| it + &hint),
            lost: rescued.state.losses.as_ref().map(Lost::of),
        };
        if result.lost.is_some() && !allows_holes {
            return Ok(result);
        }
        rescued.state.has_later_auth |= choices.had_auth == Some(true);
        let mut is_auth_unknown = false;
        if result.missing.is_some() {
            rescued.state.note_missing_writes();
            let has_auth = rescued.state.has_auth();
            is_auth_unknown = !has_auth && choices.had_auth.is_none();
            let notes = [
                has_auth.then_some(CHECK_USERS),
                is_auth_unknown.then_some(NO_USERS),
            ];
            result
                .about_users
                .extend(notes.into_iter().flatten().map(str::to_owned));
        }
        let mut root = None;
        if rescued.state.needs_root() {
            let file = backup.with_added_extension("root-password");
            root = Some(new_password(&file, env)?);
            let file = file.display();
            let note = format!("lost: the user root; its new password is in {file}");
            result.about_users.push(note);
        }
        rescued.state.finish(root).with_context(failed)?;
        let remarks = Remarks {
            is_auth_unknown,
            held_level: held_level(&**disk, data_dirs, &rescued),
            revocations: revocations(&**disk, data_dirs),
        };
        export(&rescued, remarks, disk, &work, backup)
            .with_context(|| format!("cannot write {shown}"))?;
        result.revision = Some(rescued.state.machine.store().revision());
        Ok(result)
    };
    let built = build();
    // It may not have been created.
    disk.remove_dir_all(&work).ok();
    built
}

/// The newest state that can be rescued, and a hint for the operator if there may be a newer one. Without
/// `allows_holes`, an older intact state wins over one that has lost rows.
fn best_state(
    members: &[(NodeId, Survey)],
    disk: &dyn Disk,
    work: &Path,
    allows_holes: bool,
) -> std::io::Result<Option<(Rescued, String)>> {
    let intact = quorate_raft::rescue(members, disk, &work.join("state"))?;
    let salvaged = quorate_raft::salvage(members, intact.as_ref(), disk, work);
    Ok(match (salvaged, intact) {
        (Err(error), Some(intact)) if !allows_holes => {
            let hint = format!("; a damaged state may have more, but reading it failed: {error}");
            Some((intact, hint))
        }
        (Ok(Some(it)), Some(mut intact)) if it.state.losses.is_some() && !allows_holes => {
            intact.state.has_later_auth |= it.state.has_auth();
            let hint = "; --allow-holes saves a newer state that has lost some rows";
            Some((intact, hint.to_owned()))
        }
        (salvaged, intact) => salvaged?.or(intact).map(|it| (it, String::new())),
    })
}

fn ensure_new(disk: &dyn Disk, backup: &Path) -> anyhow::Result<()> {
    ensure!(
        !disk.exists(backup)?,
        "{} already exists; name the new backup first, and then the data directories",
        backup.display()
    );
    Ok(())
}

/// Two lists, each with one item per directory. The first has the member's ID and files. The second has its history,
/// and whether any description of that history has survived.
type Surveyed = (Vec<(NodeId, Survey)>, Vec<(Account, bool)>);

fn survey(data_dirs: &[PathBuf], disk: &Arc<dyn Disk>) -> anyhow::Result<Surveyed> {
    let (mut members, mut accounts, mut origins) = (Vec::new(), Vec::new(), BTreeSet::new());
    for data_dir in data_dirs {
        let (dir, shown) = (data_dir.join(Layout::Member), data_dir.display());
        ensure!(
            !is_etcds(&**disk, data_dir),
            "{shown} belongs to etcd: use `quorate snapshot restore` on it"
        );
        disk.list(&dir).with_context(|| {
            format!("{shown} is not a data directory: cannot read its `member`")
        })?;
        let identity = read_identity(&**disk, &dir).ok().flatten();
        ensure!(
            identity.is_some() || data_dirs.len() == 1,
            "{shown} has no readable identity, so it could be from another cluster; rescue it by itself"
        );
        // Check that the member is stopped. One that is waiting for a repair can keep running, because it accepts no
        // writes.
        if identity.as_ref().is_none_or(|it| it.damage.is_none())
            && disk.exists(&dir.join(Layout::Lock))?
        {
            let is_locked = disk
                .lock(&dir.join(Layout::Lock))
                .is_err_and(|it| it.kind() == ErrorKind::WouldBlock);
            ensure!(
                !is_locked,
                "the member of {shown} is running: stop it, or use `quorate snapshot save`"
            );
        }
        origins.extend(identity.iter().map(|it| it.origin).filter(|it| *it != 0));
        let has_lost_end = identity.as_ref().is_some_and(|it| it.lost.is_some());
        let survey =
            Survey::of(&dir, disk, has_lost_end).with_context(|| format!("cannot read {shown}"))?;
        let attempt =
            RestoreAttempt::stored_in(&**disk, &dir.join(Layout::Peers)).map_or(0, |it| it.id);
        let described = surveyed_history(&**disk, &dir, &survey);
        let is_described = described.is_some();
        let cluster = identity.as_ref().map_or(0, |it| it.cluster);
        accounts.push((
            described.unwrap_or_default().in_cluster(cluster, attempt),
            is_described,
        ));
        members.push((identity.map_or(0, |it| it.node), survey));
    }
    // Compare the identities' origins too, because the first releases recorded a restore nowhere else. Origins of 0
    // were left out above, because a member that joined a restored cluster later has none.
    ensure!(origins.len() <= 1, "{DIFFERENT}");
    Ok((members, accounts))
}

/// Returns a warning if the directory mixes the files of two data directories. It is still rescued, because it may be
/// the last copy.
fn mixed(disk: &dyn Disk, data_dir: &Path) -> Option<String> {
    let dir = data_dir.join(Layout::Member);
    let found = mixture(disk, &dir, &read_identity(disk, &dir).ok()??)?;
    Some(format!(
        "two data directories were mixed in {}, which has {found}; the backup can lack writes of either, or combine them at \
         the wrong revisions",
        data_dir.display()
    ))
}

/// Returns a warning if the member was removed, but the rescued state still lists it.
///
/// The state then lacks at least one committed entry, the removal. That is common, because a member rarely receives the
/// entry that removes it.
fn removed(disk: &dyn Disk, data_dir: &Path, rescued: &Rescued) -> Option<String> {
    let identity = read_identity(disk, &data_dir.join(Layout::Member)).ok()??;
    (identity.removed && rescued.members.contains(&identity.node)).then(|| {
        format!(
            "the member of {} was removed, and the cluster went on without it; add the directories of the members that stayed",
            data_dir.display()
        )
    })
}

const DIFFERENT: &str = "these directories belong to different clusters";

/// Fails if two directories have different histories. Returns a warning if nothing proves that they have the same one.
fn check_histories(
    data_dirs: &[PathBuf],
    accounts: &[(Account, bool)],
) -> anyhow::Result<Option<String>> {
    let all = Vec::from_iter(
        data_dirs
            .iter()
            .map(|it| it.display().to_string())
            .zip(accounts),
    );
    let is_any_described = accounts
        .iter()
        .any(|it| it.0.committed.lineage.root.is_some());
    let command = |side: &Account| {
        let agreeing = all
            .iter()
            .filter(|(_, (it, _))| rules::conflict(side, it).is_none());
        let words = ["snapshot", "rescue", "FILE"].into_iter();
        let words = words.chain(agreeing.map(|it| it.0.as_str()));
        format!("`{}`", shell::command(&Target::NONE, words))
    };
    let mut doubt = None;
    for (at, (dir, (one, is_known))) in all.iter().enumerate() {
        for (other_dir, (other, is_other_known)) in &all[at + 1..] {
            if let Some([own, theirs]) = rules::conflict(one, other) {
                let fork = Fork::between(own, theirs);
                bail!(
                    "{DIFFERENT} or histories: {}; save {} with {}, or {} with {}",
                    fork.explain(dir, other_dir),
                    fork.own,
                    command(one),
                    fork.theirs,
                    command(other)
                );
            }
            let is_proven = match *is_known && *is_other_known {
                true => rules::are_proven_one(&one.committed, &other.committed),
                false => !is_any_described,
            };
            if !is_proven {
                doubt.get_or_insert_with(|| {
                    format!("nothing proves that {dir} and {other_dir} have the same history; leave out the one that may be from before a restore")
                });
            }
        }
    }
    Ok(doubt)
}

/// A hold counts if any of the members knew of it.
fn held_level(disk: &dyn Disk, data_dirs: &[PathBuf], rescued: &Rescued) -> Option<FeatureLevel> {
    let level = rescued.state.machine.store().level();
    let hold = |dir: &PathBuf| stored_hold(disk, &dir.join(Layout::Member), level);
    data_dirs.iter().filter_map(hold).max()
}

fn revocations(disk: &dyn Disk, data_dirs: &[PathBuf]) -> KeptRevocations {
    let mut kept = KeptRevocations::default();
    for dir in data_dirs {
        kept.add_files(disk, &dir.join(Layout::Member));
    }
    kept
}

fn export(
    rescued: &Rescued,
    remarks: Remarks,
    disk: &Arc<dyn Disk>,
    work: &Path,
    backup: &Path,
) -> anyhow::Result<()> {
    let (view, waiting) = (
        HeldView::of(rescued.state.machine.store())?,
        Waiting::default(),
    );
    let export = Export::begin_marked(
        view,
        disk.clone(),
        &work.join("sorted"),
        Budget { limit: None },
        &waiting.abandoned(),
        remarks,
    )?;
    let mut export = export.context("the export was canceled")?;
    let (file, mut at) = (disk.create(&work.join("backup"))?, 0);
    while let Some(piece) = export.next_piece()? {
        file.write_all_at(&piece.bytes, at)?;
        at += piece.bytes.len() as u64;
    }
    file.sync()?;
    // A rescue can take long, and the name may have been taken meanwhile.
    ensure_new(&**disk, backup)?;
    disk.rename(&work.join("backup"), backup)?;
    Ok(sync_parent(&**disk, backup)?)
}

fn missing(rescued: &Rescued) -> Option<String> {
    let Some(reached) = rescued.state.machine.applied() else {
        return Some("the state's position in the log is lost, so the writes that only the log has are missing".to_owned());
    };
    Some(match rescued.newest {
        _ if rescued.is_complete() => return None,
        _ if rescued.is_suspect => {
            "a CORRUPT alarm names the only intact state, so its data may be wrong".to_owned()
        }
        Some(newest) if newest > reached => format!(
            "the log is intact up to entry {}, but went on to at least entry {}; the writes in between are missing",
            reached.index, newest.index
        ),
        _ => format!(
            "later writes may be missing: the end of the log is certain for {} of {} voting members, and {} are needed to rule that out",
            rescued.covered,
            rescued.voters,
            rescued.voters / 2 + 1
        ),
    })
}
