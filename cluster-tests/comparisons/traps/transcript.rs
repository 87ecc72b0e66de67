//! Compares a store's responses with those of a real etcd. They are recorded in `answers.txt`, so no etcd is needed.

use super::difference::{difference, missing_newer_field};
use crate::call::{Answer, Call};
use crate::members::Members;
use crate::requests::all;
use crate::subject::Subject;
use crate::unimplemented;
use anyhow::{Result, bail, ensure};
use lab_judges::feature::Feature;
use lab_judges::judge::finding::NotApplicableError;
use lab_judges::report::text::shortened;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// A paragraph for each trap: its name, then a line for each request. `scripts/faults traps --record` writes it.
const ANSWERS: &str = include_str!("answers.txt");
/// A line that is longer than this is truncated, and ends with a hash of the full text.
const LINE_BYTES_MAX: usize = 900;
const DEFAULTS: [&str; 6] = [
    ": 0,", ": false,", ": b\"\",", ": \"\",", ": [],", ": None,",
];

/// A new store that receives one trap's requests.
pub(super) struct Transcript {
    members: Members,
    nodes: usize,
    /// The member that the last write went to.
    asked: usize,
    /// The new store's revision, which later revisions are counted from.
    first: i64,
    revision: i64,
    /// Suffixes of the field names that are not compared.
    ignored: Vec<&'static str>,
    has_own_keys: bool,
    /// The responses that were recorded from etcd. `None` while they are being recorded.
    expected: Option<Vec<&'static str>>,
    pub(super) received: Vec<String>,
    /// Fields that the store left out, as older releases of etcd do.
    pub(super) missing: BTreeSet<&'static str>,
}

impl Transcript {
    pub(super) async fn start(subject: &Subject, dir: PathBuf, trap: Option<&str>) -> Result<Self> {
        let (store, nodes) = (&subject.store, subject.members);
        let members = Box::pin(Members::start(store, nodes, dir, store.program.timers())).await?;
        let (first, _) = members.target(1)?.client.get("trap").await?;
        let own_keys = members.target(1)?.client.kv.range(all()).await;
        let has_own_keys = own_keys.is_ok_and(|it| !it.get_ref().kvs.is_empty());
        let recorded = |name| {
            ANSWERS
                .split("\n\n")
                .find(|it| it.lines().next() == Some(name))
        };
        Ok(Self {
            members,
            nodes,
            asked: 0,
            first,
            revision: first,
            // If the store lacks key versions, the feature check has already reported that, so ignore the field here.
            ignored: Vec::from_iter((!subject.has(Feature::Versions)).then_some(" version")),
            has_own_keys,
            expected: trap.map(|name| recorded(name).unwrap_or_default().lines().skip(1).collect()),
            received: Vec::new(),
            missing: BTreeSet::new(),
        })
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    /// Stops comparing revisions. Lease traps use this, because trap 5 already checks that leases create no revisions.
    pub(super) fn ignore_revisions(&mut self) {
        self.ignored.push("revision");
    }

    /// Sends a call and compares the responses. Each write goes to the next member in turn. Other calls go to all
    /// members.
    pub(super) async fn send(&mut self, call: impl Into<Call>) -> Result<()> {
        let call = call.into();
        let reads_all =
            matches!(&call, Call::Range(range) if range.key == "\0" && range.range_end == "\0");
        ensure!(
            !(reads_all && self.has_own_keys),
            NotApplicableError("a new store has keys of its own".to_owned())
        );
        let mut nodes = 1..=self.nodes;
        if call.is_logged() {
            self.asked = self.asked % self.nodes + 1;
            nodes = self.asked..=self.asked;
        }
        let mut line = String::new();
        for node in nodes {
            if call.is_local() {
                self.members.bring_up_to_date(node).await?;
            }
            let answer = Box::pin(call.clone().send(&mut self.members.target(node)?)).await?;
            unimplemented(&answer)?;
            self.members.note(node, &call, &answer);
            self.revision = self.revision.max(answer.revision().unwrap_or(0));
            line = written(answer, self.first - 1);
            self.compare(&call, &line)?;
        }
        self.received.push(line);
        Ok(())
    }

    fn compare(&mut self, call: &Call, received: &str) -> Result<()> {
        let Some(expected) = &self.expected else {
            return Ok(());
        };
        let expected = expected.get(self.received.len()).copied();
        let expected = expected.unwrap_or("nothing is recorded");
        if let Some(field) = missing_newer_field(expected, received) {
            self.missing.insert(field);
            return Ok(());
        }
        let is_compared = |field: &&str| {
            !self
                .ignored
                .iter()
                .any(|it| field.contains(&format!("{it}: ")))
        };
        let fields = |line| -> Vec<&str> {
            str::split_inclusive(line, ',')
                .filter(is_compared)
                .collect()
        };
        let (expected, received) = (fields(expected), fields(received));
        if expected == received {
            return Ok(());
        }
        // Long responses are shown from just before the difference.
        let same = expected
            .iter()
            .zip(&received)
            .take_while(|(a, b)| a == b)
            .count();
        let from = same.saturating_sub(4);
        let excerpt = |fields: &[&str]| {
            let to = fields.len().min(from + 10);
            let dots = |is_cut| if is_cut { "…" } else { "" };
            format!(
                "{}{}{}",
                dots(from > 0),
                fields[from..to].concat(),
                dots(to < fields.len())
            )
        };
        let request = one_line(&format!("{call:#?}"), 0);
        bail!(
            "{}\nrequest {}: {}\netcd:  {}\nstore: {}",
            difference(&expected, &received, same),
            self.received.len() + 1,
            shortened(&request),
            excerpt(&expected),
            excerpt(&received)
        )
    }
}

/// Formats a response as one line. Omits default values, and fields that depend on a cluster's identity, version or
/// flags.
fn written(mut answer: Answer, revisions_before: i64) -> String {
    match &mut answer {
        Answer::Status(status) => {
            // Older releases of etcd end an alarm with a space.
            let errors: Vec<&str> = status.errors.iter().map(|it| it.trim_end()).collect();
            return format!("Status {errors:?}");
        }
        Answer::MemberList(list) => list.members.clear(),
        _ => {}
    }
    one_line(&format!("{answer:#?}"), revisions_before)
}

fn one_line(text: &str, revisions_before: i64) -> String {
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !DEFAULTS.iter().any(|it| line.ends_with(it)));
    let fields = lines.filter_map(|line| {
        let number = line
            .split_once(": ")
            .and_then(|(name, value)| Some((name, value.strip_suffix(',')?.parse::<i64>().ok()?)));
        match number {
            Some(("cluster_id" | "member_id" | "raft_term", _)) => None,
            Some((name, at @ 1..)) if name.ends_with("revision") => {
                Some(format!("{name}: {},", at - revisions_before))
            }
            // The minimum lease TTL depends on the election timeout, so mask short TTLs.
            Some(("ttl", 1..=10)) => Some("ttl: short,".to_owned()),
            _ => Some(line.to_owned()),
        }
    });
    let line = fields.collect::<Vec<_>>().join(" ");
    let line = line
        .replace("header: Some( ResponseHeader { ", "{ ")
        .replace("( ", "(")
        .replace(", )", ")")
        .replace("}),", "},");
    match line.len() > LINE_BYTES_MAX && !line.contains(" version:") {
        true => {
            let hash = xxhash_rust::xxh3::xxh3_64(line.as_bytes());
            format!(
                "{}… {hash:x}",
                &line[..line.floor_char_boundary(LINE_BYTES_MAX / 4)]
            )
        }
        false => line,
    }
}
