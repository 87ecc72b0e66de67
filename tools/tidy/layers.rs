//! Dependency rules. Cargo enforces them between crates, and these tests do so inside a crate.

use crate::source::{code, production, root, sources, top};
use std::fs;
use std::path::Path;

/// The modules of a crate, lowest layer first. Each imports only from lower layers. Modules that aren't listed are on top.
const LAYERS: &[(&str, &[&[&str]])] = &[
    (
        "store",
        &[
            &["storage", "auth"],
            &["mvcc", "lease"],
            &["history"],
            &["state_machine", "watch", "backup"],
        ],
    ),
    ("server", &[&["loops"], &["api"], &["http", "start"]]),
    ("commands/kubectl", &[&["kubernetes"]]),
];

/// Names that may only appear in certain directories. `dev` and `init` never run inside a member, so the simulation
/// doesn't have to replace their I/O.
const CONFINED: &[(&str, &[&str])] = &[
    ("rocksdb", &["store/storage"]),
    ("rustls::", &["base/tls"]),
    ("tokio::net", &["base/env", "commands/dev"]),
    ("std::net::Tcp", &["base/env"]),
    ("std::fs", &["base/env", "commands/dev", "commands/init"]),
    ("std::thread", &["base/env"]),
    ("SystemTime", &["base/env"]),
    ("rand::", &["base/env", "commands/dev", "commands/init"]),
];

#[test]
fn modules_import_only_from_lower_layers() {
    let mut wrong = Vec::new();
    for (name, layers) in LAYERS {
        for (height, modules) in layers.iter().enumerate() {
            let lower = layers[..height].concat();
            for module in *modules {
                let directory = root().join(name).join(module);
                assert!(directory.is_dir(), "{} is gone", directory.display());
                for path in production().iter().filter(|it| it.starts_with(&directory)) {
                    for (number, line) in code(path) {
                        let upward =
                            imports(&line).filter(|it| it != module && !lower.contains(it));
                        wrong.extend(upward.map(|it| {
                            format!("{}:{number}: {module} imports {it}", path.display())
                        }));
                    }
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The word after each `crate::`.
fn imports(line: &str) -> impl Iterator<Item = &str> {
    let paths = line.split("crate::").skip(1);
    paths.filter_map(|path| {
        path.split(|c: char| !c.is_alphanumeric() && c != '_')
            .next()
    })
}

#[test]
fn io_and_system_apis_are_used_only_in_their_designated_modules() {
    let mut wrong = Vec::new();
    for path in production() {
        for (number, line) in code(&path) {
            for (word, places) in CONFINED {
                let allowed = || places.iter().any(|it| path.starts_with(root().join(it)));
                if line.contains(word) && !allowed() {
                    wrong.push(format!(
                        "{}:{number}: {word:?} outside {places:?}",
                        path.display()
                    ));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// A member that is embedded in another program notices a task's panic only if `env::tasks` started the task.
#[test]
fn members_start_their_tasks_in_one_place() {
    let crates = [
        "base",
        "store",
        "raft",
        "directory",
        "node",
        "server",
        "companions",
    ]
    .map(|it| root().join(it));
    let mut files = production();
    files.retain(|path| {
        crates.iter().any(|it| path.starts_with(it)) && !path.ends_with("env/tasks.rs")
    });
    for path in files {
        for (number, line) in code(&path) {
            for name in [
                "tokio::spawn",
                "task::spawn;",
                "runtime.spawn(",
                "JoinSet",
                "TokioExecutor",
            ] {
                assert!(
                    !line.contains(name),
                    "{}:{number}: use env::tasks, not {name}",
                    path.display()
                );
            }
        }
    }
}

/// The simulator replaces libc's symbols, and the supervisor calls seccomp. The compiler denies `unsafe` everywhere else.
#[test]
fn only_two_files_in_the_test_harness_allow_unsafe_code() {
    let lint = concat!("unsafe", "_code");
    let directories = ["cluster-tests", "proto", "src", "tests/it", "tools"];
    let mut allowing: Vec<_> = directories
        .iter()
        .flat_map(|directory| sources(&top().join(directory)))
        .filter(|path| {
            fs::read_to_string(path)
                .unwrap()
                .split(|c: char| !c.is_alphanumeric() && c != '_')
                .any(|word| word == lint)
        })
        .map(|path| path.strip_prefix(top()).unwrap().to_owned())
        .collect();
    allowing.sort();
    let expected = [
        "cluster-tests/runs/supervisor/seccomp.rs",
        "cluster-tests/src/bin/quorate-sim/shim.rs",
    ];
    assert_eq!(allowing, expected.map(Path::new));
}

/// Without `[lints] workspace = true`, a crate would escape the rule above and every other lint.
#[test]
fn every_directory_in_src_is_a_crate_with_the_shared_lints() {
    let groups = [root(), root().join("commands"), root().join("companions")];
    let entries = groups.iter().flat_map(|it| fs::read_dir(it).unwrap());
    let entries = entries.map(|it| it.unwrap().path());
    let directories = entries.filter(|it| it.is_dir() && !groups.contains(it));
    for directory in directories.filter(|it| !it.ends_with("proptest-regressions")) {
        let manifest = fs::read_to_string(directory.join("Cargo.toml")).unwrap_or_default();
        let inherits = manifest.contains("[lints]\nworkspace = true");
        assert!(inherits, "{}", directory.display());
    }
}
