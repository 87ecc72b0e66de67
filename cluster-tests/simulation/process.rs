//! Runs one seed in its own process, and returns a summary even if the process dies.
//!
//! This keeps one seed's state from affecting the next, and turns an abort, a panic or a hang into an ordinary finding
//! with a seed.

use super::args::Run;
use super::summary::{Summary, kind};
use anyhow::{Context as _, Result, ensure};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};
use tokio::process::Command;
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

/// A process counts as hung once it has used this many CPU-seconds per simulated second, plus `GRACE`. Wall time is no
/// guide, because the machine may be busy.
const SLOWEST: u32 = 4;
/// The extra CPU time for a cluster that never recovers. Such a run is simulated for several more minutes, during which
/// a debug build is slower than real time.
const GRACE: Duration = Duration::from_secs(300);
/// A process also counts as hung if it uses no CPU for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The kernel's clock ticks per second, the unit of CPU times in `/proc`.
const TICKS: u64 = 100;
/// How many of a dead process's last lines are reported.
const LAST_LINES: usize = 8;
/// If this environment variable is set, the [`scratch`] directory isn't deleted, so the members' files can be
/// inspected.
const KEEP: &str = "QUORATE_SIM_KEEP";
/// The environment variable that names the bug to plant in the members.
pub const CANARY: &str = "QUORATE_CANARY";
/// The environment variable that overrides the simulator's path.
const SIMULATOR: &str = "QUORATE_SIM_BIN";

/// The directory for the members' files of process `pid`. It is in memory if the machine has `/dev/shm`.
pub fn scratch(pid: u32) -> PathBuf {
    let memory = Path::new("/dev/shm");
    let base = if memory.is_dir() {
        memory.to_owned()
    } else {
        std::env::temp_dir()
    };
    base.join(format!("quorate-sim-{pid}"))
}

/// A directory that is erased when this is dropped, unless [`KEEP`] is set.
#[derive(Debug)]
pub struct Scratch(pub PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        if std::env::var_os(KEEP).is_none() && self.0.exists() {
            std::fs::remove_dir_all(&self.0).unwrap_or_default();
        }
    }
}

/// The simulator binary.
#[derive(Clone, Debug)]
pub struct Simulator {
    path: PathBuf,
    /// Identifies the binary and its planted bug. A pass counts only for the build that ran it.
    pub build: String,
    /// The bug that is planted in its members.
    pub canary: Option<String>,
}

/// A run's summary and its other output lines.
pub type Ended = (Summary, Vec<String>);

/// The output that a run produces in addition to its summary.
#[derive(Clone, Debug, Default)]
pub struct RunOutput {
    /// Whether to print the plan, the verdict and the coverage.
    pub lines: bool,
    /// The directory for the recording and the report.
    pub report: Option<PathBuf>,
    /// Whether to save the recording and the report only if the run fails.
    pub only_failed: bool,
}

impl Simulator {
    /// Finds the simulator at `path`, at the path in the environment, or next to this program. If `canary` is `None`,
    /// the environment can name the bug to plant.
    pub fn find(path: Option<&Path>, canary: Option<&str>) -> Result<Self> {
        let found = Self::healthy(path)?;
        let planted = std::env::var(CANARY).ok().filter(|name| !name.is_empty());
        Ok(match canary.map(str::to_owned).or(planted) {
            None => found,
            Some(canary) => found.planted(&canary),
        })
    }

    /// Like `find`, but never plants a bug.
    pub fn healthy(path: Option<&Path>) -> Result<Self> {
        let named = || std::env::var_os(SIMULATOR).map(PathBuf::from);
        let path = match path.map(Path::to_owned).or_else(named) {
            Some(path) => path,
            None => {
                let here = std::env::current_exe().context("where this program is")?;
                here.with_file_name("quorate-sim")
            }
        };
        ensure!(
            path.is_file(),
            "there is no {}: scripts/simulate builds it",
            path.display()
        );
        let program = std::fs::read(&path).with_context(|| format!("read {}", path.display()))?;
        Ok(Self {
            path,
            build: format!("{:016x}", xxh3_64(&program)),
            canary: None,
        })
    }

    /// The same simulator with this bug planted.
    pub fn planted(&self, canary: &str) -> Self {
        Self {
            path: self.path.clone(),
            build: format!("{}+{canary}", self.build),
            canary: Some(canary.to_owned()),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Runs one seed in a new process.
    pub async fn run(&self, run: &Run, output: &RunOutput) -> Result<Ended> {
        let mut command = Command::new(&self.path);
        command.args(["run", "--seed", &run.seed.to_string()]);
        command.args(["--seconds", &run.seconds.to_string()]);
        command.args(&run.wishes);
        if output.lines {
            command.arg("--tell");
        }
        if let Some(report) = &output.report {
            command.arg("--report").arg(report);
        }
        if output.only_failed {
            command.arg("--only-failed");
        }
        // Use a separate process group, so that only the sweep gets Ctrl-C.
        command
            .env(CANARY, self.canary.as_deref().unwrap_or_default())
            // Faults cause many errors, and a backtrace for each is expensive. Panics still get one.
            .env("RUST_LIB_BACKTRACE", "0")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true);
        let child = command.spawn().context("start the simulator")?;
        // A process that is killed or aborts leaves its members' files behind, so remove them here.
        let scratch = child.id().map(|pid| Scratch(scratch(pid)));
        let cpu_limit = GRACE + Duration::from_secs(run.seconds) * SLOWEST;
        let hangs = hangs(child.id(), cpu_limit);
        let ended = tokio::select! {
            ended = child.wait_with_output() => Ok(ended.context("wait for the simulator")?),
            why = hangs => Err(why),
        };
        drop(scratch);
        let (mut summary, lines) = match ended {
            Err(why) => (
                failed("hang".to_owned(), format!("hang: {why}")),
                Vec::new(),
            ),
            Ok(output) => read(&output),
        };
        summary.seed = run.seed;
        summary.asked_seconds = run.seconds;
        summary.wishes.clone_from(&run.wishes);
        summary.build.clone_from(&self.build);
        Ok((summary, lines))
    }
}

/// Waits until the process appears to hang, and returns the reason. Never returns if the process exits.
async fn hangs(pid: Option<u32>, cpu_limit: Duration) -> String {
    let (mut known, mut since) = (Duration::ZERO, Instant::now());
    while let Some(used) = pid.and_then(cpu_time) {
        if used > cpu_limit {
            return format!("the process has used a processor for {cpu_limit:?} and did not end");
        }
        if used > known {
            (known, since) = (used, Instant::now());
        } else if since.elapsed() > IDLE_TIMEOUT {
            return format!("the process did nothing for {IDLE_TIMEOUT:?}");
        }
        sleep(POLL_INTERVAL).await;
    }
    std::future::pending().await
}

/// The CPU time that the process has used, or `None` if it is gone.
fn cpu_time(pid: u32) -> Option<Duration> {
    let line = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Skip the program's name, which can contain any character. See proc(5).
    let (_, fields) = line.rsplit_once(") ")?;
    let mut fields = fields.split(' ').skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    let used = ticks()? + ticks()?;
    Some(Duration::from_millis(used * 1000 / TICKS))
}

fn failed(property: String, why: String) -> Summary {
    Summary {
        failed: vec![why],
        broken: vec![property],
        ..Summary::default()
    }
}

/// Parses the output of a finished process. The last line is its summary, unless it died first.
fn read(output: &Output) -> Ended {
    let said = String::from_utf8_lossy(&output.stdout);
    let mut lines: Vec<String> = said.lines().map(str::to_owned).collect();
    if let Some(summary) = lines.last().and_then(|it| serde_json::from_str(it).ok()) {
        lines.pop();
        return (summary, lines);
    }
    let error_output = String::from_utf8_lossy(&output.stderr);
    let why = format!(
        "the process ended ({}): {}",
        output.status,
        last_lines(&error_output)
    );
    let signal = output.status.signal();
    (failed(end_of(&error_output, signal), why), lines)
}

fn last_lines(error_output: &str) -> String {
    let lines: Vec<&str> = error_output.lines().collect();
    let from = lines.len().saturating_sub(LAST_LINES);
    lines.get(from..).unwrap_or_default().join(" | ")
}

/// Classifies an abnormal exit, so that the same bug always gets the same label: the panic's location, or else the
/// signal, or else the simulator's error message.
fn end_of(error_output: &str, signal: Option<i32>) -> String {
    let mut places = error_output
        .lines()
        .filter_map(|line| line.split_once("panicked at "));
    if let Some((_, place)) = places.next_back() {
        return format!("panic at {}", place.trim_end_matches(':'));
    }
    match signal {
        Some(signal) => format!("signal {signal}"),
        None => {
            let said = error_output
                .lines()
                .find_map(|it| it.strip_prefix("Error: "));
            format!("error: {}", kind(said.unwrap_or("it said nothing")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output(status: i32, stdout: &str, stderr: &str) -> Output {
        Output {
            status: std::process::ExitStatus::from_raw(status),
            stdout: stdout.as_bytes().to_vec(),
            stderr: stderr.as_bytes().to_vec(),
        }
    }

    #[test]
    fn every_kind_of_exit_yields_a_summary() {
        let summary = Summary {
            passed: true,
            operations: 9,
            ..Summary::default()
        };
        let line = serde_json::to_string(&summary).unwrap();
        let (read_again, lines) = read(&output(0, &format!("PASSED: well\n{line}\n"), ""));
        assert_eq!(
            (read_again, lines),
            (summary, vec!["PASSED: well".to_owned()])
        );

        let panicked = "thread 'simulation' panicked at src/raft/log.rs:12:5:\noh\nabort";
        let (aborted, _) = read(&output(6, "", panicked));
        assert_eq!(aborted.broken, ["panic at src/raft/log.rs:12:5"]);
        assert!(!aborted.passed && aborted.failed[0].contains("oh | abort"));
        assert_eq!(read(&output(9, "", "")).0.broken, ["signal 9"]);
        let said = "Error: the run did not end: 30 s were planned\n\nCaused by: x";
        let (errored, _) = read(&output(256, "half a line", said));
        assert_eq!(errored.broken, ["error: the run did not end"]);
    }

    #[test]
    fn cpu_time_grows_while_a_process_runs() {
        let before = cpu_time(std::process::id()).unwrap();
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_millis(300) {
            std::hint::spin_loop();
        }
        let after = cpu_time(std::process::id()).unwrap();
        assert!(after > before && after - before < Duration::from_secs(60));
        assert_eq!(cpu_time(u32::MAX), None);
    }

    #[tokio::test]
    async fn only_a_live_process_over_its_cpu_limit_counts_as_hung() {
        let me = Some(std::process::id());
        let late = tokio::time::timeout(Duration::from_secs(5), hangs(me, Duration::ZERO));
        assert!(late.await.unwrap().contains("did not end"));
        let gone = tokio::time::timeout(Duration::from_millis(50), hangs(None, Duration::ZERO));
        assert!(gone.await.is_err());
    }

    #[tokio::test]
    async fn missing_or_silent_simulator_is_reported() {
        assert!(Simulator::find(Some(Path::new("/nowhere")), None).is_err());
        let canary = Simulator::find(Some(Path::new("/bin/true")), Some("stale-read")).unwrap();
        assert!(canary.build.ends_with("+stale-read"));
        let run = Run {
            seed: 4,
            seconds: 30,
            wishes: vec!["--nodes".to_owned(), "5".to_owned()],
        };
        let (summary, _) = canary.run(&run, &RunOutput::default()).await.unwrap();
        assert_eq!(summary.broken, ["error: it said nothing"]);
        assert_eq!((summary.seed, summary.wishes.len()), (4, 2));
    }
}
