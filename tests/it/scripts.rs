//! The development scripts of released commits either still work or name their successor.

use std::path::Path;
use std::process::Command;

/// Every case ends before the script would build anything.
#[test]
fn retired_scripts_and_flags_say_what_replaces_them() {
    for (line, succeeds, expected) in [
        ("order --check", true, "Use scripts/release"),
        ("partition --help --packets", true, "through TCP proxies"),
        (
            "faults --wiring packets --only kill",
            false,
            "scripts/partition cuts them",
        ),
        (
            "faults --rounds=3 --only=hostile,grow",
            false,
            "--nemesis grow-and-shrink",
        ),
        ("faults --wiring=wires", false, "must be proxies or packets"),
    ] {
        let (name, arguments) = line.split_once(' ').unwrap();
        let script = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("scripts")
            .join(name);
        let output = Command::new(script)
            .args(arguments.split(' '))
            .output()
            .unwrap();
        assert_eq!(output.status.success(), succeeds, "{line}: {output:?}");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(expected), "{line}: {text}");
    }
}
