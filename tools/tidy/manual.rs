//! Checks the manual's contents, and the links to it that users see.

use crate::docs::{anchor, broken};
use crate::source::{files, top};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// Released programs, packages and charts send their users here.
const RELEASED_LINKS: &[&str] = &[
    "backup.md",
    "compatibility.md",
    "helm-chart.md#the-root-password",
    "helm-chart.md#turn-on-peer-tls",
    "installing.md",
    "moving-from-etcd.md",
    "operations.md",
];

fn read(page: &str) -> String {
    fs::read_to_string(top().join("docs").join(page)).unwrap()
}

fn is_page(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

fn linked_pages(text: &str) -> BTreeSet<String> {
    let links = text.split("](").skip(1);
    links
        .map(|rest| rest.split([')', '#']).next().unwrap().to_owned())
        .collect()
}

/// The pages under a heading of the contents.
fn group(name: &str) -> BTreeSet<String> {
    let contents = read("README.md");
    let (_, rest) = contents.split_once(&format!("\n## {name}\n")).unwrap();
    linked_pages(rest.split("\n## ").next().unwrap())
}

/// The manual pages that `text` refers to, by their path in the repository or as installed. A heading is included if it
/// is given as an anchor, or quoted before the path, as in `"Heading" in PATH`.
fn printed_links(text: &str) -> Vec<String> {
    let text = text
        .replace("/usr/share/doc/quorate/", "docs/")
        .replace(".md.gz", ".md")
        .replace('\\', "");
    let mut links = Vec::new();
    for (at, prefix) in text.match_indices("docs/") {
        let mut words =
            text[at + prefix.len()..].split(|c: char| !c.is_alphanumeric() && !"-_.#".contains(c));
        let link = words.next().unwrap().trim_end_matches('.');
        if is_page(Path::new(link.split('#').next().unwrap())) {
            let quoted = text[..at]
                .strip_suffix("\" in ")
                .and_then(|it| it.rsplit_once('"'));
            links.push(match quoted {
                Some((_, heading)) => format!("{link}#{}", anchor(heading)),
                None => link.to_owned(),
            });
        }
    }
    links
}

#[test]
fn every_page_is_in_the_contents() {
    let docs = top().join("docs");
    let mut listed = linked_pages(&read("README.md"));
    listed.insert("README.md".to_owned());
    let mut missing = files(&docs);
    missing.retain(|path| is_page(path) && !listed.iter().any(|page| docs.join(page) == *path));
    assert!(missing.is_empty(), "add {missing:?} to docs/README.md");
}

#[test]
fn fix_pages_open_with_the_symptom_and_the_risk() {
    for page in group("Fix") {
        let text = read(&page);
        let mut paragraphs = text.split("\n\n").skip(1);
        for opening in ["**Symptom:**", "**You can lose**"] {
            assert!(
                paragraphs.next().is_some_and(|it| it.starts_with(opening)),
                "docs/{page} must open with {opening}"
            );
        }
    }
}

#[test]
fn printed_links_are_found_in_every_form() {
    let text = r#"See docs/a.md#b. Or \"The key\" in docs/c.md, /usr/share/doc/quorate/d.md.gz, etcd.io/docs/latest"#;
    assert_eq!(printed_links(text), ["a.md#b", "c.md#the-key", "d.md"]);
}

#[test]
fn printed_links_exist() {
    let contents = top().join("docs/README.md");
    let is_broken = |link: &str| broken(&contents, link).is_some();
    for link in RELEASED_LINKS {
        assert!(!is_broken(link), "a release refers to docs/{link}");
    }
    let directories = ["src", "packaging", "scripts", "cluster-tests"];
    for file in directories.iter().flat_map(|it| files(&top().join(it))) {
        let mut links = printed_links(&String::from_utf8_lossy(&fs::read(&file).unwrap()));
        // The Debian package installs the changelog under this name.
        links.retain(|link| link != "releases.md" && is_broken(link));
        assert!(
            links.is_empty(),
            "{}: the manual has no {links:?}",
            file.display()
        );
    }
}
