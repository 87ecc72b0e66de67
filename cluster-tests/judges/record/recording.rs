//! The complete history of a run, which the judges read, and its format on disk.

use super::call::Pair;
use super::operation::Operation;
use super::request::Request;
use super::roll_call::RollCallAnswer;
use super::timeline::{LifeChange, LinkChange, Note, Sample, Window};
use super::watch::WatchStream;
use crate::feature::Feature;
use crate::namespace::Namespace;
use crate::schedule::Schedule;
use anyhow::{Context, Result};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;

/// The version of the directory's format.
const FORMAT_VERSION: u32 = 2;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Recording {
    pub about: About,
    pub schedule: Schedule,
    /// Sorted by completion time.
    pub operations: Vec<Operation>,
    pub watches: Vec<WatchStream>,
    /// Sorted by completion time. Only simulations record these.
    pub requests: Vec<Request>,
    pub roll_calls: Vec<RollCallAnswer>,
    pub windows: Vec<Window>,
    pub links: Vec<LinkChange>,
    pub lives: Vec<LifeChange>,
    pub samples: Vec<Sample>,
    /// In the order in which they happened. Only simulations record these.
    pub notes: Vec<Note>,
    /// Each member's state after the clients stopped. Empty if it couldn't be read.
    pub final_states: Vec<FinalState>,
}

/// The parameters of the run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct About {
    pub format_version: u32,
    /// The kind of cluster, such as `quorate`, `etcd`, `endpoints:...` or `simulation`.
    pub cluster: String,
    /// The server's name and reported version: "quorate 0.3.0", "etcd 3.4.23".
    pub server: String,
    /// The version of this test suite, with the commit if known.
    pub laboratory: String,
    pub nodes: usize,
    pub seed: u64,
    pub workloads: Vec<String>,
    /// Features that the store does not have, or that are broken.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<Feature>,
    pub nemeses: Vec<String>,
    /// The command that repeats the run.
    pub command: String,
    /// The start time in UTC, in RFC 3339 format.
    pub started: String,
    /// The length of the run, in microseconds.
    pub duration: u64,
    /// When the last fault ended, with the clients still running. Liveness is measured from here.
    pub healed: u64,
    /// When the clients stopped.
    pub stopped: u64,
    /// The election timeout that liveness bounds are multiples of, in milliseconds. On a shared machine it is set to
    /// several times the real timeout.
    pub election_timeout_ms: u64,
    /// The transport between members: `proxies`, `commands`, `simulation` or `none`.
    pub carrier: String,
    /// Sentences that describe the faults that this cluster doesn't support.
    pub cannot: Vec<String>,
    /// The name of the deliberately injected bug, or empty if there is none.
    pub canary: String,
    /// When each simulated link that drops large packets lost its first one. Until then, nobody can notice the fault.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub first_losses: Vec<u64>,
    /// The longest that a healthy simulated link takes one way, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency_max: Option<u64>,
    /// Some members started at one of the last release's feature levels.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_old_level: bool,
    /// The members compact by themselves, and retain this much history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_compaction_ms: Option<u64>,
    /// Set if the cluster can have other clients. The recording has only the keys under the prefix, with the prefix
    /// removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Namespace>,
    /// The load of the machine at the end of a run with real processes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<MachineLoad>,
    /// The run was interrupted, and is judged up to that point.
    pub interrupted: bool,
    /// Failures of the run itself rather than wrong responses, such as a member that didn't start or a final state that
    /// couldn't be read.
    pub trouble: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineLoad {
    /// The average number of threads that were running, or waiting for a processor or a disk, times 100.
    pub hundredths: u64,
    pub processors: u64,
}

/// A member's state at the end of the run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct FinalState {
    pub node: usize,
    pub revision: i64,
    /// The hash of the whole state at `hashed_at`, which is the applied log index in Quorate and the revision in etcd.
    /// Empty if the store reports none.
    pub hash: String,
    pub hashed_at: u64,
    /// Every key, at the same revision on every member.
    pub state: Vec<Pair>,
    /// The IDs of the existing leases.
    pub leases: Vec<i64>,
}

impl Recording {
    /// Writes `about.json`, `schedule.json` and `final_states.json`, and JSON Lines files for the rest. `gzip`
    /// compresses the latter, for recordings that will be shared.
    pub fn save(&self, dir: &Path, gzip: bool) -> Result<()> {
        std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        let about = About {
            format_version: FORMAT_VERSION,
            ..self.about.clone()
        };
        one(dir, "about.json", &about)?;
        one(dir, "schedule.json", &self.schedule)?;
        one(dir, "final_states.json", &self.final_states)?;
        lines(dir, "operations.jsonl", &self.operations, gzip)?;
        lines(dir, "watches.jsonl", &self.watches, gzip)?;
        lines(dir, "requests.jsonl", &self.requests, gzip)?;
        lines(dir, "roll_calls.jsonl", &self.roll_calls, gzip)?;
        lines(dir, "windows.jsonl", &self.windows, gzip)?;
        lines(dir, "links.jsonl", &self.links, gzip)?;
        lines(dir, "lives.jsonl", &self.lives, gzip)?;
        lines(dir, "notes.jsonl", &self.notes, gzip)?;
        lines(dir, "samples.jsonl", &self.samples, gzip)
    }

    pub fn load(dir: &Path) -> Result<Self> {
        let about: About = read_one(dir, "about.json")?;
        anyhow::ensure!(
            about.format_version == FORMAT_VERSION,
            "{} has format {}, this program reads format {FORMAT_VERSION}",
            dir.display(),
            about.format_version
        );
        Ok(Self {
            about,
            requests: read_newer_lines(dir, "requests.jsonl")?,
            roll_calls: read_newer_lines(dir, "roll_calls.jsonl")?,
            notes: read_newer_lines(dir, "notes.jsonl")?,
            schedule: read_one(dir, "schedule.json")?,
            final_states: read_one(dir, "final_states.json")?,
            operations: read_lines(dir, "operations.jsonl")?,
            watches: read_lines(dir, "watches.jsonl")?,
            windows: read_lines(dir, "windows.jsonl")?,
            links: read_lines(dir, "links.jsonl")?,
            lives: read_lines(dir, "lives.jsonl")?,
            samples: read_lines(dir, "samples.jsonl")?,
        })
    }

    pub fn election_timeout_us(&self) -> u64 {
        self.about.election_timeout_ms * 1000
    }
}

fn create(dir: &Path, name: &str) -> Result<BufWriter<File>> {
    let path = dir.join(name);
    let file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
    Ok(BufWriter::new(file))
}

fn one<T: Serialize>(dir: &Path, name: &str, value: &T) -> Result<()> {
    let mut file = create(dir, name)?;
    serde_json::to_writer_pretty(&mut file, value).with_context(|| format!("write {name}"))?;
    file.write_all(b"\n")
        .and_then(|()| file.flush())
        .with_context(|| format!("write {name}"))
}

fn lines<T: Serialize>(dir: &Path, name: &str, values: &[T], gzip: bool) -> Result<()> {
    let mut bytes = Vec::new();
    for value in values {
        serde_json::to_writer(&mut bytes, value)?;
        bytes.push(b'\n');
    }
    let written = if gzip {
        let mut file = GzEncoder::new(create(dir, &format!("{name}.gz"))?, Compression::fast());
        file.write_all(&bytes).and_then(|()| file.finish()?.flush())
    } else {
        std::fs::write(dir.join(name), bytes)
    };
    written.with_context(|| format!("write {name}"))
}

fn open(dir: &Path, name: &str) -> Result<BufReader<Box<dyn Read>>> {
    let path = dir.join(name);
    let file: Box<dyn Read> = match File::open(dir.join(format!("{name}.gz"))) {
        Ok(file) if !path.exists() => Box::new(GzDecoder::new(file)),
        _ => Box::new(File::open(&path).with_context(|| format!("open {}", path.display()))?),
    };
    Ok(BufReader::new(file))
}

fn read_one<T: DeserializeOwned>(dir: &Path, name: &str) -> Result<T> {
    serde_json::from_reader(open(dir, name)?).with_context(|| format!("read {name}"))
}

/// Reads a file that older recordings lack.
fn read_newer_lines<T: DeserializeOwned>(dir: &Path, name: &str) -> Result<Vec<T>> {
    if dir.join(name).exists() || dir.join(format!("{name}.gz")).exists() {
        read_lines(dir, name)
    } else {
        Ok(Vec::new())
    }
}

fn read_lines<T: DeserializeOwned>(dir: &Path, name: &str) -> Result<Vec<T>> {
    let mut values = Vec::new();
    for (number, line) in open(dir, name)?.lines().enumerate() {
        let line = line.with_context(|| format!("read {name}"))?;
        let value = serde_json::from_str(&line);
        values.push(value.with_context(|| format!("{name}, line {}", number + 1))?);
    }
    Ok(values)
}
