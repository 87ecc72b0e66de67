//! The instructions that each action prints. As in the manual, `n1$` is a root shell on that machine.

use crate::member::Member;
use crate::settings::Archive;
use chrono::NaiveDate;
use quorate_base::shell::{Target, command, word};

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

const WITHOUT_PACKAGE: &str = "\n   Without the Debian package, run serve.sh instead, as any user.";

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
         The certificates expire on {expiry}. Before then, run: {}\n",
        numbered(&steps),
        command(&Target::NONE, ["init", "--renew", "--dir", dir])
    )
}

pub(crate) fn added_member(
    dir: &str,
    member: &Member,
    others: &[Member],
    source: &str,
    expiry: NaiveDate,
) -> String {
    let name = &member.name;
    let steps = [
        format!(
            "Add it to the cluster. If it replaces a member, remove that one first:{}\n     \
             $ {} | grep '^ETCD_' >> {}    # repeat until accepted",
            load_root(dir),
            command(
                &cluster(others),
                ["member", "add", name, "--peer-urls", &member.peer_url()]
            ),
            path(dir, &format!("members/{name}/settings"))
        ),
        format!(
            "Copy the folder to its machine, and run this there as root:{}{WITHOUT_PACKAGE}",
            install_commands(std::slice::from_ref(member))
        ),
        format!(
            "Add {} to your clients' endpoints, and check the cluster:{}",
            member.client_url(),
            doctor(others)
        ),
    ];
    format!(
        "Wrote {dir}/members/{name}, based on the settings of {source}. Its certificates expire on {expiry}.\n{}",
        numbered(&steps)
    )
}

pub(crate) fn added_client(
    dir: &str,
    name: &str,
    members: &[Member],
    is_user: bool,
    expiry: NaiveDate,
) -> String {
    let mut steps = Vec::new();
    if is_user && name != "root" {
        let (cluster, keys) = (cluster(members), format!("{name}/"));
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
    format!(
        "Wrote {dir}/clients/{name}. Its certificate expires on {expiry}.\n{}",
        numbered(&steps)
    )
}

pub(crate) fn renewed(dir: &str, members: &[Member], expiry: NaiveDate) -> String {
    let steps = [
        format!(
            "Copy each folder in {dir}/members to its machine again, and run this there as root:{}\n   \
             With serve.sh, copy only server.crt and peer.crt into the member's folder. Members need no restart.",
            install_commands(members)
        ),
        format!("Give each client the new client.crt from its folder in {dir}/clients."),
        format!("Check the cluster:{}{}", load_root(dir), doctor(members)),
    ];
    format!(
        "Renewed the certificates in {dir}. They expire on {expiry}.\n{}",
        numbered(&steps)
    )
}
