//! What the program saw: as a summary for the terminal, as a section of the report, and as JSON.

use super::child::Ending;
use super::findings::{Holding, examine};
use super::gaps::{Gap, gaps};
use super::hints::{Hint, hints};
use super::mistakes::{Mistakes, Policy};
use super::traffic::{Call, Traffic};
use super::truth::Truth;
use lab_judges::record::recording::Recording;
use lab_judges::report::figures::percentile;
use lab_judges::report::latency::{Drawn, Mark};
use lab_judges::report::text::{counted, escaped, grouped, in_seconds, shortened};
use lab_judges::report::timeline::{Bar, Lane, Paint, program_timeline};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The most rows of one table on the page, and the most kinds of errors in the terminal.
const ROWS_MAX: usize = 50;
const LINES_MAX: usize = 5;

pub(super) struct View<'a> {
    pub(super) traffic: &'a Traffic,
    pub(super) ending: Ending,
    pub(super) mistakes: Mistakes,
    holdings: Vec<Holding>,
    gaps: Vec<Gap>,
    expired: Vec<Expired>,
    hints: Vec<Hint>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Expired {
    lease: String,
    at: u64,
    ttl: i64,
    /// Whether the program ever renewed the lease. If not, it may have meant the lease to expire.
    was_renewed: bool,
}

/// The calls of one method. Latencies are in microseconds.
#[derive(Debug, Serialize)]
struct Figures {
    calls: u64,
    failed: u64,
    median: u64,
    p99: u64,
    longest: u64,
}

impl Figures {
    fn of<'a>(calls: impl Iterator<Item = &'a Call> + Clone) -> Self {
        let mut latencies = Vec::from_iter(calls.clone().map(|it| it.ended - it.sent));
        latencies.sort_unstable();
        Self {
            calls: latencies.len() as u64,
            failed: calls.filter(|it| it.error.is_some()).count() as u64,
            median: percentile(&latencies, 500),
            p99: percentile(&latencies, 990),
            longest: latencies.last().copied().unwrap_or(0),
        }
    }
}

impl<'a> View<'a> {
    pub(super) fn new(
        traffic: &'a Traffic,
        truth: &Truth,
        ending: Ending,
        members: usize,
        policy: Policy<'_>,
    ) -> Self {
        let examination = examine(&traffic.transcript, &truth.events);
        let gaps = gaps(traffic, &truth.events, ending.at);
        let expired = traffic.leases.iter().filter_map(|(id, lease)| {
            let at = *truth.lease_ends.get(id)?;
            (at <= ending.at && lease.revoked.is_none_or(|it| it > at)).then(|| Expired {
                lease: format!("{id:x}"),
                at,
                ttl: lease.ttl,
                was_renewed: lease.is_renewed,
            })
        });
        let mut expired = Vec::from_iter(expired);
        expired.sort_by_key(|it| it.at);
        Self {
            traffic,
            ending,
            mistakes: Mistakes::new(examination.mistakes, policy),
            holdings: examination.holdings,
            hints: hints(traffic, members),
            gaps,
            expired,
        }
    }

    fn methods(&self) -> BTreeMap<&str, Figures> {
        let mut methods = BTreeMap::<&str, Vec<&Call>>::new();
        for call in &self.traffic.calls {
            methods.entry(&call.method).or_default().push(call);
        }
        let figures = methods.into_iter();
        figures
            .map(|(method, calls)| (method, Figures::of(calls.iter().copied())))
            .collect()
    }

    /// Each kind of error and its count, most frequent first.
    fn errors(&self) -> Vec<(&str, u64)> {
        let mut counts = BTreeMap::<&str, u64>::new();
        for error in self.traffic.calls.iter().flat_map(|it| &it.error) {
            *counts.entry(&error.kind).or_default() += 1;
        }
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|it| std::cmp::Reverse(it.1));
        counts
    }

    fn unknown_writes(&self) -> impl Iterator<Item = &Call> {
        self.traffic.calls.iter().filter(|it| it.is_unknown_write())
    }

    /// One line each for the calls, the unknown outcomes, the leases and the watches, and any limits of these figures.
    fn totals(&self) -> Vec<String> {
        let all = Figures::of(self.traffic.calls.iter());
        let renewed = self.expired.iter().filter(|it| it.was_renewed).count() as u64;
        let longest = self.gaps.iter().map(|it| it.to - it.from).max();
        let mut lines = vec![
            format!(
                "{}, of which {} failed; median {}, p99 {}, longest {}",
                counted(all.calls, "call", "calls"),
                grouped(all.failed),
                latency(all.median),
                latency(all.p99),
                latency(all.longest)
            ),
            counted(
                self.unknown_writes().count() as u64,
                "write has",
                "writes have",
            ) + " an unknown outcome",
            format!(
                "{} expired, of which the program had renewed {renewed}",
                counted(self.expired.len() as u64, "lease", "leases")
            ),
            format!(
                "{} in {}{}",
                counted(self.gaps.len() as u64, "gap", "gaps"),
                counted(self.traffic.watchers.len() as u64, "watch", "watches"),
                longest
                    .map(|it| format!(", the longest {}", in_seconds(it)))
                    .unwrap_or_default()
            ),
        ];
        if self
            .traffic
            .calls
            .iter()
            .any(|it| it.method == "MemberList")
        {
            lines.push("Calls to the addresses in the member list are not recorded.".to_owned());
        }
        lines
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = self.totals();
        let errors = self.errors().into_iter().take(LINES_MAX);
        lines.splice(
            1..1,
            errors.map(|(kind, count)| format!("{count:>7}  {}", shortened(kind))),
        );
        for hint in &self.hints {
            lines.push(format!("hint {}: {}", hint.name, hint.seen));
            lines.push(format!("  fix: {}", hint.fix));
        }
        lines.extend(self.mistakes.lines());
        lines
    }

    pub(super) fn json(&self) -> Value {
        let unknown = self.unknown_writes().map(|it| {
            json!({"sent": it.sent, "node": it.node, "method": it.method, "key": key(it), "error": it.error.as_ref().map(|it| &it.kind)})
        });
        let strikes = self.traffic.transcript.strikes.iter().map(|it| {
            json!({"name": it.kind.name(), "copy": it.copy, "began": it.began, "ended": it.ended, "text": it.text})
        });
        json!({
            "findings": self.mistakes.json(),
            "faults": Vec::from_iter(strikes),
            "succeeded": self.ending.is_success(),
            "ended": self.ending.at,
            "methods": self.methods(),
            "errors": BTreeMap::from_iter(self.errors()),
            "unknown-writes": Vec::from_iter(unknown),
            "expired-leases": self.expired,
            "watch-gaps": self.gaps,
            "hints": self.hints,
        })
    }

    pub(super) fn html(&self, recording: &Recording) -> String {
        let hints = self.hints.iter().map(|it| {
            let (seen, fix) = (escaped(&it.seen), escaped(&it.fix));
            format!("<p><b class=known>! {seen}</b><br>{fix}</p>\n")
        });
        let totals = self
            .totals()
            .into_iter()
            .map(|it| format!("<li>{}", escaped(&it)));
        let methods = self.methods().into_iter().map(|(method, it)| {
            let times = [it.median, it.p99, it.longest].map(latency);
            [
                [method.to_owned(), grouped(it.calls), grouped(it.failed)],
                times,
            ]
            .concat()
        });
        let errors = self.errors().into_iter();
        let errors = errors.map(|(kind, count)| vec![grouped(count), kind.to_owned()]);
        let unknown = self.unknown_writes().map(|it| {
            let error = it.error.iter().map(|it| it.kind.clone()).collect();
            vec![
                in_seconds(it.sent),
                format!("{} at n{}", it.method, it.node),
                key(it),
                error,
            ]
        });
        let expired = self.expired.iter().map(|it| {
            let renewed = if it.was_renewed { "yes" } else { "no" }.to_owned();
            vec![
                in_seconds(it.at),
                it.lease.clone(),
                format!("{} s", it.ttl),
                renewed,
            ]
        });
        let gaps = self.gaps.iter().map(|it| {
            let time = format!("{} to {}", in_seconds(it.from), in_seconds(it.to));
            vec![
                time,
                format!("{} at n{}", it.keys, it.node),
                grouped(it.late),
                grouped(it.missed),
            ]
        });
        [
            self.mistakes.html(),
            hints.collect(),
            format!("<ul>{}</ul>\n", totals.collect::<String>()),
            self.timeline(recording),
            self.strikes(),
            table("Calls", "method,calls,failed,median,p99,longest", methods),
            table("Errors by kind", "count,error", errors),
            table(
                "Writes with an unknown outcome",
                "sent,call,first key,error",
                unknown,
            ),
            table("Leases that expired", "time,lease,TTL,renewed", expired),
            table(
                "Gaps in watches",
                "time,watch,late changes,missed changes",
                gaps,
            ),
        ]
        .concat()
    }

    fn timeline(&self, recording: &Recording) -> String {
        let marks = self.traffic.calls.iter().map(|it| Mark {
            sent: it.sent,
            latency: it.ended - it.sent,
            is_read: !it.writes && !it.method.starts_with("Lease"),
            result: match &it.error {
                None => Drawn::Answered,
                Some(error) if error.is_rejection => Drawn::Rejected,
                Some(_) => Drawn::Unanswered,
            },
        });
        let trouble = |period, title| bar(period, Paint::Trouble, title);
        let found = self.mistakes.offenses();
        let found = found.map(|(step, name)| trouble((step.to, step.to), name.to_owned()));
        let unknown = self.unknown_writes();
        let unknown =
            unknown.map(|it| trouble((it.sent, it.ended), format!("{} {}", it.method, key(it))));
        let expired = self.expired.iter();
        let expired = expired.map(|it| trouble((it.at, it.at), format!("lease {}", it.lease)));
        let gaps = self.gaps.iter();
        let gaps = gaps.map(|it| trouble((it.from, it.to), format!("watch of {}", it.keys)));
        let mut lanes = self.copies();
        lanes.extend([
            ("findings".to_owned(), found.collect()),
            ("unknown".to_owned(), unknown.collect()),
            ("expired".to_owned(), expired.collect()),
            ("gaps".to_owned(), gaps.collect()),
        ]);
        program_timeline(recording, &Vec::from_iter(marks), &lanes)
    }

    fn copies(&self) -> Vec<Lane> {
        let (transcript, end) = (&self.traffic.transcript, self.ending.at);
        let mut lanes = BTreeMap::<usize, Vec<Bar>>::new();
        let mut add = |copy, bar| lanes.entry(copy).or_default().push(bar);
        for it in &transcript.processes {
            let period = (it.started, it.ended.unwrap_or(end));
            add(it.copy, bar(period, Paint::Running, "runs".to_owned()));
        }
        for it in &self.holdings {
            let period = (it.from, it.to.unwrap_or(end));
            add(
                it.copy,
                bar(period, Paint::Holding, format!("holds {}", it.lock)),
            );
        }
        for it in &transcript.strikes {
            let paint = Paint::Fault(it.kind.name());
            add(it.copy, bar((it.began, it.ended), paint, it.text.clone()));
        }
        let lanes = lanes.into_iter();
        lanes
            .map(|(copy, bars)| (format!("copy {copy}"), bars))
            .collect()
    }

    fn strikes(&self) -> String {
        let rows = self.traffic.transcript.strikes.iter().map(|it| {
            let time = format!("{} to {}", in_seconds(it.began), in_seconds(it.ended));
            vec![time, it.kind.name().to_owned(), it.text.clone()]
        });
        table(
            "Faults that hit the program",
            "time,fault,what happened",
            rows,
        )
    }
}

fn bar(period: (u64, u64), paint: Paint, title: String) -> Bar {
    Bar {
        period,
        paint,
        title,
    }
}

fn key(call: &Call) -> String {
    call.key.escape_ascii().to_string()
}

fn latency(us: u64) -> String {
    match us {
        0..1_000_000 => format!("{}.{} ms", us / 1000, us % 1000 / 100),
        _ => in_seconds(us),
    }
}

/// Formats an HTML table. Returns an empty string if there are no rows.
fn table(title: &str, columns: &str, rows: impl Iterator<Item = Vec<String>>) -> String {
    let rows = Vec::from_iter(rows);
    let shown = rows.iter().take(ROWS_MAX).map(|row| {
        let cells = row
            .iter()
            .map(|it| format!("<td>{}", escaped(&shortened(it))));
        format!("<tr>{}\n", cells.collect::<String>())
    });
    let more = match rows.len() {
        0 => return String::new(),
        1..=ROWS_MAX => String::new(),
        all => format!("<p><small>report.json has all {all}.</small></p>"),
    };
    format!(
        "<details open><summary>{title}</summary><table><tr><th>{}{}</table>{more}</details>\n",
        columns.replace(',', "<th>"),
        shown.collect::<String>()
    )
}
