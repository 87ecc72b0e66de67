//! The house's order, held by ordinary tests: floors, homes of words, and docs that name what exists.
#![allow(clippy::disallowed_methods, reason = "the test reads the source tree")]

mod cycles;

use std::fs;
use std::path::{Path, PathBuf};

/// Modules and the floor they live on. Imports go down only, and neighbours do not import each
/// other; floor 0 is common ground.
const FLOORS: &[(&str, u32)] = &[
    ("types", 0),
    ("proto", 0),
    ("config", 0),
    ("telemetry", 0),
    ("env", 0),
    ("sha256", 0),
    ("canary", 0),
    ("storage", 1),
    ("tls", 1),
    ("bbolt", 1),
    ("kubernetes", 1),
    ("rights", 1),
    ("mvcc", 2),
    ("lease", 2),
    ("state_machine", 3),
    ("watch", 3),
    ("backup", 3),
    ("archive", 3),
    ("raft", 4),
    ("node", 5),
    ("api", 6),
    ("client", 6),
    ("http", 7),
    ("start", 7),
    ("server", 8),
    ("ctl", 8),
    ("dev", 8),
    ("container", 9),
    ("program", 10),
];

/// Words that have one home: outside of it they are an error. `dev` stands around members and never in one, so no simulator
/// has to take its place.
const HOMES: &[(&str, &[&str])] = &[
    ("openraft", &["raft"]),
    ("rocksdb", &["storage"]),
    ("rustls::", &["tls"]),
    ("tokio::net", &["env", "dev"]),
    ("std::net::Tcp", &["env"]),
    ("std::fs", &["env", "dev"]),
    ("std::thread", &["env"]),
    ("SystemTime", &["env"]),
    ("rand::", &["env", "dev"]),
];

/// Files of the floors' tests may use what they like; a floor's own code may not.
fn is_test(path: &Path) -> bool {
    let name = path.file_name().unwrap().to_string_lossy();
    name == "tests.rs"
        || name.ends_with("_test.rs")
        || name.ends_with("_tests.rs")
        || path.components().any(|part| part.as_os_str() == "tests")
}

fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    found
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

/// The module a file belongs to: the first part of its path.
fn module(path: &Path) -> String {
    let relative = path.strip_prefix(root()).unwrap();
    let first = relative
        .components()
        .next()
        .unwrap()
        .as_os_str()
        .to_string_lossy()
        .into_owned();
    first.trim_end_matches(".rs").to_owned()
}

fn floor(module: &str) -> Option<u32> {
    FLOORS
        .iter()
        .find(|(name, _)| *name == module)
        .map(|(_, floor)| *floor)
}

/// Production code: without comments, and without the unit tests at the end of a file.
fn code(path: &Path) -> Vec<(usize, String)> {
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

fn production() -> Vec<PathBuf> {
    sources(&root())
        .into_iter()
        .filter(|path| !is_test(path))
        .collect()
}

#[test]
fn imports_go_down_only() {
    let mut wrong = Vec::new();
    for path in production() {
        let here = module(&path);
        let Some(my_floor) = floor(&here) else {
            continue;
        };
        for (number, line) in code(&path) {
            for part in line.split("crate::").skip(1) {
                let word: String = part
                    .chars()
                    .take_while(|c| c.is_alphanumeric() || *c == '_')
                    .collect();
                let Some(their_floor) = floor(&word) else {
                    continue;
                };
                if word != here && their_floor >= my_floor && their_floor != 0 {
                    wrong.push(format!(
                        "{}:{number}: {here} imports {word}",
                        path.display()
                    ));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn words_stay_at_home() {
    let mut wrong = Vec::new();
    for path in production() {
        let here = module(&path);
        if here == "tidy" {
            continue;
        }
        for (number, line) in code(&path) {
            for (word, homes) in HOMES {
                if line.contains(word) && !homes.contains(&here.as_str()) {
                    wrong.push(format!(
                        "{}:{number}: {word:?} outside {homes:?}",
                        path.display()
                    ));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_module_has_a_floor() {
    for path in production() {
        let here = module(&path);
        let exempt = ["lib", "main", "main_canaries", "tidy"].contains(&here.as_str());
        assert!(
            exempt || floor(&here).is_some(),
            "{} has no floor in tidy/mod.rs",
            path.display()
        );
    }
}

/// `unsafe` has two homes, both in the laboratory: libc's symbols in the simulator, and the supervisor's seccomp calls. That
/// crate has the workspace's lints word for word, except `deny` for `forbid`, which nothing could allow.
#[test]
fn unsafe_stays_in_the_laboratory() {
    let homes = [
        "cluster-tests/src/bin/quorate-sim/shim.rs",
        "cluster-tests/src/supervisor/seccomp.rs",
    ];
    let top = Path::new(env!("CARGO_MANIFEST_DIR"));
    let laboratory = sources(&top.join("cluster-tests"));
    let mut allowing: Vec<_> = laboratory
        .iter()
        .filter(|path| fs::read_to_string(path).unwrap().contains("unsafe_code"))
        .map(|path| path.strip_prefix(top).unwrap().to_owned())
        .collect();
    allowing.sort();
    assert_eq!(allowing, homes.map(Path::new));
    let lints = |manifest: &str, from: &str| -> Vec<String> {
        let text = fs::read_to_string(top.join(manifest)).unwrap();
        let lines = text
            .lines()
            .skip_while(|line| *line != format!("[{from}.rust]"));
        let ours = |line: &&str| !line.starts_with('[') || line.starts_with(&format!("[{from}."));
        let lines = lines.take_while(ours).map(|line| line.replace(from, ""));
        lines.filter(|line| !line.is_empty()).collect()
    };
    let mut expected = lints("Cargo.toml", "workspace.lints");
    assert_eq!(expected[1], "unsafe_code = \"forbid\"");
    "unsafe_code = \"deny\"".clone_into(&mut expected[1]);
    assert_eq!(lints("cluster-tests/Cargo.toml", "lints"), expected);
}

/// Where a path in the docs may begin, if it is one of this repository.
const PLACES: &[&str] = &[
    "src/",
    "proto/",
    "rig/",
    "scripts/",
    "tests/",
    "cluster-tests/",
    "docs/",
    "packaging/",
];

/// A page's text without its blocks of code, a paragraph each.
fn paragraphs(page: &str) -> Vec<String> {
    let blocks = page.split("\n```").step_by(2);
    let paragraphs = blocks.flat_map(|text| text.split("\n\n"));
    paragraphs.map(str::to_owned).collect()
}

/// What a heading is called in a link, as GitHub does it.
fn anchor(heading: &str) -> String {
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

/// What is wrong with a link that stands on `page`, unless it leads out of the repository.
fn broken(page: &Path, link: &str) -> Option<String> {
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

/// The paths of this repository that a text has in backticks: the file of a command or an item, the directory of a pattern.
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
fn what_comments_name_exists() {
    let top = Path::new(env!("CARGO_MANIFEST_DIR"));
    let directories = [
        "src",
        "proto",
        "rig",
        "tests/it",
        "benches",
        "cluster-tests",
    ];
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
fn what_the_docs_name_exists() {
    let top = Path::new(env!("CARGO_MANIFEST_DIR"));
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
