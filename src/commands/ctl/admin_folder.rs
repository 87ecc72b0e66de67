//! Finds the revocation lists that `quorate init` has written, from the paths of a command's certificates.

use crate::options::Global;
use quorate_base::env::Env;
use quorate_base::tls::{Revocations, read_revocations};
use std::path::{Path, PathBuf};

/// The members' folders, if `file` is in a client's folder that is still inside the administrator's.
fn member_folders(env: &Env, file: &Path) -> Vec<PathBuf> {
    let top = file.with_file_name("..").join("..");
    if !env
        .disk
        .exists(&top.join("ca/client-ca.crt"))
        .unwrap_or(false)
    {
        return Vec::new();
    }
    let members = top.join("members");
    let mut names = env.disk.list(&members).unwrap_or_default();
    names.sort();
    names.iter().map(|it| members.join(it)).collect()
}

/// Among these pairs of a CA file and a list, the readable one with the most entries. All members' folders have the same
/// list, unless `quorate init` was interrupted.
fn fullest(pairs: impl Iterator<Item = (PathBuf, PathBuf)>) -> Option<(PathBuf, Revocations)> {
    let read = pairs.filter_map(|(authorities, list)| {
        let revocations = read_revocations(&authorities, &list).ok()?;
        revocations
            .unknown_issuers
            .is_empty()
            .then_some((list, revocations))
    });
    read.max_by_key(|it| it.1.lists.iter().map(|it| it.entries).sum::<usize>())
}

/// The list that a command checks the members' certificates against: a `client.crl` beside its CA file or in the
/// administrator's folder. The user hasn't named that file, so it counts only if the command's own CAs have signed it.
pub(crate) fn list_for_commands(env: &Env, ca_file: &Path) -> Option<PathBuf> {
    let in_folder = member_folders(env, ca_file)
        .into_iter()
        .map(|it| it.join("client.crl"));
    let lists = in_folder.chain([ca_file.with_file_name("client.crl")]);
    let lists = lists.filter(|it| env.disk.exists(it).unwrap_or(false));
    Some(fullest(lists.map(|it| (ca_file.to_owned(), it)))?.0)
}

/// What the administrator has revoked for the `client` or the `peer` port. `None` if there is no folder with lists.
pub(crate) fn revocations(
    env: &Env,
    global: &Global,
    port: &str,
) -> Option<Result<Revocations, PathBuf>> {
    let files = [&global.cert, &global.cacert].into_iter().flatten();
    let folders = files.flat_map(|it| member_folders(env, Path::new(it)));
    let pairs = folders.map(|it| {
        (
            it.join(format!("{port}-ca.crt")),
            it.join(format!("{port}.crl")),
        )
    });
    let pairs = Vec::from_iter(pairs.filter(|it| env.disk.exists(&it.1).unwrap_or(false)));
    let first = pairs.first()?.1.clone();
    Some(fullest(pairs.into_iter()).map(|it| it.1).ok_or(first))
}
