//! The supervised programs are the shell and coreutils.

use super::*;
use crate::cluster::process;
use crate::wait::until_ok;
use rand::SeedableRng as _;
use std::collections::BTreeSet;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Writes 1,024 synced bytes of `a`.
const SYNCED: &str = "printf %1024s | tr ' ' a > f && sync f";

struct Shell {
    process: Process,
    supervisor: Supervisor,
    data: PathBuf,
    _dir: tempfile::TempDir,
}

impl Shell {
    fn new(script: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().canonicalize().unwrap().join("data");
        std::fs::create_dir(&data).unwrap();
        let arguments = vec!["-c".into(), format!("cd {} && {script}", data.display())];
        let mut process = process::new("/bin/sh".into(), arguments, dir.path().join("log"));
        Self {
            supervisor: Supervisor::attach(&mut process, data.clone()).unwrap(),
            process,
            data,
            _dir: dir,
        }
    }

    async fn succeeds(&mut self) -> bool {
        self.process.start().unwrap();
        let status = process::exit_status(&mut self.process, TIMEOUT).await;
        status.unwrap().success()
    }

    fn file(&self) -> String {
        std::fs::read_to_string(self.data.join("f")).unwrap()
    }
}

/// The first byte of each sector of `f`, after the script and a power cut, for many seeds.
async fn after_power_cuts(script: &str) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    for seed in 0..60 {
        let mut shell = Shell::new(script);
        assert!(shell.succeeds().await);
        let random = &mut StdRng::seed_from_u64(seed);
        shell.supervisor.cut_power(random).unwrap();
        seen.insert(shell.file().chars().step_by(512).collect());
    }
    seen
}

fn set(outcomes: &[&str]) -> BTreeSet<String> {
    outcomes.iter().map(|it| (*it).to_owned()).collect()
}

#[tokio::test]
async fn calls_in_the_data_directory_are_listed_with_numbers_in_file_names_masked() {
    let mut shell =
        Shell::new("echo a > t12.tmp && sync t12.tmp && mv t12.tmp f && cat f > ../other && rm f");
    shell.supervisor.begin(None);
    assert!(shell.succeeds().await);
    let steps: Vec<String> = shell
        .supervisor
        .steps()
        .iter()
        .map(Step::to_string)
        .collect();
    assert_eq!(
        steps,
        [
            "create *.tmp",
            "write *.tmp",
            "sync *.tmp",
            "rename to f",
            "delete f"
        ]
    );
}

#[tokio::test]
async fn failpoint_blocks_or_fails_the_selected_system_call() {
    for (fails, expected) in [(false, "1"), (true, "13")] {
        let mut shell = Shell::new("for n in 1 2 3; do printf $n >> f; done");
        let (call, file) = ("write", "f".to_owned());
        shell.supervisor.begin(Some(Failpoint {
            step: Step { call, file },
            occurrence: 2,
            fails,
        }));
        shell.process.start().unwrap();
        let is_over = async || {
            let has_ended = shell.process.pid().is_none();
            anyhow::ensure!(shell.supervisor.is_hit() && has_ended == fails);
            Ok(())
        };
        until_ok("the failpoint", TIMEOUT, is_over).await.unwrap();
        shell.process.kill();
        assert_eq!(shell.file(), expected);
    }
}

#[tokio::test]
async fn disk_fault_fails_only_the_matching_calls() {
    for (disk_fault, script, succeeds) in [
        (DiskFault::WriteError, "echo a > f", false),
        (DiskFault::WriteError, "echo a > ../other", true),
        (DiskFault::SyncError, "echo a > f", true),
        (DiskFault::SyncError, SYNCED, false),
        (DiskFault::Full, "echo a > f", false),
        (DiskFault::Slow { ms: 5 }, SYNCED, true),
    ] {
        let mut shell = Shell::new(script);
        shell.supervisor.set_disk_fault(Some(disk_fault));
        assert_eq!(shell.succeeds().await, succeeds, "{disk_fault:?}: {script}");
    }
}

#[tokio::test]
async fn a_power_cut_keeps_what_was_synced() {
    assert_eq!(after_power_cuts(SYNCED).await, set(&["aa"]));
    let durable = "printf %1024s | tr ' ' a | dd of=f oflag=dsync";
    assert_eq!(after_power_cuts(durable).await, set(&["aa"]));
}

#[tokio::test]
async fn write_survives_a_power_cut_only_if_earlier_writes_to_its_sector_do() {
    let seen = after_power_cuts("printf a > f && printf b >> f").await;
    assert_eq!(seen, set(&["", "a"]));
}

#[tokio::test]
async fn a_power_cut_may_undo_any_unsynced_sector() {
    let script = format!("{SYNCED} && printf %1024s | tr ' ' b | dd of=f conv=notrunc");
    assert_eq!(
        after_power_cuts(&script).await,
        set(&["aa", "ab", "ba", "bb"])
    );
    let script = format!("{SYNCED} && mv f g && printf b >> g && mv g f");
    assert_eq!(after_power_cuts(&script).await, set(&["aa", "aab"]));
}
