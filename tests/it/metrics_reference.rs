//! Generates `docs/metrics.md` from running members, and fails if it is stale. `UPDATE_GOLDENFILES=1` rewrites it.

use crate::harness::authority::Authority;
use crate::harness::process::{Place, Server, TIMEOUT, serve};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

const PAGE: &str = "docs/metrics.md";
const UPDATE: &str = "UPDATE_GOLDENFILES=1 cargo test --test it reference_is_current";

const INTRODUCTION: &str = "\
Each member serves these metrics at `/metrics`, on the client port and on `--listen-metrics-urls`.
[Monitoring](monitoring.md) says which to watch first, and [Compatibility](compatibility.md) lists the differences from etcd.

A histogram has the series `_bucket` (with the additional label `le`), `_sum` and `_count`.
The labels `To`, `From`, `Local` and `Remote` hold member IDs.
";

/// Each section's title, and the prefixes of its metrics.
const SECTIONS: &[(&str, &[&str])] = &[
    ("Quorate's own metrics", &["quorate_"]),
    ("etcd's metrics", &["etcd_"]),
    ("gRPC", &["grpc_server_"]),
    ("The process", &["process_", "os_"]),
];

/// The conditions under which metrics appear, for those that a new single member lacks. The first matching prefix wins.
const CONDITIONS: &[(&str, &str)] = &[
    ("etcd_debugging_server_alarms", "during an alarm"),
    (
        "etcd_server_healthcheck",
        "after a request for `/livez` or `/readyz`",
    ),
    ("grpc_server_handling_", "with `--metrics extensive`"),
    ("quorate_archive_behind_", "if the cluster has an archive"),
    ("quorate_archive_encrypted", "if the cluster has an archive"),
    ("quorate_archive_", "with `--archive`"),
    ("quorate_audit_", "with `--audit-log`"),
    ("quorate_certificate_", "with certificate files"),
    ("quorate_team_", "with `--metrics extensive`"),
];

struct Metric {
    kind: String,
    help: String,
    labels: BTreeSet<String>,
}

type Metrics = BTreeMap<String, Metric>;

/// Skips metrics without samples, because only samples show the labels.
fn scrape(server: &Server) -> Metrics {
    let page = server.page("/metrics");
    let mut metrics = Metrics::new();
    for family in page.split("# HELP ").skip(1) {
        let lines = Vec::from_iter(family.lines());
        let (name, help) = lines[0].split_once(' ').unwrap();
        let metric = Metric {
            kind: lines[1].rsplit_once(' ').unwrap().1.to_owned(),
            help: help.trim_end_matches('.').replace('|', "\\|"),
            labels: lines[2..].iter().copied().flat_map(labels).collect(),
        };
        if lines.len() > 2 {
            metrics.insert(name.to_owned(), metric);
        }
    }
    metrics
}

fn labels(sample: &str) -> Vec<String> {
    let (_, pairs) = sample.split_once('{').unwrap_or_default();
    let pairs = pairs.split("\",").filter_map(|pair| pair.split_once('='));
    let pairs = pairs.filter(|(label, _)| *label != "le");
    pairs.map(|(label, _)| format!("`{label}`")).collect()
}

fn section(name: &str) -> Option<usize> {
    let has = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(*prefix));
    SECTIONS.iter().position(|&(_, prefixes)| has(prefixes))
}

/// The metric names in the source files that write `/metrics`. They reveal any metric that this test's members don't
/// export because they lack a setting.
fn names_in_source(path: &Path) -> Vec<String> {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries
            .flat_map(|entry| names_in_source(&entry.unwrap().path()))
            .collect();
    }
    let text = fs::read_to_string(path).unwrap_or_default();
    if !(text.contains("telemetry::metrics") && text.contains("Page")) {
        return Vec::new();
    }
    text.split('"')
        .filter(|word| word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'))
        .filter(|word| section(word).is_some() && !word.ends_with('_'))
        .map(str::to_owned)
        .collect()
}

/// The metrics of a cluster that meets all of [`CONDITIONS`].
fn all_metrics() -> Metrics {
    let (dir, bucket) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let authority = Authority::new(dir.path(), "ca");
    let peer = authority.issue("peer", "peer", &["127.0.0.1"]);
    let places = [(); 3].map(|()| {
        let mut place = Place::new();
        place.peer_url = place.peer_url.replace("http:", "https:");
        place
    });
    let (servers, _) = Server::three_at(places, || {
        let mut program = serve();
        program.args(["--metrics=extensive", "--audit-log=stderr"]);
        program.arg("--quota-backend-bytes=1");
        program.arg(format!("--archive=file://{}", bucket.path().display()));
        program.arg("--peer-cert-file").arg(&peer.cert);
        program.arg("--peer-key-file").arg(&peer.key);
        program.arg("--peer-trusted-ca-file").arg(authority.file());
        program
    });
    let mut missing = names_in_source(Path::new("src"));
    assert!(!missing.is_empty(), "found no metric names in src/");
    let mut metrics = Metrics::new();
    let until = Instant::now() + TIMEOUT;
    loop {
        let mut client = servers[0].client();
        client.args(["quota", "set", "a/", "1"]).output().unwrap();
        // Exceeding the quota raises an alarm.
        servers[0]
            .client()
            .args(["put", "k", "v"])
            .output()
            .unwrap();
        servers[0].page("/livez");
        metrics.extend(servers.iter().flat_map(scrape));
        missing.retain(|name| !metrics.contains_key(name));
        if missing.is_empty() {
            return metrics;
        }
        assert!(
            Instant::now() < until,
            "set up this cluster so that it exports {missing:?}"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn condition(name: &str) -> String {
    let found = CONDITIONS.iter().find(|it| name.starts_with(it.0));
    let (_, when) = found.unwrap_or_else(|| panic!("say in CONDITIONS when {name} appears"));
    format!(" Only {when}.")
}

fn page(all: &Metrics, by_default: &Metrics) -> String {
    let mut sections = Vec::from_iter(SECTIONS.iter().map(|(title, _)| {
        format!("\n## {title}\n\n| metric | type | labels | meaning |\n|---|---|---|---|\n")
    }));
    for (name, Metric { kind, help, labels }) in all {
        let labels = Vec::from_iter(labels.iter().map(String::as_str)).join(", ");
        // These appear at the first contact with a peer, whatever the settings.
        let is_per_peer = name.starts_with("etcd_network_");
        let only = match by_default.contains_key(name) || is_per_peer {
            true => String::new(),
            false => condition(name),
        };
        let index = section(name).unwrap_or_else(|| panic!("add {name} to SECTIONS"));
        sections[index].push_str(&format!(
            "| `{name}` | {kind} | {labels} | {help}.{only} |\n"
        ));
    }
    let sections = sections.concat();
    format!("# Metrics\n\n<!-- Generated by: {UPDATE} -->\n\n{INTRODUCTION}{sections}")
}

#[test]
fn metrics_reference_is_current() {
    let plain = Server::started(&[]);
    let page = page(&all_metrics(), &scrape(&plain));
    if std::env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1") {
        fs::write(PAGE, &page).unwrap();
    }
    let is_current = fs::read_to_string(PAGE).is_ok_and(|stored| stored == page);
    assert!(is_current, "{PAGE} is stale. Run: {UPDATE}");
}
