//! Adds graceful termination and resource measurements to `Process`. That type lacks them because it is shared with
//! `quorate dev`, which doesn't need them.
//!
//! No child process outlives this program. [`new`] starts each one through `setpriv --pdeathsig`, so the kernel kills
//! it when this program exits for any reason.

use super::members::ENDED_BY_ITSELF;
use super::throttle::Throttle;
use crate::wait::{Attempt, until};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{SIGKILL, killpg};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
pub use quorate_fault_injection::process::Process;
use quorate_fault_injection::process_handle::Signal;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

/// The unit of /proc's CPU times: USER_HZ is 100 on every architecture Linux still runs on.
const TICK: Duration = Duration::from_millis(10);
const PAGE_BYTES: u64 = 4096;

/// Creates a process that dies when this program does.
pub fn new(binary: PathBuf, arguments: Vec<String>, log: PathBuf) -> Process {
    Process::new(binary, arguments, log).killed_with_parent()
}

/// Sends SIGTERM and waits for the process to exit. Does nothing if it isn't running.
///
/// If it is still running after `limit`, it is killed and the call fails.
pub async fn terminate(process: &mut Process, limit: Duration) -> Result<()> {
    if process.pid().is_none() {
        return Ok(());
    }
    if process.is_paused() {
        process.resume()?;
    }
    let group = process.pid();
    process.reaped().signal(Signal::TERM)?;
    let ended = until(
        "the process to end on SIGTERM",
        limit,
        async || match process.pid() {
            None => Attempt::Ready(()),
            Some(pid) => Attempt::NotYet(format!("process {pid} runs")),
        },
    );
    let ended = ended.await;
    process.kill();
    end_group(group);
    ended
}

/// Fails if a member's log mentions a panic. Checking for exits isn't enough, because a fault can excuse an exit, and a
/// kill or a restart can hide one.
pub fn check_no_panic(log: &Path) -> Result<()> {
    let file = match std::fs::File::open(log) {
        // The member was never started.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        file => file.with_context(|| format!("read {}", log.display()))?,
    };
    for line in BufReader::new(file).split(b'\n') {
        let line = line.with_context(|| format!("read {}", log.display()))?;
        let line = String::from_utf8_lossy(&line);
        ensure!(
            !line.contains("panicked"),
            "it {ENDED_BY_ITSELF}; {} says: {line}",
            log.display()
        );
    }
    Ok(())
}

/// Kills the process, and waits until its child processes are gone too. A store's wrapper script can otherwise leave
/// the real server running, still holding a lock or about to write.
pub fn kill(process: &mut Process) {
    let group = process.identity().pid();
    process.kill();
    end_group(group);
}

/// Kills the process group and waits for it to disappear. Gives up after a second, because init can be slow to reap
/// orphans.
fn end_group(group: Option<u32>) {
    let Some(group) = group.and_then(|id| i32::try_from(id).ok()) else {
        return;
    };
    let begun = std::time::Instant::now();
    while killpg(Pid::from_raw(group), SIGKILL).is_ok() && begun.elapsed() < Duration::from_secs(1)
    {
        waitpid(Pid::from_raw(-group), Some(WaitPidFlag::WNOHANG)).ok();
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Waits for the process to exit on its own.
pub async fn exit_status(process: &mut Process, limit: Duration) -> Result<ExitStatus> {
    let has_ended = process.exit_status().is_some();
    let was_running = has_ended || process.identity().pid().is_some();
    ensure!(was_running, "it was not running");
    until("the process to exit", limit, async || {
        match process.exit_status() {
            None => Attempt::NotYet("it runs".to_owned()),
            Some(status) => Attempt::from_result(status.context("ask for its end")),
        }
    })
    .await
}

/// Runs a program to completion and returns its output.
///
/// Fails if the program fails, or has to be killed because it exceeds `limit`.
pub async fn run(
    binary: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    limit: Duration,
) -> Result<String> {
    let words = arguments.join(" ");
    if log.exists() {
        std::fs::remove_file(&log).context("erase what was said before")?;
    }
    let mut process = new(binary, arguments, log);
    process.start()?;
    let ended = exit_status(&mut process, limit).await;
    let said = std::fs::read_to_string(process.log()).context("read what it said")?;
    let status = ended.with_context(|| format!("{words}: {said}"))?;
    ensure!(status.success(), "{words}: {status}; {said}");
    Ok(said)
}

/// Limits the process to `percent` (1 to 99) of a CPU until the returned guard is dropped.
pub fn throttle(process: &Process, percent: u32) -> Throttle {
    Throttle::new(process.identity(), percent)
}

/// The user and system CPU time that all threads of the process have used so far.
pub fn cpu_time(process: &mut Process) -> Result<Duration> {
    cpu_time_of(&process.pid().context("it does not run")?.to_string())
}

/// CPU time by thread name. Threads with the same name are summed.
pub fn cpu_time_by_thread(process: &mut Process) -> Result<BTreeMap<String, Duration>> {
    let pid = process.pid().context("it does not run")?;
    let mut times = BTreeMap::new();
    for thread in std::fs::read_dir(format!("/proc/{pid}/task")).context("list threads")? {
        let thread = thread.context("list threads")?.path();
        // Skip a thread that has just exited.
        let Ok(name) = std::fs::read_to_string(thread.join("comm")) else {
            continue;
        };
        let Ok(time) = cpu_time_of(&format!("{pid}/task/{}", file_name(&thread))) else {
            continue;
        };
        *times.entry(name.trim_end().to_owned()).or_default() += time;
    }
    Ok(times)
}

/// Resident memory in bytes.
pub fn resident_bytes(process: &mut Process) -> Result<u64> {
    let pid = process.pid().context("it does not run")?;
    let statm = std::fs::read_to_string(format!("/proc/{pid}/statm")).context("read statm")?;
    let pages = statm
        .split_whitespace()
        .nth(1)
        .context("statm without a second field")?;
    Ok(pages.parse::<u64>().context("statm without numbers")? * PAGE_BYTES)
}

/// The highest resident memory so far, in bytes.
pub fn peak_resident_bytes(process: &mut Process) -> Result<u64> {
    let pid = process.pid().context("the process has exited")?;
    let status =
        std::fs::read_to_string(format!("/proc/{pid}/status")).context("read its status")?;
    let peak = status
        .split_whitespace()
        .skip_while(|word| *word != "VmHWM:")
        .nth(1);
    Ok(peak.context("the process has exited")?.parse::<u64>()? << 10)
}

/// CPU time of the current process.
pub fn own_cpu_time() -> Result<Duration> {
    cpu_time_of("self")
}

fn file_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// `pid` names a process (`1`) or a thread (`1/task/2`).
fn cpu_time_of(pid: &str) -> Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).context("read stat")?;
    // The second field, the command, is in parentheses and may hold anything.
    let (_, fields) = stat.rsplit_once(')').context("stat without a command")?;
    let ticks: u32 = fields
        .split_whitespace()
        .skip(11)
        .take(2)
        .map(str::parse::<u32>)
        .sum::<Result<u32, _>>()
        .context("stat without numbers")?;
    Ok(TICK * ticks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    fn sleeper(dir: &Path) -> Process {
        new("/bin/sleep".into(), vec!["600".into()], dir.join("log"))
    }

    #[tokio::test]
    async fn terminate_stops_a_paused_process() {
        let dir = tempfile::tempdir().unwrap();
        let mut process = sleeper(dir.path());
        process.start().unwrap();
        process.pause().unwrap();
        terminate(&mut process, Duration::from_secs(10))
            .await
            .unwrap();
        assert_eq!(process.pid(), None);
    }

    #[tokio::test]
    async fn exit_status_and_output_are_captured() {
        let dir = tempfile::tempdir().unwrap();
        let arguments = vec!["-c".into(), "echo word; exit 3".into()];
        let mut process = new("/bin/sh".into(), arguments, dir.path().join("log"));
        process.start().unwrap();
        let status = exit_status(&mut process, Duration::from_secs(10))
            .await
            .unwrap();
        assert_eq!(status.code(), Some(3));
        assert_eq!(std::fs::read_to_string(process.log()).unwrap(), "word\n");
    }

    #[tokio::test]
    async fn run_returns_output_on_success_and_failure() {
        let dir = tempfile::tempdir().unwrap();
        let run = |script: &str| {
            let arguments = vec!["-c".to_owned(), script.to_owned()];
            let limit = Duration::from_secs(10);
            run("/bin/sh".into(), arguments, dir.path().join("log"), limit)
        };
        assert_eq!(run("echo once").await.unwrap(), "once\n");
        assert_eq!(run("echo again").await.unwrap(), "again\n");
        let failed = run("echo why >&2; exit 3").await.unwrap_err().to_string();
        assert!(failed.contains("why"), "{failed}");
    }

    /// False until `setpriv` has executed `sleep`.
    fn is_sleep(pid: u32) -> bool {
        std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm == "sleep\n")
    }

    #[tokio::test]
    async fn child_dies_with_the_program_but_not_with_its_spawning_thread() {
        const INSIDE: &str = "CLUSTER_TESTS_DIES";
        if let Some(file) = std::env::var_os(INSIDE) {
            let file = PathBuf::from(file);
            let mut process = sleeper(file.parent().unwrap());
            let starter = std::thread::spawn(move || {
                process.start().unwrap();
                process
            });
            let mut process = starter.join().unwrap();
            let pid = process.pid().unwrap();
            while !is_sleep(pid) {
                std::thread::yield_now();
            }
            std::fs::write(file, pid.to_string()).unwrap();
            std::process::abort();
        }
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        // The test harness names each thread after its test.
        let thread = std::thread::current();
        let name = thread.name().unwrap();
        let mut program = Command::new(std::env::current_exe().unwrap());
        program
            .args([name, "--exact"])
            .env(INSIDE, &file)
            .stdout(Stdio::null());
        assert!(
            !program.status().unwrap().success(),
            "the child should abort"
        );
        let pid: u32 = std::fs::read_to_string(file).unwrap().parse().unwrap();
        until(
            "the process to die",
            Duration::from_secs(10),
            async || match is_sleep(pid) {
                false => Attempt::Ready(()),
                true => Attempt::NotYet("still running".to_owned()),
            },
        )
        .await
        .unwrap();
    }

    #[test]
    fn panic_before_a_restart_is_found_in_the_log() {
        let log = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&log, b"ready\n\xff\n").unwrap();
        check_no_panic(log.path()).unwrap();
        std::fs::write(&log, b"\xff\nthread 'apply' panicked at a.rs:1\nready\n").unwrap();
        let error = check_no_panic(log.path()).unwrap_err().to_string();
        assert!(error.ends_with("panicked at a.rs:1"), "{error}");
    }

    #[test]
    fn cpu_time_and_memory_are_measured() {
        let before = own_cpu_time().unwrap();
        let mut sum = 0_u64;
        while own_cpu_time().unwrap() < before + Duration::from_millis(30) {
            sum = sum.wrapping_add(std::hint::black_box(1));
        }
        let dir = tempfile::tempdir().unwrap();
        let mut process = sleeper(dir.path());
        process.start().unwrap();
        assert!(resident_bytes(&mut process).unwrap() > 0);
        assert!(cpu_time(&mut process).unwrap() < Duration::from_secs(5));
    }
}
