//! What each command does with a cluster's folder.

use crate::authority::random_text;
use crate::cluster::{ARCHIVE_KEY, Cluster, LEDGER};
use crate::folder::{self, Folder, exists, read};
use crate::member::{Member, check_name};
use crate::options::{Options, Step};
use crate::settings::{self, Archive};
use crate::steps;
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
    let open = || Cluster::open(&dir, now, options.days);
    if let Some(member) = &options.add_member {
        add_member(&mut open()?, &member.parse()?)
    } else if let Some(name) = &options.add_client {
        add_client(&mut open()?, name, !options.no_user)
    } else if let Some(name) = &options.renew {
        renew(&mut open()?, name.as_deref(), options.new_keys)
    } else if let Some(name) = &options.revoke {
        revoke(&mut open()?, name)
    } else if options.revoke_replaced {
        revoke_replaced(&mut open()?)
    } else if let Some(step) = options.replace_ca {
        replace_authorities(&mut open()?, step)
    } else {
        ensure!(!options.new_keys, "--new-keys needs --renew");
        create(dir, options, now)
    }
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

/// Writes a member's or a client's folder, which must not exist. If the name was used before, this revokes the earlier
/// certificates, and returns the instructions for that revocation.
fn add(
    cluster: &mut Cluster,
    owner: &str,
    make: impl FnOnce(&mut Cluster) -> Result<Folder>,
) -> Result<Option<String>> {
    let path = cluster.path(owner);
    ensure!(
        !exists(&path),
        "{} already exists. To renew its certificates, use --renew. To replace it, use --revoke first",
        path.display()
    );
    let replaced = cluster.ledger.revoke(cluster.now, |it| it.owner == owner)?;
    let folder = make(cluster)?;
    cluster.publish()?;
    let _handover = Handover::of(&path);
    folder.create(&path)?;
    Ok((!replaced.is_empty()).then(|| steps::replaced(cluster, owner)))
}

fn add_member(cluster: &mut Cluster, member: &Member) -> Result<String> {
    let others = cluster.members.clone();
    let source = others.first().context("no members")?;
    let replaced = add(cluster, &format!("members/{}", member.name), |cluster| {
        others.iter().try_for_each(|it| member.check_against(it))?;
        let shared = settings::inherited(source, &cluster.settings_of(source)?);
        let all = [&others[..], std::slice::from_ref(member)].concat();
        let settings = settings::for_member(member, &all, "existing", &shared);
        let key = cluster.path("members").join(&source.name).join(ARCHIVE_KEY);
        let key = exists(&key).then(|| read(&key)).transpose()?;
        cluster.member_folder(member, settings, key.as_deref())
    })?;
    cluster.members.push(member.clone());
    cluster.update_endpoints()?;
    Ok(steps::added_member(
        &cluster.dir,
        member,
        &others,
        &source.name,
        cluster.expiry(),
        replaced,
    ))
}

fn add_client(cluster: &mut Cluster, name: &str, is_user: bool) -> Result<String> {
    check_name(name)?;
    let replaced = add(cluster, &format!("clients/{name}"), |it| {
        it.client_folder(name, is_user)
    })?;
    Ok(steps::added_client(
        &cluster.dir,
        name,
        &cluster.members,
        is_user,
        cluster.expiry(),
        replaced,
    ))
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
    let owner = named(name, cluster.ledger.0.iter().map(|it| &it.owner))?;
    cluster
        .members
        .retain(|it| format!("members/{}", it.name) != owner);
    ensure!(
        owner != "clients/root" && !cluster.members.is_empty(),
        "the cluster cannot do without {owner}: use `--renew {owner} --new-keys`, whose steps revoke the present keys"
    );
    cluster.ledger.revoke(cluster.now, |it| it.owner == owner)?;
    cluster.publish()?;
    // Move the folder aside instead of deleting it. It can hold edited settings, and even data if `serve.sh` was used.
    let (path, aside) = (cluster.path(&owner), cluster.path("revoked"));
    if exists(&path) {
        if !exists(&aside) {
            let _handover = Handover::of(&aside);
            Folder::default().create(&aside)?;
        }
        let name = format!("{}-{}", owner.replace('/', "-"), random_text::<4>()?);
        folder::rename(&path, &aside.join(name))?;
    }
    if owner.starts_with("members/") {
        cluster.update_endpoints()?;
    }
    Ok(steps::revoked(cluster, &owner))
}

/// Revokes the certificates whose keys have been replaced. Those of a missing folder stay valid, because it may just
/// have been moved to its machine.
fn revoke_replaced(cluster: &mut Cluster) -> Result<String> {
    let (keys, slots) = (cluster.keys()?, cluster.slots()?);
    let owners = cluster.ledger.revoke(cluster.now, |it| {
        !keys.contains(&it.key) && slots.iter().any(|slot| slot.owner == it.owner)
    })?;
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
