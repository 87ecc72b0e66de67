//! Checks that feature levels below `FLOOR`, the lowest that serves writes, appear only in the rules for old entries
//! and in the decoders.

use crate::source::{code, production, root};
use std::collections::BTreeSet;

const FLOOR: u32 = 14;

const OLD_RULES: &str = "store/mvcc/cluster/old_rules.rs";

const DECODERS: &[&str] = &["store/mvcc/store/head.rs"];

/// Files in which "level" refers to RocksDB, a cgroup or pacing, and not to a feature level.
const OTHER_LEVELS: &[&str] = &[
    "base/env/cgroup.rs",
    "node/pacing/flood.rs",
    "store/storage/salvage/mod.rs",
    "store/storage/small_files.rs",
];

/// What can stand between a level and a number. Longer ones come first.
const OPERATORS: &[&str] = &["<=", ">=", "==", "!=", "<", ">", "=", ":", "("];

/// Whether the code mentions a feature level below the floor. It only recognizes the usual names, so it can miss cases.
fn names_an_old_level(code: &str) -> bool {
    let code = String::from_iter(code.split_whitespace()).to_lowercase();
    let starts_with_old = |text: &str| {
        let digits = text.split(|it: char| !it.is_ascii_digit()).next();
        digits
            .and_then(|it| it.parse().ok())
            .is_some_and(|it: u32| it < FLOOR)
    };
    let is_next_to_number = code.split("level").skip(1).any(|after| {
        let after = after.strip_prefix("()").unwrap_or(after);
        let operand = OPERATORS.iter().find_map(|it| after.strip_prefix(it));
        operand.is_some_and(starts_with_old)
    });
    is_next_to_number || code.contains("feature_level::floor-")
}

#[test]
fn old_levels_are_recognized() {
    for (code, expected) in [
        ("if store.level() >= 8 {", true),
        ("head.level < 13", true),
        ("const AUTH: FeatureLevel = 2;", true),
        ("txn.raise_level(6)", true),
        ("Command::RaiseLevel { level: 1 }", true),
        ("level > feature_level::FLOOR - 1", true),
        ("const FLOOR: FeatureLevel = 14;", false),
        ("store.level() >= feature_level::LOGOUT", false),
    ] {
        assert_eq!(names_an_old_level(code), expected, "{code}");
    }
}

#[test]
fn only_the_old_rules_and_the_decoders_name_a_level_below_the_floor() {
    let mut naming = BTreeSet::new();
    for path in production() {
        let text: String = code(&path).into_iter().map(|(_, line)| line).collect();
        if names_an_old_level(&text) {
            naming.insert(path.strip_prefix(root()).unwrap().display().to_string());
        }
    }
    let listed = [OLD_RULES].iter().chain(DECODERS).chain(OTHER_LEVELS);
    assert_eq!(naming, listed.map(|it| (*it).to_owned()).collect());
}

#[test]
fn old_rules_export_no_level() {
    for (number, line) in code(&root().join(OLD_RULES)) {
        let is_exported = line.starts_with("pub") && line.contains(": FeatureLevel =");
        assert!(
            !is_exported,
            "{OLD_RULES}:{number}: export a predicate instead"
        );
    }
}
