//! What a lightly loaded cluster uses. [`super::setup::Spent`] is too coarse for that, because it counts in steps of 10 ms.

use super::load::approximate;
use anyhow::{Context as _, Result, ensure};
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use lab_runs::cluster::process::{self, Process};
use lab_runs::wait::until_ok;
use std::collections::BTreeMap;
use std::fs::{read_dir, read_to_string};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The IP and TCP headers of a packet, with timestamps.
const HEADER_BYTES: u64 = 52;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Counter {
    CpuNanos,
    /// Voluntary context switches.
    WakeUps,
    DiskBytes,
    /// Between members, on the connections that are open now.
    Packets,
    /// The bytes of those packets, with their headers.
    NetworkBytes,
}

/// The kernel's counters at one moment, for each thread, process and socket.
#[derive(Debug, Default)]
pub struct Usage(BTreeMap<(Counter, String), u64>);

impl Usage {
    pub fn read(pids: &[u32], peer_addresses: &[String]) -> Result<Self> {
        let mut usage = Self::default();
        for pid in pids {
            let io = read_to_string(format!("/proc/{pid}/io")).context("read disk counters")?;
            let written = number_after(&io, "\nwrite_bytes:").context("no write_bytes")?;
            usage.set(Counter::DiskBytes, &pid.to_string(), written);
            for thread in read_dir(format!("/proc/{pid}/task")).context("list threads")? {
                usage.add_thread(&thread.context("list threads")?.path());
            }
        }
        let ends = peer_addresses.iter();
        let filter = Vec::from_iter(ends.map(|it| format!("src {it} or dst {it}"))).join(" or ");
        let ss = Command::new("ss")
            .args(["-tinHO", "state", "established", &filter])
            .output()
            .context("start ss")?;
        let error = String::from_utf8_lossy(&ss.stderr);
        ensure!(ss.status.success(), "ss: {error}");
        usage.add_sockets(&String::from_utf8_lossy(&ss.stdout));
        Ok(usage)
    }

    fn set(&mut self, counter: Counter, owner: &str, count: u64) {
        self.0.insert((counter, owner.to_owned()), count);
    }

    /// Skips a thread that has just exited.
    fn add_thread(&mut self, dir: &Path) {
        for (counter, file, label) in [
            (Counter::CpuNanos, "schedstat", ""),
            (Counter::WakeUps, "status", "\nvoluntary_ctxt_switches:"),
        ] {
            let text = read_to_string(dir.join(file)).unwrap_or_default();
            if let Some(count) = number_after(&text, label) {
                self.set(counter, &dir.to_string_lossy(), count);
            }
        }
    }

    /// `listing` is the output of `ss`, which omits counters that are zero.
    fn add_sockets(&mut self, listing: &str) {
        for line in listing.lines() {
            let ends = Vec::from_iter(line.split_whitespace().skip(2).take(2)).join(" ");
            let [packets, payload] =
                [" segs_out:", " bytes_sent:"].map(|it| number_after(line, it).unwrap_or(0));
            self.set(Counter::Packets, &ends, packets);
            let bytes = payload + packets * HEADER_BYTES;
            self.set(Counter::NetworkBytes, &ends, bytes);
        }
    }

    /// How much a counter has grown. Threads and sockets that have ended meanwhile don't count.
    pub fn since(&self, earlier: &Self, counter: Counter) -> f64 {
        let counts = self.0.iter().filter(|(key, _)| key.0 == counter);
        let growth = counts.map(|(key, now)| now.saturating_sub(*earlier.0.get(key).unwrap_or(&0)));
        approximate(growth.sum())
    }
}

fn number_after(text: &str, label: &str) -> Option<u64> {
    let (_, rest) = text.split_once(label)?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Counts system calls with `strace`. It slows the processes down, so nothing else can be measured meanwhile.
#[derive(Debug)]
pub struct SystemCalls {
    strace: Process,
    summary: PathBuf,
}

impl SystemCalls {
    /// Fails without `strace`, or without the permission to trace.
    pub async fn start(pids: &[u32], dir: &Path) -> Result<Self> {
        let (summary, log) = (dir.join("strace.txt"), dir.join("strace.log"));
        std::fs::write(&log, "").context("empty the log of strace")?;
        let mut arguments = vec!["-cf".to_owned(), format!("--output={}", summary.display())];
        arguments.extend(pids.iter().map(|pid| format!("--attach={pid}")));
        let mut strace = process::new("strace".into(), arguments, log.clone());
        strace.start()?;
        let is_attached = |said: &str| said.matches(" attached").count() >= pids.len();
        let said = until_ok("strace to attach", CLUSTER_TIMEOUT, async || {
            let (has_exited, said) = (strace.pid().is_none(), read_to_string(&log)?);
            ensure!(has_exited || is_attached(&said), "{said}");
            Ok(said)
        })
        .await?;
        ensure!(is_attached(&said), "{}", said.trim());
        Ok(Self { strace, summary })
    }

    pub async fn count(mut self) -> Result<f64> {
        process::terminate(&mut self.strace, CLUSTER_TIMEOUT).await?;
        let summary = read_to_string(&self.summary).context("read the summary of strace")?;
        let total = summary.lines().find(|line| line.ends_with("total"));
        let calls = total.and_then(|line| line.split_whitespace().nth(3)?.parse().ok());
        calls.with_context(|| format!("no total in the summary of strace: {summary}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_socket_counts_in_full_and_closed_socket_does_not_count() {
        let [before, after] = [
            "0 0 a:1 b:1 bytes_sent:100 segs_out:10 data_segs_out:7\n\
             0 0 a:2 b:1 bytes_sent:9000 segs_out:90 data_segs_out:80",
            "0 0 a:1 b:1 bytes_sent:150 segs_out:12 data_segs_out:8\n\
             0 0 a:3 b:1 segs_out:1",
        ]
        .map(|listing| {
            let mut usage = Usage::default();
            usage.add_sockets(listing);
            usage
        });
        assert_eq!(after.since(&before, Counter::Packets), 3.0);
        assert_eq!(after.since(&before, Counter::NetworkBytes), 206.0);
    }
}
