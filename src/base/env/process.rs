//! This process's resource usage, open file limit, terminal, parent and children.
#![allow(clippy::disallowed_methods, reason = "env is the one home of files")]

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getpid, getppid, getrlimit, kill_process, set_child_subreaper,
    set_parent_process_death_signal, setrlimit,
};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::process::Stdio;

const STAT: &str = "/proc/self/stat";
const OPEN_FILES: &str = "/proc/self/fd";
const MACHINE: &str = "/proc/stat";

/// The values that Prometheus's process collectors report.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessUsage {
    /// User plus system time.
    pub cpu_seconds: f64,
    pub open_files: u64,
    /// `None` where there is no limit.
    pub open_files_max: Option<u64>,
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    /// Seconds since 1970.
    pub start_time_seconds: f64,
}

/// A child's stdin with these bytes. It is a file in memory, because a pipe would block us if the child didn't read it.
pub fn input_of(bytes: &[u8]) -> io::Result<Stdio> {
    let file = fs::File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
    file.write_all_at(bytes, 0)?;
    Ok(file.into())
}

/// Raises the soft limit on open files to the hard limit, as every Go program does at startup. The soft limit is
/// usually 1024, for the sake of programs that use `select(2)`.
pub fn raise_open_files_max() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return Ok(());
    }
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    Ok(setrlimit(Resource::Nofile, raised)?)
}

/// The limit on open files, or `None` if there is none.
pub fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// The number of files that are open now.
pub fn open_files() -> io::Result<u64> {
    // Since Linux 6.2, the directory's size is the count. That is faster than listing the directory, which has an entry
    // for every connection.
    if let count @ 1.. = fs::metadata(OPEN_FILES)?.len() {
        return Ok(count);
    }
    // Subtract the descriptor that was opened to list the directory.
    Ok(fs::read_dir(OPEN_FILES)?.count().saturating_sub(1) as u64)
}

pub fn usage() -> io::Result<ProcessUsage> {
    let stat = fs::read_to_string(STAT)?;
    let machine = fs::read_to_string(MACHINE)?;
    let ticks = rustix::param::clock_ticks_per_second();
    let page_bytes = rustix::param::page_size() as u64;
    let read = read_stat(&stat, &machine, ticks, page_bytes);
    let usage = read.ok_or_else(|| io::Error::other(format!("cannot parse {STAT}")))?;
    Ok(ProcessUsage {
        open_files: open_files()?,
        open_files_max: open_files_max(),
        ..usage
    })
}

/// Makes the kernel kill this process when its parent exits, for any reason.
///
/// Fails if `parent` has already exited.
pub fn exit_with_parent(parent: u32) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let is_there =
        getppid().is_some_and(|now| now.as_raw_nonzero().get().cast_unsigned() == parent);
    is_there
        .then_some(())
        .ok_or_else(|| io::Error::other(format!("parent process {parent} has already exited")))
}

/// Makes this process the parent of its orphaned descendants, so that [`children`] lists them.
pub fn adopt_orphans() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// This process's running children.
pub fn children() -> io::Result<Vec<u32>> {
    Ok(by_parent()?.remove(&std::process::id()).unwrap_or_default())
}

/// A process's running descendants, parents first, apart from the children in `spared` and their descendants.
pub fn descendants(process: u32, spared: &[u32]) -> io::Result<Vec<u32>> {
    let mut by_parent = by_parent()?;
    let mut found = by_parent.remove(&process).unwrap_or_default();
    found.retain(|child| !spared.contains(child));
    let mut next = 0;
    while let Some(parent) = found.get(next) {
        found.extend(by_parent.remove(parent).unwrap_or_default());
        next += 1;
    }
    Ok(found)
}

/// The IDs that relate a process to others. Those from outside this PID namespace are 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relations {
    pub parent: u32,
    pub group: u32,
    pub session: u32,
}

/// Returns `None` if the process has exited, or if `/proc` can't tell.
pub fn relations(process: u32) -> Option<Relations> {
    has_own_proc().ok()?.then(|| read_relations(process))?
}

/// Whether `process` is the system's service manager, or a user's.
pub fn is_systemd(process: u32) -> bool {
    read_about(process, "comm").is_some_and(|it| it == b"systemd\n")
}

/// Whether `process` is in this process's cgroup. Returns false if `/proc` can't tell.
pub fn shares_cgroup(process: u32) -> bool {
    read_about(process, "cgroup")
        .is_some_and(|it| Some(it) == read_about(std::process::id(), "cgroup"))
}

fn read_about(process: u32, file: &str) -> Option<Vec<u8>> {
    has_own_proc()
        .ok()?
        .then(|| fs::read(format!("/proc/{process}/{file}")).ok())?
}

/// One end of a socket between a parent and its child.
pub type ChildSocket = tokio::net::UnixStream;

/// Prepares an end of a socket pair for the runtime. Fails without changing anything if it is another kind of file, such as
/// a terminal.
pub fn child_socket(socket: std::os::unix::net::UnixStream) -> io::Result<ChildSocket> {
    socket.local_addr()?;
    socket.set_nonblocking(true)?;
    ChildSocket::from_std(socket)
}

/// Sends a signal. Does nothing if the process has exited, or belongs to another user.
pub fn send_signal(process: u32, signal: Signal) {
    if let Some(process) = i32::try_from(process).ok().and_then(Pid::from_raw) {
        kill_process(process, signal).unwrap_or_default();
    }
}

/// The running processes, by their parent.
fn by_parent() -> io::Result<BTreeMap<u32, Vec<u32>>> {
    let mut all = BTreeMap::<u32, Vec<u32>>::new();
    if !has_own_proc()? {
        return Ok(all);
    }
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(id) = name.to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        if let Some(relations) = read_relations(id) {
            all.entry(relations.parent).or_default().push(id);
        }
    }
    Ok(all)
}

/// The IDs of another namespace's `/proc` would name the wrong processes.
fn has_own_proc() -> io::Result<bool> {
    Ok(fs::read_link("/proc/self")?.as_os_str() == std::process::id().to_string().as_str())
}

fn read_relations(process: u32) -> Option<Relations> {
    // A process that has just exited no longer has this file. Its name can be any bytes.
    let stat = fs::read(format!("/proc/{process}/stat")).ok()?;
    parse_relations(&String::from_utf8_lossy(&stat))
}

/// Parses the same line as [`read_stat`]. Returns `None` for a zombie or dead process.
fn parse_relations(stat: &str) -> Option<Relations> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace();
    fields.next().filter(|state| !matches!(*state, "Z" | "X"))?;
    let mut number = || fields.next()?.parse().ok();
    Some(Relations {
        parent: number()?,
        group: number()?,
        session: number()?,
    })
}

/// This process's command-line arguments.
pub fn command_line() -> Vec<String> {
    let words = std::env::args_os();
    words
        .map(|word| word.to_string_lossy().into_owned())
        .collect()
}

/// Parses the `proc(5)` fields after the command name. That name can contain any character, but ends at the last
/// parenthesis.
fn read_stat(stat: &str, machine: &str, ticks: u64, page_bytes: u64) -> Option<ProcessUsage> {
    let (_, rest) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    // The first field after the command name is field 3.
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let boot = machine
        .lines()
        .find_map(|line| line.strip_prefix("btime "))?
        .trim()
        .parse::<u64>()
        .ok()?;
    #[allow(clippy::cast_precision_loss, reason = "a metric")]
    let seconds = |of_ticks: u64| of_ticks as f64 / ticks as f64;
    #[allow(clippy::cast_precision_loss, reason = "a metric")]
    let boot = boot as f64;
    Some(ProcessUsage {
        cpu_seconds: seconds(field(14)? + field(15)?),
        start_time_seconds: boot + seconds(field(22)?),
        virtual_bytes: field(23)?,
        resident_bytes: field(24)? * page_bytes,
        ..ProcessUsage::default()
    })
}

/// Whether this process ignores signal `number`. For example, a process under `nohup` ignores SIGHUP.
pub fn ignores_signal(number: i32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|it| it.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|it| u64::from_str_radix(it.trim(), 16).ok());
    mask.is_some_and(|it| it >> (number - 1) & 1 == 1)
}

/// Opens the process's controlling terminal for reading, whatever stdin is.
pub fn terminal() -> io::Result<fs::File> {
    fs::File::open("/dev/tty")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_stat_line_is_parsed() {
        let stat = "42 (a (b) c) S 1 42 42 0 -1 4194560 1 2 3 4 150 50 0 0 20 0 9 0 1000 65536 7 \
                    18446744073709551615 1";
        let usage = read_stat(stat, "cpu 1 2\nbtime 1700000000\n", 100, 4096).unwrap();
        assert!((usage.cpu_seconds - 2.0).abs() < 1e-9);
        assert!((usage.start_time_seconds - 1_700_000_010.0).abs() < 1e-6);
        assert_eq!(usage.virtual_bytes, 65_536);
        assert_eq!(usage.resident_bytes, 7 * 4096);
        assert_eq!(read_stat("nonsense", "", 100, 4096), None);
    }

    #[test]
    fn children_are_listed_until_they_exit() {
        let parsed = parse_relations("42 (a) b) S 7 42 5").unwrap();
        assert_eq!((parsed.parent, parsed.group, parsed.session), (7, 42, 5));
        assert_eq!(parse_relations("42 (a) Z 7 42 5"), None);
        assert_eq!(parse_relations(""), None);
        let sleep = std::process::Command::new("sleep").arg("600").spawn();
        let mut sleep = sleep.unwrap();
        assert!(children().unwrap().contains(&sleep.id()));
        sleep.kill().unwrap();
        sleep.wait().unwrap();
        assert!(!children().unwrap().contains(&sleep.id()));
    }

    #[test]
    fn usage_of_this_process_is_reported() {
        let usage = usage().unwrap();
        assert!(usage.resident_bytes > 0);
        assert!(usage.open_files > 2);
    }
}
