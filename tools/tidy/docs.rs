//! Checks that the paths and links in comments and in the manual exist.

use crate::source::{sources, top};
use std::fs;
use std::path::Path;

/// The prefixes that identify a path in the docs as a path in this repository.
const PLACES: &[&str] = &[
    "src/",
    "proto/",
    "scripts/",
    "tests/",
    "cluster-tests/",
    "docs/",
    "packaging/",
    "tools/",
];

/// The paragraphs of a page, without its code blocks.
fn paragraphs(page: &str) -> Vec<String> {
    let blocks = page.split("\n```").step_by(2);
    let paragraphs = blocks.flat_map(|text| text.split("\n\n"));
    paragraphs.map(str::to_owned).collect()
}

/// A heading's link anchor, as GitHub generates it.
pub(crate) fn anchor(heading: &str) -> String {
    let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    let text = heading.trim().to_lowercase();
    text.chars()
        .filter(kept)
        .collect::<String>()
        .replace(' ', "-")
}

/// Whether a page has a heading of this name.
fn has_heading(page: &Path, name: &str) -> bool {
    let text = fs::read_to_string(page).unwrap();
    let text = paragraphs(&text).join("\n");
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let mut anchors = headings.map(|line| anchor(line.trim_start_matches('#')));
    anchors.any(|anchor| anchor == name)
}

/// The error for a broken link on `page`. External links are not checked.
pub(crate) fn broken(page: &Path, link: &str) -> Option<String> {
    if link.contains("://") {
        return None;
    }
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        file => page.parent().unwrap().join(file),
    };
    let leads = target.exists() && (heading.is_empty() || has_heading(&target, heading));
    (!leads).then(|| format!("{}: ({link}) leads nowhere", page.display()))
}

/// The repository paths that appear in backticks in `text`. For a command or a Rust item, returns the file's path. For
/// a glob, returns the directory.
fn paths_in(text: &str) -> impl Iterator<Item = &str> {
    let quoted = text.split('`').skip(1).step_by(2);
    let paths = quoted.map(|code| {
        let path = code.split([' ', '\n', ':']).next().unwrap();
        match path.split_once(['*', '{', '<']) {
            Some((path, _)) => path.rsplit_once('/').unwrap_or_default().0,
            None => path,
        }
    });
    paths.filter(|path| PLACES.iter().any(|place| path.starts_with(place)))
}

#[test]
fn paths_in_comments_exist() {
    let top = top();
    let directories = ["src", "proto", "tests/it", "cluster-tests", "tools"];
    let mut wrong = Vec::new();
    for file in directories.iter().flat_map(|it| sources(&top.join(it))) {
        let text = fs::read_to_string(&file).unwrap();
        let comments = text.lines().filter(|it| it.trim_start().starts_with("//"));
        let gone = comments
            .flat_map(paths_in)
            .filter(|path| !top.join(path).exists());
        wrong.extend(gone.map(|path| format!("{}: `{path}` does not exist", file.display())));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn paths_and_links_in_the_docs_exist() {
    let top = top();
    let docs = fs::read_dir(top.join("docs")).unwrap();
    let docs = docs.map(|entry| entry.unwrap().path());
    let mut pages: Vec<_> = docs
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .collect();
    pages.extend(
        [
            "README.md",
            "CHANGELOG.md",
            "CONTRIBUTING.md",
            "SECURITY.md",
            "cluster-tests/README.md",
        ]
        .map(|name| top.join(name)),
    );
    let mut wrong = Vec::new();
    for page in pages {
        for paragraph in paragraphs(&fs::read_to_string(&page).unwrap()) {
            let gone = paths_in(&paragraph).filter(|path| !top.join(path).exists());
            wrong.extend(gone.map(|path| format!("{}: `{path}` does not exist", page.display())));
            for text in paragraph.split('`').step_by(2) {
                let links = text.split("](").skip(1);
                let links = links.filter_map(|rest| rest.split_once(')'));
                wrong.extend(links.filter_map(|(link, _)| broken(&page, link)));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
