//! What each command does with a cluster's folder.

use crate::authority::random_text;
use crate::cluster::{ARCHIVE_KEY, Cluster, LEDGER, REVOKED};
use crate::folder::{self, Folder, exists, read};
use crate::member::{Member, check_name};
use crate::options::{Options, Step};
use crate::settings::{self, Archive};
use crate::steps::{self, Added};
use anyhow::{Context, Result, bail, ensure};
use chrono::{DateTime, Utc};
use quorate_base::env::private::Handover;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Does what `options` ask for, and returns the remaining steps to print.
pub fn run(options: &Options) -> Result<String> {
    run_at(options, Utc::now())
}

pub(crate) fn run_at(options: &Options, now: DateTime<Utc>) -> Result<String> {
    let dir = printable(&options.dir)?;
    let change = |action: &dyn Fn(&mut Cluster) -> Result<String>| {
        let mut cluster = Cluster::open(&dir, now, options.days)?;
        let steps = action(&mut cluster)?;
        finish(&cluster, steps)
    };
    if let Some(member) = &options.add_member {
        change(&|it| add_member(it, &member.parse()?, options.replica))
    } else if let Some(member) = &options.replace_member {
        change(&|it| replace_member(it, member))
    } else if let Some(name) = &options.add_client {
        change(&|it| add_client(it, name, !options.no_user))
    } else if let Some(name) = &options.renew {
        change(&|it| renew(it, name.as_deref(), options.new_keys))
    } else if let Some(name) = &options.revoke {
        change(&|it| revoke(it, name))
    } else if options.revoke_replaced {
        change(&revoke_replaced)
    } else if let Some(step) = options.replace_ca {
        change(&|it| replace_authorities(it, step))
    } else if options.repair {
        repair(&dir, now)
    } else {
        ensure!(!options.new_keys, "--new-keys needs --renew");
        ensure!(!options.replica, "--replica needs --add-member");
        create(dir, options, now)
    }
}

/// If `steps` install revocation lists, `install.sh` adds the settings for them on the machines. This adds them in the
/// folder too, so that later commands don't announce the restart again.
fn finish(cluster: &Cluster, steps: String) -> Result<String> {
    if cluster.must_install_lists() {
        cluster.edit_settings(settings::with_lists)?;
    }
    Ok(steps)
}

fn repair(dir: &str, now: DateTime<Utc>) -> Result<String> {
    let (mut cluster, defect) = Cluster::open_damaged(dir, now, None)?;
    let path = cluster.path("ca").join(LEDGER);
    if defect.is_some() && exists(&path) {
        let old = path.with_extension("old");
        let _handover = Handover::of(&old);
        std::fs::copy(&path, &old).with_context(|| format!("cannot write {}", old.display()))?;
    }
    cluster.is_revoking = cluster.ledger.0.iter().any(|it| it.revoked_at.is_some());
    cluster.publish()?;
    finish(&cluster, steps::repaired(&cluster, defect.is_some())?)
}

/// The folder's path in a form that can be printed, and that no command takes for a flag.
fn printable(dir: &str) -> Result<String> {
    ensure!(
        !dir.is_empty() && !dir.contains(char::is_control),
        "invalid --dir {dir:?}: it cannot be empty or contain control characters"
    );
    let prefix = if dir.starts_with('-') { "./" } else { "" };
    let path = PathBuf::from_iter(Path::new(dir).components());
    Ok(format!("{prefix}{}", path.display()))
}

fn create(dir: String, options: &Options, now: DateTime<Utc>) -> Result<String> {
    ensure!(
        !options.members.is_empty(),
        "name the members, as in: quorate init n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3"
    );
    let mut members = Vec::<Member>::new();
    for text in &options.members {
        let mut member: Member = text.parse()?;
        for other in &mut members {
            other.give_way_to(&member);
            member.give_way_to(other);
            member.check_against(other)?;
        }
        members.push(member);
    }
    let archive = options.archive.as_deref().map(Archive::parse).transpose()?;
    ensure!(
        !exists(Path::new(&dir)),
        "{dir} already exists. For a new cluster, choose another folder with --dir. \
         For an existing one, use --add-member, --add-client or --renew"
    );
    let mut cluster = Cluster::new(dir, members.clone(), now, options.days)?;
    let shared = settings::shared(&random_text::<16>()?, archive.as_ref());
    let key = archive.is_some().then(settings::archive_key);
    let mut machines = Folder::default();
    for member in &members {
        let settings = settings::for_member(member, &members, "new", &shared);
        let folder = cluster.member_folder(member, settings, key.as_deref())?;
        machines = machines.folder(&member.name, folder);
    }
    let root = cluster.client_folder("root", true)?;
    let root = root.secret("password", random_text::<16>()? + "\n");
    Folder::default()
        .file(".gitignore", "*\n")
        .folder(
            "ca",
            cluster
                .authorities
                .folder()
                .file(LEDGER, cluster.ledger.text()?),
        )
        .folder("members", machines)
        .folder("clients", Folder::default().folder("root", root))
        .create(Path::new(&cluster.dir))?;
    Ok(steps::created(
        &cluster.dir,
        &members,
        archive.as_ref(),
        cluster.expiry(),
    ))
}

/// Writes a member's or a client's folder. If the name was used before, this revokes the earlier keys.
fn add(
    cluster: &mut Cluster,
    owner: &str,
    make: impl FnOnce(&mut Cluster) -> Result<Folder>,
) -> Result<Added> {
    let path = cluster.path(owner);
    if exists(&path) {
        let mut all = cluster.ledger.0.iter();
        cluster.is_revoking = all.any(|it| it.owner == owner && it.revoked_at.is_some());
        return Ok(Added::Before);
    }
    let mut others = cluster.ledger.in_use(&cluster.all_held()?);
    others.retain(|it| it.owner != owner);
    let keys = cluster.ledger.keys_of(owner);
    let revoked = cluster.revoke(&keys, &others)?;
    let folder = make(cluster)?;
    cluster.publish()?;
    let _handover = Handover::of(&path);
    folder.create(&path)?;
    Ok(match revoked.is_empty() {
        true => Added::New,
        false => Added::Again,
    })
}

/// A folder that was there before is an error, but the command that wrote it may have died before it printed its steps.
fn outcome(added: Added, steps: String) -> Result<String> {
    ensure!(added != Added::Before, "{}", steps.trim_end());
    Ok(steps)
}

fn add_member(cluster: &mut Cluster, member: &Member, is_replica: bool) -> Result<String> {
    let (owner, mut others) = (format!("members/{}", member.name), cluster.members.clone());
    others.retain(|it| it != member);
    ensure!(
        !others.is_empty() && others.iter().all(|it| it.name != member.name),
        "{}",
        steps::taken(cluster, &owner)
    );
    let source = others.first().context("no members")?;
    let (shared, left_out) = settings::inherited(source, &cluster.settings_of(source)?);
    let all = [&others[..], std::slice::from_ref(member)].concat();
    let added = add(cluster, &owner, |cluster| {
        others.iter().try_for_each(|it| member.check_against(it))?;
        let settings = match is_replica {
            true => settings::for_replica(member, &all, &shared),
            false => settings::for_member(member, &all, "existing", &shared),
        };
        let key = cluster.path("members").join(&source.name).join(ARCHIVE_KEY);
        let key = exists(&key).then(|| read(&key)).transpose()?;
        cluster.member_folder(member, settings, key.as_deref())
    })?;
    if added != Added::Before {
        cluster.members = all;
    }
    cluster.update_members(&member.name)?;
    let steps = match is_replica {
        true => steps::join(cluster, member, allow_joining(cluster, member)?),
        false => steps::add_voter(cluster, member, &others),
    };
    let steps = steps::added_member(cluster, member, source, &left_out, added, &steps);
    outcome(added, steps)
}

/// Keeps the member's keys and settings. The new machine has the member's name, so the leader gives it the member's role.
fn replace_member(cluster: &mut Cluster, text: &str) -> Result<String> {
    let name = text.split_once('=').map_or(text, |it| it.0);
    let at = cluster.members.iter().position(|it| it.name == name);
    let at = at.with_context(|| {
        let dir = &cluster.dir;
        format!("{dir}/members has no member named {name:?}: to add one, use --add-member")
    })?;
    let old = cluster.members.remove(at);
    let new = match text == name {
        true => old.clone(),
        false => text.parse()?,
    };
    ensure!(
        !cluster.members.is_empty(),
        "{name} is the only member, so a new machine has no cluster to join: restore a backup instead"
    );
    (cluster.members.iter()).try_for_each(|it| new.check_against(it))?;
    cluster.members.insert(at, new.clone());
    let settings = settings::replacing(&cluster.settings_of(&old)?, &old, &new, &cluster.members);
    let (owner, mut slots) = (format!("members/{name}"), cluster.slots()?);
    slots.retain(|it| it.owner == owner);
    cluster.renew(&slots, false)?;
    // The address comes last, so that repeating an interrupted command still sees the change.
    let folder = cluster.path(&owner);
    folder::replace(&[
        (folder.join("settings"), settings),
        (folder.join("address"), format!("{new}\n")),
    ])?;
    cluster.update_members(name)?;
    let steps = steps::join(cluster, &new, allow_joining(cluster, &new)?);
    Ok(steps::replaced_member(cluster, name, &steps))
}

/// Adds `--allow-join` to the settings that lack it. Returns whether a member other than `newcomer` was among them.
fn allow_joining(cluster: &Cluster, newcomer: &Member) -> Result<bool> {
    let is_closed = |it: String| settings::with_allow_join(&it) != it;
    let mut others = cluster.members.iter().filter(|it| *it != newcomer);
    let was_closed = others.any(|it| cluster.settings_of(it).is_ok_and(is_closed));
    cluster.edit_settings(settings::with_allow_join)?;
    Ok(was_closed)
}

fn add_client(cluster: &mut Cluster, name: &str, is_user: bool) -> Result<String> {
    check_name(name)?;
    let added = add(cluster, &format!("clients/{name}"), |it| {
        it.client_folder(name, is_user)
    })?;
    outcome(added, steps::added_client(cluster, name, is_user, added))
}

/// The one of `owners` that is meant by `app` or `clients/app`.
fn named<'a>(name: &str, owners: impl Iterator<Item = &'a String>) -> Result<String> {
    let owners = BTreeSet::from_iter(owners.map(String::as_str));
    let name = name.trim_end_matches('/');
    let is_meant = |it: &&str| *it == name || it.split_once('/').is_some_and(|it| it.1 == name);
    match Vec::from_iter(owners.iter().copied().filter(is_meant))[..] {
        [owner] => Ok(owner.to_owned()),
        [] => bail!(
            "no member or client is named {name:?}: choose one of {}",
            Vec::from_iter(owners).join(", ")
        ),
        _ => bail!(
            "both a member and a client are named {name}: write members/{name} or clients/{name}"
        ),
    }
}

fn renew(cluster: &mut Cluster, name: Option<&str>, has_new_keys: bool) -> Result<String> {
    let mut slots = cluster.slots()?;
    if let Some(name) = name {
        let owner = named(name, slots.iter().map(|it| &it.owner))?;
        slots.retain(|it| it.owner == owner);
    }
    cluster.renew(&slots, has_new_keys)?;
    let owners = BTreeSet::from_iter(slots.into_iter().map(|it| it.owner));
    Ok(steps::renewed(cluster, &owners, has_new_keys))
}

fn revoke(cluster: &mut Cluster, name: &str) -> Result<String> {
    let owner = named(name, cluster.ledger.certificates().map(|it| &it.owner))?;
    let held = cluster.all_held()?;
    cluster
        .members
        .retain(|it| format!("members/{}", it.name) != owner);
    ensure!(
        owner != "clients/root" && !cluster.members.is_empty(),
        "the cluster cannot do without {owner}: use `--renew {owner} --new-keys`, whose steps revoke the present keys"
    );
    let mut keys = cluster.ledger.keys_of(&owner);
    keys.extend(
        held.iter()
            .filter(|it| it.owner == owner)
            .map(|it| it.key.clone()),
    );
    // An owner without a folder can't be given a new key, so it goes too if it shares one.
    let mut others = cluster.ledger.in_use(&held);
    others.retain(|it| it.owner != owner && exists(&cluster.path(&it.owner)));
    let mut sharing = cluster.revoke(&keys, &others)?;
    sharing.remove(&owner);
    cluster.is_revoking = true;
    cluster.publish()?;
    // Move the folder aside instead of deleting it. It can hold edited settings, and even data if `serve.sh` was used.
    let (path, aside) = (cluster.path(&owner), cluster.path(REVOKED));
    let has_folder = exists(&path);
    if has_folder {
        if !exists(&aside) {
            let _handover = Handover::of(&aside);
            Folder::default().create(&aside)?;
        }
        let name = format!("{}-{}", owner.replace('/', "-"), random_text::<4>()?);
        folder::rename(&path, &aside.join(name))?;
    }
    if let Some(name) = owner.strip_prefix("members/") {
        cluster.update_members(name)?;
    }
    Ok(steps::revoked(cluster, &owner, has_folder, &sharing))
}

fn revoke_replaced(cluster: &mut Cluster) -> Result<String> {
    let in_use = cluster.ledger.in_use(&cluster.all_held()?);
    let keys = cluster.ledger.replaced_keys(&in_use);
    let owners = cluster.revoke(&keys, &in_use)?;
    cluster.is_revoking = cluster.ledger.0.iter().any(|it| it.revoked_at.is_some());
    cluster.publish()?;
    Ok(steps::revoked_replaced(cluster, &owners))
}

fn replace_authorities(cluster: &mut Cluster, step: Option<Step>) -> Result<String> {
    let step = step.or(cluster.authorities.step()).unwrap_or(Step::Trust);
    let outdated = |cluster: &Cluster| {
        let mut slots = cluster.slots()?;
        slots.retain(|it| {
            cluster.authorities.step() == Some(Step::Switch) && !cluster.is_current(it)
        });
        anyhow::Ok(slots)
    };
    ensure!(
        step != Step::Finish || outdated(cluster)?.is_empty(),
        "some certificates in {} are still from the old CAs: run `--replace-ca switch` again, and follow its steps",
        cluster.dir
    );
    let is_over = step == Step::Finish && cluster.authorities.step().is_none();
    cluster.authorities.take_step(step)?;
    // Replace the other keys too. If the CAs' keys were stolen, the other keys in the folder probably were as well.
    cluster.renew(&outdated(cluster)?, true)?;
    Ok(steps::replacing(cluster, step, is_over))
}
