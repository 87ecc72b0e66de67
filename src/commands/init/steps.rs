//! The instructions that each action prints. As in the manual, `n1$` is a root shell on that machine.

use crate::cluster::{Cluster, LEDGER, REVOKED};
use crate::member::Member;
use crate::options::Step;
use crate::settings::{Archive, has_lists, has_own_list};
use anyhow::Result;
use chrono::NaiveDate;
use quorate_base::shell::{Target, command, word};
use std::collections::BTreeSet;

/// A path in the cluster's folder, quoted for a shell.
fn path(dir: &str, below: &str) -> String {
    word(&format!("{dir}/{below}"))
}

fn numbered(steps: &[String]) -> String {
    let steps = steps.iter().zip(1..);
    let steps = steps.map(|(step, number)| format!("\n{number}. {step}\n"));
    steps.collect()
}

fn install_commands(members: &[Member]) -> String {
    let command = |Member { name, .. }: &Member| format!("\n     {name}$ sh {name}/install.sh");
    members.iter().map(command).collect()
}

const WITHOUT_PACKAGE: &str = "\n   Without the Debian package, run serve.sh instead, as any user. To update such a member later,\n   \
    copy only server.*, peer*, client* and serve.sh into its folder.";

fn load_root(dir: &str) -> String {
    format!("\n     $ . {}", path(dir, "clients/root/env"))
}

fn cluster(members: &[Member]) -> Target {
    Target::endpoints(members.iter().map(Member::client_url))
}

fn doctor(members: &[Member]) -> String {
    let doctor = command(&cluster(members), ["doctor"]);
    format!("\n     $ {doctor}    # repeat until healthy")
}

pub(crate) fn created(
    dir: &str,
    members: &[Member],
    archive: Option<&Archive>,
    expiry: NaiveDate,
) -> String {
    let mut steps = Vec::new();
    steps.extend(archive.map(|archive| match archive.credentials {
        [] => format!(
            "Create the directory for {}. All members must share it, and be able to write to it.",
            archive.url
        ),
        _ => format!(
            "Create a private bucket for {}, and add its credentials to each {dir}/members/*/settings.",
            archive.url
        ),
    }));
    steps.push(format!(
        "Copy each folder in {dir}/members to its machine, and run this there as root:{}{WITHOUT_PACKAGE}",
        install_commands(members)
    ));
    steps.push(format!(
        "Connect as the administrator:{}{}",
        load_root(dir),
        doctor(members)
    ));
    let first = Target::endpoints(members.first().map(Member::client_url));
    steps.push(format!(
        "Turn on users. Until then, every client with a certificate has full access:\n     \
         $ {} < {} && {}",
        command(&first, ["user", "add", "root", "--interactive=false"]),
        path(dir, "clients/root/password"),
        command(&first, ["auth", "enable"])
    ));
    let warning = match members.len() {
        1 | 2 => "With fewer than three members, the cluster stops when any one of them fails.\n"
            .to_owned(),
        count if count % 2 == 0 => {
            format!(
                "{count} members survive no more failures than {} do.\n",
                count - 1
            )
        }
        _ => String::new(),
    };
    let key = archive.map_or("", |_| {
        "The archive is encrypted, and cannot be restored without archive.key from a member's folder.\n"
    });
    format!(
        "Wrote {dir}. Keep it private and back it up, because it has the keys of the cluster's CAs.\n{key}{warning}{}\n\
         Each member serves a web page, such as {}/ui/. A browser needs a client certificate to open it.\n\
         The page is read-only unless you add QUORATE_UI=write to the member's settings.\n\n\
         The certificates expire on {expiry}. Before then, run: {}\n",
        numbered(&steps),
        members.first().map(Member::client_url).unwrap_or_default(),
        command(&Target::NONE, ["init", "--renew", "--dir", dir])
    )
}

/// What became of a request for a new folder.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Added {
    New,
    /// The name had valid certificates, which are now revoked.
    Again,
    /// The folder was there already.
    Before,
}

pub(crate) fn taken(cluster: &Cluster, owner: &str) -> String {
    format!(
        "{}/{owner} already exists. To renew its certificates, use --renew. To replace it, use --revoke first",
        cluster.dir
    )
}

fn added(cluster: &Cluster, owner: &str, added: Added, wrote: String, steps: &[String]) -> String {
    let headline = match added {
        Added::New => wrote,
        Added::Again => format!(
            "{wrote}\nRevoked the keys of the earlier {owner}. They work until the members have the new lists."
        ),
        Added::Before => {
            taken(cluster, owner)
                + ".\nIf the command that wrote it was interrupted, these steps remain:"
        }
    };
    format!("{headline}\n{}", numbered(steps))
}

fn joined(names: impl IntoIterator<Item: AsRef<str>>) -> String {
    Vec::from_iter(names.into_iter().map(|it| it.as_ref().to_owned())).join(", ")
}

fn install(member: &Member) -> String {
    format!(
        "Copy the folder to its machine, and run this there as root:{}{WITHOUT_PACKAGE}",
        install_commands(std::slice::from_ref(member))
    )
}

fn announce(dir: &str, member: &Member, others: &[Member]) -> String {
    format!(
        "Make sure that your clients' endpoints include {}. Those in {dir}/clients are up to date. Then check the cluster:{}{}",
        member.client_url(),
        load_root(dir),
        doctor(others)
    )
}

pub(crate) fn add_voter(cluster: &Cluster, member: &Member, others: &[Member]) -> Vec<String> {
    let (dir, name) = (&cluster.dir, &member.name);
    let add = format!(
        "Add it to the cluster. If it replaces a member, remove that one first:{}\n     \
         $ {} | grep '^ETCD_' >> {}    # repeat until accepted",
        load_root(dir),
        command(
            &self::cluster(others),
            ["member", "add", name, "--peer-urls", &member.peer_url()]
        ),
        path(dir, &format!("members/{name}/settings"))
    );
    let mut steps = vec![add, install(member)];
    steps.extend((cluster.must_install_lists()).then(|| reinstall(cluster, others)));
    steps.push(announce(dir, member, others));
    steps
}

/// The steps for a member that joins by itself. `was_closed` says that the others' settings have just got `--allow-join`.
pub(crate) fn join(cluster: &Cluster, member: &Member, was_closed: bool) -> Vec<String> {
    let mut others = cluster.members.clone();
    others.retain(|it| it != member);
    let mut steps = Vec::new();
    if was_closed {
        steps.push(format!(
            "{}\n   That sets QUORATE_ALLOW_JOIN, and restarts the member. Go one at a time, and wait until each is back.",
            reinstall(cluster, &others)
        ));
    } else if cluster.must_install_lists() {
        steps.push(reinstall(cluster, &others));
    }
    steps.extend([install(member), announce(&cluster.dir, member, &others)]);
    steps
}

/// `source` has passed on its settings, except those that are `left_out`.
pub(crate) fn added_member(
    cluster: &Cluster,
    member: &Member,
    source: &Member,
    left_out: &BTreeSet<String>,
    outcome: Added,
    steps: &[String],
) -> String {
    let (dir, name, source) = (&cluster.dir, &member.name, &source.name);
    let without = match left_out.is_empty() {
        true => String::new(),
        false => format!(", but without its {}", joined(left_out)),
    };
    let wrote = format!(
        "Wrote {dir}/members/{name}, based on the settings of {source}{without}. Its certificates expire on {}.",
        cluster.expiry()
    );
    added(cluster, &format!("members/{name}"), outcome, wrote, steps)
}

pub(crate) fn replaced_member(cluster: &Cluster, name: &str, steps: &[String]) -> String {
    format!(
        "Prepared {}/members/{name} for an empty machine, which takes over once the old {name} has been silent for a minute.\n{}\n\
         The keys haven't changed. If the old disk could be in the wrong hands, replace them, and follow the steps that this prints:{}\n",
        cluster.dir,
        numbered(steps),
        init(
            cluster,
            &["--renew", &format!("members/{name}"), "--new-keys"]
        )
    )
}

pub(crate) fn added_client(cluster: &Cluster, name: &str, is_user: bool, outcome: Added) -> String {
    let (dir, members) = (&cluster.dir, &cluster.members);
    let mut steps = Vec::new();
    if is_user && name != "root" {
        let (cluster, keys) = (self::cluster(members), format!("{name}/"));
        let commands = [
            &["user", "add", name, "--no-password"][..],
            &["role", "add", name],
            &["user", "grant-role", name, name],
            &[
                "role",
                "grant-permission",
                name,
                "--prefix=true",
                "readwrite",
                &keys,
            ],
        ];
        let commands = commands
            .map(|words| format!("\n     $ {}", command(&cluster, words)))
            .concat();
        steps.push(format!(
            "Create the user, and choose the keys that it can use:{}{commands}",
            load_root(dir)
        ));
    }
    steps.push(format!(
        "Copy the folder to the client's machine, and load its variables there:\n     $ . {name}/env"
    ));
    if !is_user {
        steps.push("Log in with a user's name and password, for example with --user.".to_owned());
    }
    if cluster.must_install_lists() {
        steps.extend([reinstall(cluster, members), check(cluster)]);
    }
    let wrote = format!(
        "Wrote {dir}/clients/{name}. Its certificate expires on {}.",
        cluster.expiry()
    );
    added(cluster, &format!("clients/{name}"), outcome, wrote, &steps)
}

fn init(cluster: &Cluster, words: &[&str]) -> String {
    let words = [&["init"], words, &["--dir", &cluster.dir]].concat();
    format!("\n     $ {}", command(&Target::NONE, words))
}

fn check(cluster: &Cluster) -> String {
    // With the administrator's files from this folder, `doctor` also finds the folder's lists.
    let what = match cluster.must_install_lists() {
        true => "that every member has this folder's revocation lists",
        false => "the cluster",
    };
    format!(
        "Check {what}:{}{}",
        load_root(&cluster.dir),
        doctor(&cluster.members)
    )
}

/// The step that brings new files to running members.
fn reinstall(cluster: &Cluster, members: &[Member]) -> String {
    let those = |applies: fn(&str) -> bool| {
        let chosen = members.iter().filter(|it| {
            cluster.must_install_lists() && cluster.settings_of(it).is_ok_and(|it| applies(&it))
        });
        Some(joined(chosen.map(|it| &it.name))).filter(|it| !it.is_empty())
    };
    let restart = those(|it| !has_lists(it)).map(|names| {
        format!(
            "\n   A member that was started without revocation lists needs one restart, which can apply to {names}.\n   \
             install.sh does it. Go one at a time, and wait until each is back. With serve.sh, restart it yourself."
        )
    });
    let own = those(has_own_list).map(|names| {
        format!("\n   The settings of {names} name lists of your own. Append client.crl and peer.crl to those.")
    });
    format!(
        "Copy these folders in {}/members to their machines again, and run this there as root:{}{}{}",
        cluster.dir,
        install_commands(members),
        restart.unwrap_or_default(),
        own.unwrap_or_default()
    )
}

pub(crate) fn repaired(cluster: &Cluster, was_damaged: bool) -> Result<String> {
    let dir = &cluster.dir;
    let done = match was_damaged {
        true => format!(
            "Completed {dir}/ca/{LEDGER} from the certificates and revocation lists in the folder.\n\
             If it had lost a key that is no longer in the folder, only --replace-ca can lock that key out."
        ),
        false => format!("{dir}/ca/{LEDGER} already has everything that the folder shows."),
    };
    let mut revoked = cluster.all_held()?;
    revoked.retain(|it| cluster.ledger.has_revoked_key_of(it));
    let revoked = BTreeSet::from_iter(revoked.into_iter().map(|it| it.owner));
    let mut steps = Vec::from_iter((!revoked.is_empty()).then(|| {
        format!(
            "These folders have revoked keys: {}. Bring back their newer files, or use --revoke NAME or --renew NAME --new-keys.",
            joined(&revoked)
        )
    }));
    if cluster.must_install_lists() {
        steps.extend([reinstall(cluster, &cluster.members), check(cluster)]);
    }
    Ok(format!("{done}\n{}", numbered(&steps)))
}

pub(crate) fn renewed(cluster: &Cluster, owners: &BTreeSet<String>, has_new_keys: bool) -> String {
    let (dir, mut members) = (&cluster.dir, cluster.members.clone());
    members.retain(|it| {
        cluster.must_install_lists() || owners.contains(&format!("members/{}", it.name))
    });
    let clients = Vec::from_iter(owners.iter().filter_map(|it| it.strip_prefix("clients/")));
    let (what, files) = match has_new_keys {
        true => ("keys and certificates", "client.crt and client.key"),
        false => ("certificates", "client.crt"),
    };
    let steps = [
        (!members.is_empty()).then(|| reinstall(cluster, &members)),
        (!clients.is_empty()).then(|| format!("Give each client the new {files} from its folder in {dir}/clients: {}.", clients.join(", "))),
        Some(check(cluster)),
        has_new_keys.then(|| {
            let revoke = init(cluster, &["--revoke-replaced"]);
            format!("The old keys still work. Once the new ones are in use, revoke them, and follow the steps that this prints:{revoke}")
        }),
    ];
    let steps = Vec::from_iter(steps.into_iter().flatten());
    format!(
        "Renewed the {what} in {dir}. They expire on {}.\n{}",
        cluster.expiry(),
        numbered(&steps)
    )
}

/// `sharing` are the other owners who had a certificate with one of the revoked keys.
pub(crate) fn revoked(
    cluster: &Cluster,
    owner: &str,
    has_folder: bool,
    sharing: &BTreeSet<String>,
) -> String {
    let (dir, mut steps) = (&cluster.dir, Vec::new());
    if let Some(name) = owner.strip_prefix("members/") {
        steps.push(format!(
            "Take it out of your clients' endpoints. Those in {dir}/clients are up to date."
        ));
        steps.push(format!(
            "Remove it from the cluster, unless you have already:{}\n     $ {}    # repeat until accepted",
            load_root(dir),
            command(&self::cluster(&cluster.members), ["member", "remove", name])
        ));
    }
    steps.extend([reinstall(cluster, &cluster.members), check(cluster)]);
    let mut done = match has_folder {
        true => format!("Revoked {owner}, and moved its folder to {dir}/{REVOKED}."),
        false => format!("Revoked {owner}."),
    };
    if !sharing.is_empty() {
        done += &format!(
            " That includes certificates of {} with the same key.",
            joined(sharing)
        );
    }
    format!(
        "{done} Its keys work until you have done this:\n{}",
        numbered(&steps)
    )
}

pub(crate) fn revoked_replaced(cluster: &Cluster, owners: &BTreeSet<String>) -> String {
    if !cluster.must_install_lists() {
        return "No key has been replaced, so nothing was revoked. To replace keys, use --renew --new-keys.\n".to_owned();
    }
    let done = match owners.is_empty() {
        true => "All replaced keys were revoked already. If the members don't know yet:".to_owned(),
        false => format!(
            "Revoked the earlier keys of {}. They work until you have done this:",
            joined(owners)
        ),
    };
    format!(
        "{done}\n{}",
        numbered(&[reinstall(cluster, &cluster.members), check(cluster)])
    )
}

pub(crate) fn replacing(cluster: &Cluster, step: Step, is_over: bool) -> String {
    let give = |files| {
        format!(
            "Give each client {files} from its folder in {}/clients",
            cluster.dir
        )
    };
    let next = |step| init(cluster, &["--replace-ca", step]);
    let (done, clients, last) = match step {
        Step::Trust => (
            "Step 1 of 3: the folders now trust the new CAs beside the old ones.",
            give("client-ca.crt") + ", and restart it unless it reloads that file.",
            Some(format!(
                "Once every member and every client has the new files, go on:{}",
                next("switch")
            )),
        ),
        Step::Switch => (
            "Step 2 of 3: the folders now have new keys, and certificates from the new CAs.",
            give("client.crt and client.key") + ", and make it connect again.",
            Some(format!(
                "That check names the members and clients that still use the old CA. The last step locks them out, so wait until there are none:{}",
                next("finish")
            )),
        ),
        Step::Finish => (
            match is_over {
                true => {
                    "No replacement is under way, so no CA has changed. If you have just finished one, these steps remain:"
                }
                false => "Step 3 of 3: the folders now trust only the new CAs. Back them up again.",
            },
            give("client-ca.crt") + ", so that it stops trusting the old CA too.",
            None,
        ),
    };
    let steps = [
        reinstall(cluster, &cluster.members),
        clients,
        check(cluster),
    ];
    format!(
        "{done}\n{}",
        numbered(&Vec::from_iter(steps.into_iter().chain(last)))
    )
}
