//! The directory tree, and changes to it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The target of a name. A file is identified by the number that it got when it was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    Dir,
    File(u64),
}

pub(super) type Names = BTreeMap<PathBuf, Node>;

#[derive(Clone, Debug)]
pub(super) enum NameChange {
    Create(PathBuf, Node),
    Rename {
        from: PathBuf,
        to: PathBuf,
        node: Node,
    },
    /// Removes a file, or a directory with its contents.
    Remove(PathBuf, Node),
}

impl NameChange {
    pub(super) fn apply(&self, names: &mut Names) {
        match self {
            Self::Create(path, node) => drop(names.insert(path.clone(), *node)),
            Self::Rename { from, to, node } => {
                take_tree(names, to);
                if names.get(from) == Some(node) {
                    for (inner, node) in take_tree(names, from) {
                        names.insert(beneath(to, &inner), node);
                    }
                }
                // The new name exists even if the file's earlier name changes were lost.
                names.insert(to.clone(), *node);
            }
            Self::Remove(path, node) => {
                if names.get(path) == Some(node) {
                    take_tree(names, path);
                }
            }
        }
    }

    /// Whether a sync of `dir` makes this change durable.
    pub(super) fn is_in(&self, dir: &Path) -> bool {
        let here = |path: &Path| path.parent() == Some(dir);
        match self {
            Self::Create(path, _) | Self::Remove(path, _) => here(path),
            Self::Rename { from, to, .. } => here(from) || here(to),
        }
    }

    pub(super) fn node(&self) -> Node {
        match self {
            Self::Create(_, node) | Self::Rename { node, .. } | Self::Remove(_, node) => *node,
        }
    }
}

/// Removes `path` and everything below it. Returns the removed nodes with their paths relative to it.
fn take_tree(names: &mut Names, path: &Path) -> Vec<(PathBuf, Node)> {
    let inside = names.range(path.to_owned()..);
    let inside = inside.take_while(|(name, _)| name.starts_with(path));
    let inside: Vec<PathBuf> = inside.map(|(name, _)| name.clone()).collect();
    let mut taken = Vec::with_capacity(inside.len());
    for name in inside {
        if let (Some(node), Ok(inner)) = (names.remove(&name), name.strip_prefix(path)) {
            taken.push((inner.to_owned(), node));
        }
    }
    taken
}

/// Like `join`, but doesn't append a slash if `inner` is empty.
fn beneath(dir: &Path, inner: &Path) -> PathBuf {
    if inner.as_os_str().is_empty() {
        dir.to_owned()
    } else {
        dir.join(inner)
    }
}

/// Whether `path` is the root directory.
pub(super) fn is_root(path: &Path) -> bool {
    path.as_os_str().is_empty() || path == Path::new("/")
}

pub(super) fn is_dir(names: &Names, path: &Path) -> bool {
    is_root(path) || names.get(path) == Some(&Node::Dir)
}

/// Drops the entries whose parent directory doesn't exist.
pub(super) fn drop_orphans(names: Names) -> Names {
    let mut kept = Names::new();
    // A directory sorts before its contents.
    for (path, node) in names {
        if path.parent().is_none_or(|parent| is_dir(&kept, parent)) {
            kept.insert(path, node);
        }
    }
    kept
}
