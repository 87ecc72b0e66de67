//! The command that a waiting member suggests.

use super::plan::Peer;
use quorate_base::config::{ArchiveSettings, Config};
use quorate_base::shell::{Target, command};

/// The shell fills in the token, because anyone can read the advice on `/readyz`.
const TOKEN_FLAG: &str = r#"--initial-cluster-token="${ETCD_INITIAL_CLUSTER_TOKEN:-etcd-cluster}""#;

/// How to let the restore continue without a dead replica.
pub(super) fn forget(archive: &ArchiveSettings, replica: &Peer) -> String {
    let url = archive.url.to_string();
    let mut words = vec!["archive", "forget", &url];
    words.extend(
        replica
            .urls
            .iter()
            .take(1)
            .flat_map(|it| ["--peer-url", it.as_str()]),
    );
    words.extend(
        archive
            .uses_machine_role
            .then_some("--archive-machine-role"),
    );
    format!(
        ". That replica could have taken a vote, and have writes that the archive lacks. If its machine is gone for good, \
         run this once, and the restore continues: {}",
        command(&Target::NONE, words)
    )
}

/// How to restore this member by hand. The command comes last, so that it is easy to copy.
pub(super) fn advice(
    config: &Config,
    archive: &ArchiveSettings,
    me: &Peer,
    members: &[Peer],
) -> String {
    if !me.is_among(members) {
        return ". The restored cluster won't include this member. Once it runs, add this one with `quorate member add`"
            .to_owned();
    }
    // Every member must suggest the same list.
    let mut members = Vec::from_iter(members);
    members.sort_by_key(|it| &it.name);
    let mut cluster = Vec::new();
    for Peer { name, urls } in members {
        cluster.extend(urls.iter().map(|url| format!("{name}={url}")));
    }
    let mut words = vec![
        "snapshot".to_owned(),
        "restore".to_owned(),
        archive.url.to_string(),
        format!("--name={}", me.name),
        format!("--data-dir={}", config.data_dir.display()),
        format!("--initial-advertise-peer-urls={}", me.urls.join(",")),
        format!("--initial-cluster={}", cluster.join(",")),
    ];
    if let Some(file) = &config.archive_key_file {
        words.push(format!("--archive-key-file={}", file.display()));
    }
    if archive.uses_machine_role {
        words.push("--archive-machine-role".to_owned());
    }
    format!(
        ". If the old cluster is gone for good, you can stop all members and restore each one by hand. Leave any \
         machine that won't return out of --initial-cluster, and use that list in the members' flags too. For this member, \
         put its cluster token in ETCD_INITIAL_CLUSTER_TOKEN, and run: {} {TOKEN_FLAG}",
        command(&Target::NONE, words)
    )
}
