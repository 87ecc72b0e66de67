//! What object_store doesn't do for a `file://` archive: checks that the directory is there, and sets permissions and
//! owners, so that the archive stays private and its owner can use it.

use quorate_base::env::Disk;
use quorate_base::env::disk_real::RealDisk;
use quorate_base::env::private::{self, Handover};
use quorate_store::mvcc::ArchiveLine;
use std::path::{Path, PathBuf};

/// The error for a directory that is missing. That usually means that a network share isn't mounted.
pub(crate) fn unavailable(root: &Path) -> String {
    format!(
        "cannot open the directory {}: create or mount it",
        root.display()
    )
}

/// Whether the directory is there. If it isn't, object_store would list it as empty, and create it for a write.
pub(crate) async fn exists(root: &Path) -> bool {
    let root = root.to_owned();
    blocking(move || root.is_dir()).await == Some(true)
}

/// Prepares the write of `object`. Drop the result once the object is complete.
pub(crate) async fn prepare(root: Option<&Path>, object: &str) -> Option<Handover> {
    let (root, object) = (root?.to_owned(), object.to_owned());
    blocking(move || prepare_blocking(&root, &object)).await?
}

#[expect(
    clippy::disallowed_methods,
    reason = "a share can hang, and object_store uses the same threads"
)]
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tokio::task::spawn_blocking(work).await.ok()
}

fn prepare_blocking(root: &Path, object: &str) -> Option<Handover> {
    let (mut path, top) = (root.join(object), object.split_once('/').map(|it| it.0));
    // In these small folders, change the owner of the whole folder, not only of the new object. Commands that run as
    // root write to them, so root may still own one if an earlier command was killed.
    let is_in = |folder| path.parent().is_some_and(|it| it.ends_with(folder));
    if ["notices", "proof", "request", "revisions"]
        .into_iter()
        .any(is_in)
    {
        path.pop();
    }
    let (handover, folders) = match top {
        Some(top) if top.parse::<ArchiveLine>().is_ok() => {
            (Handover::of(&path), vec![root.join(top)])
        }
        // A member writes a probe object outside the timelines whenever it starts. Use that chance to make all
        // timelines private, including those that no member writes to any more.
        _ => {
            let mut folders = timelines(root);
            // Prefer a timeline's owner, because root can own the top directory while the service writes through its
            // group.
            let handover = Handover::like(&path, folders.last().unwrap_or(&path));
            folders.extend(top.map(|top| root.join(top)));
            (handover, folders)
        }
    };
    for folder in folders {
        // Ignore errors, because some network shares don't support permissions. If the folder can't be created, the
        // write itself reports that.
        private::ensure_dir(&folder).ok();
    }
    // Change the owner now too, because writing a base takes long, and this process may be killed before it finishes.
    handover.inspect(Handover::apply)
}

fn timelines(root: &Path) -> Vec<PathBuf> {
    let names = RealDisk.list(root).unwrap_or_default().into_iter();
    let names = names.filter(|name| name.parse::<ArchiveLine>().is_ok());
    names.map(|name| root.join(name)).collect()
}
