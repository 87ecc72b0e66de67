//! What the laboratory does with a member's process beyond what `quorate dev` does: it ends it politely,
//! and measures it.
//!
//! Nothing outlives the laboratory: a process that [`new`] made is started through `setpriv --pdeathsig`, so
//! the kernel kills it when this program ends, however that happens.

use super::throttle::Throttle;
use crate::wait::{Look, until};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{SIGKILL, killpg};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use quorate_rig::identity::Signal;
pub use quorate_rig::process::Process;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

/// The unit of /proc's CPU times: USER_HZ is 100 on every architecture Linux still runs on.
const TICK: Duration = Duration::from_millis(10);
const PAGE_BYTES: u64 = 4096;

/// A program that dies with this one.
pub fn new(binary: PathBuf, arguments: Vec<String>, log: PathBuf) -> Process {
    Process::new(binary, arguments, log).ending_with_us()
}

/// SIGTERM, and waits for the end. Fine if it does not run.
///
/// # Errors
/// It has not ended within `limit`; it is killed then.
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
            None => Look::Ready(()),
            Some(pid) => Look::NotYet(format!("process {pid} runs")),
        },
    );
    let ended = ended.await;
    process.kill();
    end_group(group);
    ended
}

/// Kills it, and waits until whatever it has started is gone too. A store's script may leave the real server behind, holding
/// a lock or about to write.
pub fn kill(process: &mut Process) {
    let group = process.identity().pid();
    process.kill();
    end_group(group);
}

/// Gives up after a second, in case an orphan belongs to an init that is slow to reap it.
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

/// Waits for it to end by itself.
///
/// # Errors
/// It still runs at the limit, or was never started.
pub async fn exit_status(process: &mut Process, limit: Duration) -> Result<ExitStatus> {
    let has_ended = process.exit_status().is_some();
    let was_running = has_ended || process.identity().pid().is_some();
    ensure!(was_running, "it was not running");
    until("the process to exit", limit, async || {
        match process.exit_status() {
            None => Look::NotYet("it runs".to_owned()),
            Some(status) => Look::from_result(status.context("ask for its end")),
        }
    })
    .await
}

/// Runs a program to its end, and answers all that it said.
///
/// # Errors
/// It failed, or did not end within `limit`; it is killed then.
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

/// It gets this much of the CPU, from 1 to 99 percent, until the answer is dropped.
pub fn throttle(process: &Process, percent: u32) -> Throttle {
    Throttle::new(process.identity(), percent)
}

/// CPU time used so far, all threads, user and system.
///
/// # Errors
/// It does not run.
pub fn cpu_time(process: &mut Process) -> Result<Duration> {
    cpu_time_of(&process.pid().context("it does not run")?.to_string())
}

/// CPU time of its threads, by their names: those that share one are added up.
///
/// # Errors
/// It does not run.
pub fn cpu_time_by_thread(process: &mut Process) -> Result<BTreeMap<String, Duration>> {
    let pid = process.pid().context("it does not run")?;
    let mut times = BTreeMap::new();
    for thread in std::fs::read_dir(format!("/proc/{pid}/task")).context("list threads")? {
        let thread = thread.context("list threads")?.path();
        // One that ends now counts no more.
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

/// Bytes of memory that are resident.
///
/// # Errors
/// It does not run.
pub fn resident_bytes(process: &mut Process) -> Result<u64> {
    let pid = process.pid().context("it does not run")?;
    let statm = std::fs::read_to_string(format!("/proc/{pid}/statm")).context("read statm")?;
    let pages = statm
        .split_whitespace()
        .nth(1)
        .context("statm without a second field")?;
    Ok(pages.parse::<u64>().context("statm without numbers")? * PAGE_BYTES)
}

/// CPU time of this very process.
///
/// # Errors
/// /proc is not there.
pub fn own_cpu_time() -> Result<Duration> {
    cpu_time_of("self")
}

fn file_name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Of a process, or of a thread: `1` or `1/task/2`.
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
    async fn it_ends_when_it_is_asked_to() {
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
    async fn its_end_and_its_output_are_seen() {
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
    async fn what_a_program_said_is_told_whether_it_failed_or_not() {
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

    /// Not before setpriv has become the program.
    fn is_sleep(pid: u32) -> bool {
        std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm == "sleep\n")
    }

    #[tokio::test]
    async fn it_lives_longer_than_the_thread_that_started_it_and_dies_with_the_program() {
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
        let name = "cluster::process::tests::it_lives_longer_than_the_thread_that_started_it_and_\
                    dies_with_the_program";
        let mut program = Command::new(std::env::current_exe().unwrap());
        program
            .args([name, "--exact"])
            .env(INSIDE, &file)
            .stdout(Stdio::null());
        assert!(!program.status().unwrap().success(), "it aborts");
        let pid: u32 = std::fs::read_to_string(file).unwrap().parse().unwrap();
        until(
            "the process to die",
            Duration::from_secs(10),
            async || match is_sleep(pid) {
                false => Look::Ready(()),
                true => Look::NotYet("it sleeps".to_owned()),
            },
        )
        .await
        .unwrap();
    }

    #[test]
    fn time_and_memory_are_read() {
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
