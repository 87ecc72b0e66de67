//! Checks for import cycles inside modules. It must be possible to order each directory's files and subdirectories so
//! that each one imports only from earlier ones.

use crate::source::{code, production, root};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

/// Directories that still have a cycle. Never add to this list.
const WITH_CYCLES: &[&str] = &[
    "raft",
    "raft/consensus",
    "raft/peer",
    "server/api/calls",
    "store/mvcc",
    "store/mvcc/read",
    "store/mvcc/write",
    "store/storage",
    "store/watch",
];

/// For each entry of one directory, the other entries that it imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// The statements of a file, each on one line.
fn statements(file: &Path) -> Vec<String> {
    let lines: Vec<_> = code(file).into_iter().map(|(_, line)| line).collect();
    let text = lines.join(" ").replace("pub(in crate::", "pub(");
    let text = text.replace("#[doc(hidden)]", "");
    text.split(';').map(str::to_owned).collect()
}

/// Every path in `text`, as its segments. `a::{b, c}` is two paths.
fn paths(text: &str) -> Vec<Vec<&str>> {
    let (mut found, mut groups) = (Vec::new(), Vec::<Vec<&str>>::new());
    let mut path = Vec::new();
    for piece in text.split_inclusive(|c: char| !c.is_alphanumeric() && c != '_') {
        let word = piece.trim_end_matches(|c: char| !c.is_alphanumeric() && c != '_');
        if !word.is_empty() {
            path.push(word);
        }
        match &piece[word.len()..] {
            ":" => continue,
            "{" if word.is_empty() && !path.is_empty() => groups.push(path.clone()),
            _ if !word.is_empty() && path.len() > 1 => found.push(path.clone()),
            _ => {}
        }
        if piece.ends_with('}') {
            groups.pop();
        }
        path = groups.last().cloned().unwrap_or_default();
    }
    found
}

/// The module of a file: its path without `.rs`, or its directory for `mod.rs` and `lib.rs`.
fn module_of(file: &Path) -> PathBuf {
    match file.file_stem().and_then(OsStr::to_str) {
        Some("mod" | "lib") => file.parent().unwrap().to_owned(),
        _ => file.with_extension(""),
    }
}

/// The directory of the crate that `file` belongs to.
fn crate_of(file: &Path) -> PathBuf {
    let is_crate = |directory: &&Path| directory.join("Cargo.toml").exists();
    let directory = file.ancestors().find(is_crate).unwrap();
    if directory.starts_with(root()) {
        directory.to_owned()
    } else {
        root()
    }
}

fn file_of(module: &Path) -> Option<PathBuf> {
    let files = [
        module.with_extension("rs"),
        module.join("mod.rs"),
        module.join("lib.rs"),
    ];
    files.into_iter().find(|file| file.exists())
}

fn is_use(statement: &str) -> bool {
    statement.split(' ').any(|word| word == "use")
}

/// The file that defines what `path` names, following re-exports. None if it belongs to another crate.
fn definition(from: &Path, path: &[&str]) -> Option<PathBuf> {
    let mut module = module_of(from);
    for (at, segment) in path.iter().enumerate() {
        module = match *segment {
            "crate" => crate_of(from),
            "super" => module.parent()?.to_owned(),
            "self" => module,
            child if file_of(&module.join(child)).is_some() => module.join(child),
            _ if at == 0 => return None,
            item => {
                let file = file_of(&module)?;
                let uses = statements(&file);
                let uses = uses.iter().filter(|it| module.is_dir() && is_use(it));
                let origin = uses
                    .flat_map(|it| paths(it))
                    .find(|it| it.ends_with(&[item]));
                return origin.map_or(Some(file.clone()), |origin| definition(&file, &origin));
            }
        };
    }
    file_of(&module)
}

/// The imports of every directory.
fn imports() -> BTreeMap<PathBuf, Imports> {
    let mut all = BTreeMap::<_, Imports>::new();
    for file in production() {
        let statements = statements(&file);
        // A re-export doesn't count as a dependency.
        let is_export = |it: &str| is_use(it) && it.trim_start().starts_with("pub");
        let used = statements.iter().filter(|it| !is_export(it));
        for path in used.flat_map(|it| paths(it)) {
            let Some(target) = definition(&file, &path) else {
                continue;
            };
            let shared = file.iter().zip(&target).take_while(|(a, b)| a == b).count();
            let entry = |file: &Path| Some(file.iter().nth(shared)?.to_str()?.to_owned());
            if let (Some(from), Some(to)) = (entry(&file), entry(&target)) {
                let directory = all.entry(file.iter().take(shared).collect()).or_default();
                directory.entry(from).or_default().insert(to);
            }
        }
    }
    all
}

/// Repeatedly removes entries that import nothing or that nothing imports. The remaining entries are in or between
/// cycles.
fn tangled(mut imports: Imports) -> Imports {
    loop {
        let before = imports.clone();
        imports.retain(|entry, targets| {
            targets.retain(|target| before.contains_key(target));
            !targets.is_empty() && before.values().any(|targets| targets.contains(entry))
        });
        if imports == before {
            return imports;
        }
    }
}

#[test]
fn modules_without_import_cycles_stay_that_way() {
    let mut wrong = Vec::new();
    for (directory, imports) in imports() {
        let name = directory.strip_prefix(root()).unwrap().to_str().unwrap();
        let tangled = tangled(imports);
        match (tangled.is_empty(), WITH_CYCLES.contains(&name)) {
            (false, false) => wrong.push(format!("src/{name} has an import cycle: {tangled:?}")),
            (true, true) => wrong.push(format!("src/{name} has no cycle: update WITH_CYCLES")),
            _ => {}
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn groups_of_imports_are_expanded() {
    let found = paths("use super::{a::B, c::{self, D}} fn f(x: u8) { crate::e::g(x) }");
    let found: Vec<_> = found.iter().map(|path| path.join("/")).collect();
    assert_eq!(
        found,
        ["super/a/B", "super/c/self", "super/c/D", "crate/e/g"]
    );
}

#[test]
fn only_modules_in_an_import_cycle_are_reported() {
    let imports = |pairs: &[(&str, &str)]| -> Imports {
        let pair = |(from, to): &(&str, &str)| ((*from).to_owned(), [(*to).to_owned()].into());
        pairs.iter().map(pair).collect()
    };
    assert!(tangled(imports(&[("a", "b"), ("b", "c")])).is_empty());
    let cycle = [("a", "b"), ("b", "c"), ("c", "b")];
    assert_eq!(tangled(imports(&cycle)), imports(&cycle[1..]));
}
