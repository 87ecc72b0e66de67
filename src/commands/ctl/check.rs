//! `check`: puts a write load on the cluster. `perf` measures its speed for one minute, and `datascale` its memory use.

use super::options::CheckCommand;
use super::outcome::{Done, Failure, write_out, write_unescaped};
use super::session::{Session, metrics};
use super::{go, maintenance};
use bytes::Bytes;
use futures_util::future::join_all;
use quorate_base::types::Revision;
use quorate_client::{Client, prefix_end};
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The sizes of a key and of a value.
const PERF_BYTES: (usize, usize) = (256, 1024);
const DATASCALE_BYTES: (usize, usize) = (512, 512);
/// The length of a run's folder name, which counts toward the key size.
const FOLDER_BYTES: usize = 17;
const SECONDS: u32 = 60;
/// The timeout of each cleanup request after the load.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster fails if it achieves less than this fraction of the requested write rate.
const THROUGHPUT_MIN: f64 = 0.9;
const SLOWEST_MAX_SECONDS: f64 = 0.5;
const DEVIATION_MAX_SECONDS: f64 = 0.1;

/// One of etcdctl's load levels.
#[derive(Clone, Copy)]
struct Load {
    writes_per_second: u32,
    clients: usize,
    /// How many keys `datascale` writes.
    keys: u32,
}

impl Load {
    fn parse(text: &str) -> Option<Self> {
        let (writes_per_second, clients, keys) = match text {
            "s" | "small" => (150, 50, 10_000),
            "m" | "medium" => (1000, 200, 100_000),
            "l" | "large" => (8000, 500, 1_000_000),
            "xl" | "xLarge" => (15000, 1000, 3_000_000),
            _ => return None,
        };
        Some(Self {
            writes_per_second,
            clients,
            keys,
        })
    }
}

pub(super) async fn run(session: &Session, command: &CheckCommand) -> Result<Done, Failure> {
    let (CheckCommand::Perf {
        load,
        prefix,
        auto_compact,
        auto_defrag,
        ..
    }
    | CheckCommand::Datascale {
        load,
        prefix,
        auto_compact,
        auto_defrag,
        ..
    }) = command;
    let load = Load::parse(load)
        .ok_or_else(|| Failure::bad_feature(format!("unknown load option {load}")))?;
    let prefix = Bytes::copy_from_slice(prefix.as_bytes());
    must_be_empty(session, &prefix).await?;
    // Others can write under the prefix meanwhile, so this run writes and deletes only in a folder of its own.
    let folder = format!("{:016x}/", session.env.randomness.next_u64());
    let prefix = Bytes::from([&prefix, folder.as_bytes()].concat());
    let clients = (0..load.clients).map(|_| session.client_of_all(&session.global.endpoints));
    let clients: Vec<Client> = clients.collect::<Result<_, _>>()?;
    let outcome = match command {
        CheckCommand::Perf { .. } => Ok(measure(session, &clients, load, &prefix)
            .await
            .verdict(load)),
        CheckCommand::Datascale { .. } => {
            Box::pin(datascale(session, &clients, load, &prefix)).await
        }
    };
    let revision = clean(session, &prefix).await?;
    if *auto_compact {
        compact(session, revision).await?;
    }
    if *auto_defrag {
        defragment(session).await?;
    }
    let (verdict, has_passed) = outcome?;
    Ok(Done {
        stdout: verdict.into_bytes(),
        failure: (!has_passed).then(Failure::silent),
        ..Done::default()
    })
}

async fn must_be_empty(session: &Session, prefix: &Bytes) -> Result<(), Failure> {
    let request = RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        ..RangeRequest::default()
    };
    if session.client().await?.range(request).await?.kvs.is_empty() {
        return Ok(());
    }
    let (quoted, delete) = (
        go::quote(prefix),
        session.global.command_for_key(&["del", "--prefix"], prefix),
    );
    Err(Failure::invalid_input(format!(
        "prefix {quoted} has keys. Choose another with --prefix, or delete them first: {delete}"
    )))
}

/// The latencies and errors of the writes.
#[derive(Default)]
struct Measured {
    took: Duration,
    seconds: Vec<f64>,
    errors: BTreeMap<String, usize>,
}

/// Spreads the writes evenly over time. Write N is due N intervals after the start, and is delayed if every client is
/// busy.
async fn measure(session: &Session, clients: &[Client], load: Load, prefix: &Bytes) -> Measured {
    let start = Instant::now();
    let end = start + Duration::from_secs(SECONDS.into());
    let step = Duration::from_secs(1) / load.writes_per_second;
    let next = AtomicU32::new(0);
    // Each client has its own connections, as in etcdctl.
    let writing = join_all(clients.iter().map(|client| async {
        let mut mine = Measured::default();
        loop {
            let due = start + step * next.fetch_add(1, Ordering::Relaxed);
            if due >= end {
                return mine;
            }
            tokio::time::sleep_until(due).await;
            if Instant::now() >= end {
                return mine;
            }
            write_one(session, client, prefix, PERF_BYTES, &mut mine).await;
        }
    }));
    let (all, ()) = tokio::join!(writing, show_progress(start));
    Measured::sum(all, start)
}

/// The report in etcdctl's format, and whether the check passed.
async fn datascale(
    session: &Session,
    clients: &[Client],
    load: Load,
    prefix: &Bytes,
) -> Result<(String, bool), Failure> {
    let before = resident_bytes(session).await?;
    let (keys, count) = (load.keys, load.clients);
    let workload =
        format!("{keys} key-value pairs, 1024 bytes per key-value, {count} concurrent clients");
    write_out(format!("Start data scale check for work load [{workload}].\n").as_bytes())?;
    let (start, next) = (Instant::now(), AtomicU32::new(0));
    let writing = join_all(clients.iter().map(|client| async {
        let mut mine = Measured::default();
        // Stop at the first error. The check has already failed, and more timeouts would only delay the report.
        while mine.errors.is_empty() && next.fetch_add(1, Ordering::Relaxed) < keys {
            write_one(session, client, prefix, DATASCALE_BYTES, &mut mine).await;
        }
        mine
    }));
    let errors = Measured::sum(writing.await, start).error_report();
    if !errors.is_empty() {
        return Ok((errors, false));
    }
    let used = (resident_bytes(session).await? - before) / (1024.0 * 1024.0);
    Ok((
        format!("PASS: Approximate system memory used : {used:.2} MB.\n"),
        true,
    ))
}

async fn resident_bytes(session: &Session) -> Result<f64, Failure> {
    let name = "process_resident_memory_bytes";
    let value = metrics::read(&session.env, &session.global, name).await;
    value.map_err(|error| Failure::error(format!("cannot read {name}: {error:#}")))
}

async fn write_one(
    session: &Session,
    client: &Client,
    prefix: &Bytes,
    (key_bytes, value_bytes): (usize, usize),
    measured: &mut Measured,
) {
    let mut key = prefix.to_vec();
    key.extend_from_slice(&session.env.randomness.next_u64().to_be_bytes());
    key.resize(prefix.len() - FOLDER_BYTES + key_bytes, 0);
    let request = PutRequest {
        key: key.into(),
        value: vec![0; value_bytes].into(),
        ..PutRequest::default()
    };
    let sent = Instant::now();
    match client.put(request).await {
        Ok(_) => measured.seconds.push(sent.elapsed().as_secs_f64()),
        Err(error) => *measured.errors.entry(error.to_string()).or_default() += 1,
    }
}

/// Redraws the progress bar every second, if stdout is a terminal.
async fn show_progress(start: Instant) {
    if !std::io::stdout().is_terminal() {
        return;
    }
    for second in 0..=SECONDS {
        tokio::time::sleep_until(start + Duration::from_secs(second.into())).await;
        let line = format!("\r{}", bar(second));
        write_unescaped(line.as_bytes()).unwrap_or_default();
    }
    write_out(b"\n").unwrap_or_default();
}

/// etcdctl's progress bar: `" 15 / 60 Boooooooooooooooom            !  25.00% 45s"`.
fn bar(second: u32) -> String {
    let width = usize::try_from(SECONDS).unwrap_or_default();
    let done = usize::try_from(second).unwrap_or_default();
    let filled = if done < width {
        format!("{}m{}", "o".repeat(done), "_".repeat(width - done - 1))
    } else {
        "o".repeat(width)
    };
    let percent = f64::from(second) * 100.0 / f64::from(SECONDS);
    let left = SECONDS - second;
    format!(" {second:2} / {SECONDS} B{filled}! {percent:6.2}% {left:2}s")
}

async fn clean(session: &Session, prefix: &Bytes) -> Result<Revision, Failure> {
    let request = DeleteRangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        ..DeleteRangeRequest::default()
    };
    let client = session.client_with_timeout(&session.global.endpoints, CLEANUP_TIMEOUT)?;
    let response = client.delete_range(request).await?;
    Ok(response.header.map_or(0, |header| header.revision))
}

async fn compact(session: &Session, revision: Revision) -> Result<(), Failure> {
    write_out(format!("Compacting with revision {revision}\n").as_bytes())?;
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    let client = session.client_with_timeout(&session.global.endpoints, CLEANUP_TIMEOUT)?;
    client.compact(request).await?;
    write_out(format!("Compacted with revision {revision}\n").as_bytes())
}

async fn defragment(session: &Session) -> Result<(), Failure> {
    for endpoint in &session.global.endpoints {
        let quoted = go::quote(endpoint.as_bytes());
        write_out(format!("Defragmenting {quoted}\n").as_bytes())?;
        if let Some(why) = maintenance::defragment(session, endpoint).await? {
            return Err(Failure::partial(format!(
                "{quoted} is not fully defragmented: {why}"
            )));
        }
        write_out(format!("Defragmented {quoted}\n").as_bytes())?;
    }
    Ok(())
}

impl Measured {
    fn sum(all: Vec<Self>, start: Instant) -> Self {
        let mut measured = Self {
            took: start.elapsed(),
            ..Self::default()
        };
        for of_client in all {
            measured.seconds.extend(of_client.seconds);
            for (text, count) in of_client.errors {
                *measured.errors.entry(text).or_default() += count;
            }
        }
        measured
    }

    fn error_report(&self) -> String {
        let mut text = String::new();
        if !self.errors.is_empty() {
            text.push_str("FAIL: too many errors\n");
        }
        for (error, count) in &self.errors {
            text.push_str(&format!("FAIL: ERROR({error}) -> {count}\n"));
        }
        text
    }

    /// The report in etcdctl's format, and whether the check passed.
    #[allow(clippy::cast_precision_loss, reason = "counts of a minute's writes")]
    fn verdict(&self, load: Load) -> (String, bool) {
        let mut text = self.error_report();
        let mut has_passed = self.errors.is_empty();
        let count = self.seconds.len().max(1) as f64;
        let per_second = self.seconds.len() as f64 / self.took.as_secs_f64();
        let slowest = self.seconds.iter().copied().fold(0.0, f64::max);
        let mean = self.seconds.iter().sum::<f64>() / count;
        let squares = self.seconds.iter().map(|second| (second - mean).powi(2));
        let deviation = (squares.sum::<f64>() / count).sqrt();
        let whole = per_second.floor() + 1.0;
        let mut judge = |is_good: bool, good: String, bad: String| {
            text.push_str(if is_good { &good } else { &bad });
            has_passed &= is_good;
        };
        judge(
            per_second / f64::from(load.writes_per_second) > THROUGHPUT_MIN,
            format!("PASS: Throughput is {whole:.0} writes/s\n"),
            format!("FAIL: Throughput too low: {whole:.0} writes/s\n"),
        );
        judge(
            slowest <= SLOWEST_MAX_SECONDS,
            format!("PASS: Slowest request took {slowest:.6}s\n"),
            format!("Slowest request took too long: {slowest:.6}s\n"),
        );
        judge(
            deviation <= DEVIATION_MAX_SECONDS,
            format!("PASS: Stddev is {deviation:.6}s\n"),
            format!("Stddev too high: {deviation:.6}s\n"),
        );
        text.push_str(if has_passed { "PASS\n" } else { "FAIL\n" });
        (text, has_passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_matches_etcdctl() {
        let load = Load::parse("small").unwrap();
        let good = Measured {
            took: Duration::from_secs(60),
            seconds: vec![0.002; 9000],
            errors: BTreeMap::new(),
        };
        assert_eq!(
            good.verdict(load),
            (
                "PASS: Throughput is 151 writes/s\nPASS: Slowest request took 0.002000s\n\
                 PASS: Stddev is 0.000000s\nPASS\n"
                    .to_owned(),
                true
            )
        );
        let bad = Measured {
            took: Duration::from_secs(60),
            seconds: [vec![0.0; 3000], vec![1.0; 3000]].concat(),
            errors: BTreeMap::from([("context deadline exceeded".to_owned(), 3)]),
        };
        assert_eq!(
            bad.verdict(load),
            (
                "FAIL: too many errors\nFAIL: ERROR(context deadline exceeded) -> 3\n\
                 FAIL: Throughput too low: 101 writes/s\n\
                 Slowest request took too long: 1.000000s\nStddev too high: 0.500000s\nFAIL\n"
                    .to_owned(),
                false
            )
        );
        assert!(Load::parse("tiny").is_none());
    }

    #[test]
    fn progress_bar_has_a_constant_width() {
        assert!(bar(0).starts_with("  0 / 60 Bm___"));
        assert!(bar(30).contains("oom__") && bar(30).ends_with("!  50.00% 30s"));
        assert_eq!(bar(0).len(), bar(SECONDS).len());
    }
}
