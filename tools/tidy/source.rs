//! Reads the source tree.

use std::fs;
use std::path::{Path, PathBuf};

/// Crates in `src/` that are not part of a member, so the rules for production code don't apply.
const TOOLS: [&str; 1] = ["companions/fault-injection"];

pub(crate) fn top() -> &'static Path {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.ancestors().nth(2).unwrap()
}

pub(crate) fn root() -> PathBuf {
    top().join("src")
}

fn is_test(path: &Path) -> bool {
    let name = path.file_name().unwrap().to_string_lossy();
    name == "tests.rs"
        || name.ends_with("_test.rs")
        || name.ends_with("_tests.rs")
        || path.components().any(|part| part.as_os_str() == "tests")
}

pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push(path);
        }
    }
    found
}

pub(crate) fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = files(dir);
    found.retain(|path| path.extension().is_some_and(|extension| extension == "rs"));
    found
}

/// Production code: without comments, and without the unit tests at the end of a file.
pub(crate) fn code(path: &Path) -> Vec<(usize, String)> {
    let text = fs::read_to_string(path).unwrap();
    let mut parts = text.split("\n#[cfg(test)]\nmod ");
    let mut body = parts.next().unwrap().to_owned();
    // `mod tests;` only names another file, and production code can follow it.
    for part in parts.take_while(|part| part.lines().next().unwrap().ends_with(';')) {
        body += "\n\n";
        body += part;
    }
    body.lines()
        .enumerate()
        .map(|(number, line)| (number + 1, line.split("//").next().unwrap().to_owned()))
        .collect()
}

/// The product's files, without tests.
pub(crate) fn production() -> Vec<PathBuf> {
    let in_tool = |path: &Path| TOOLS.iter().any(|tool| path.starts_with(root().join(tool)));
    let mut files = sources(&root());
    files.retain(|path| !is_test(path.strip_prefix(root()).unwrap()) && !in_tool(path));
    assert!(!files.is_empty(), "no source files were found");
    files
}
