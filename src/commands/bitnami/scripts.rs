//! Replacements for the scripts that Bitnami's charts run.

use super::scheme_and_port;
use super::variables::Variables;
use chrono::DateTime;
use quorate_base::env::Env;
use quorate_ctl as ctl;
use std::cmp::Reverse;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    /// Runs its arguments as a command.
    EntryPoint,
    /// Starts a member with the given flags.
    Run,
    HealthCheck,
    Snapshot,
    PreUpgrade,
}

/// How many pods to try when taking a snapshot. No cluster has more members than this, so a healthy member is found
/// even if the first pods are down.
const MEMBERS_MAX: u32 = 9;

/// The suffix of a snapshot that isn't verified yet.
const NEW: &str = ".new";

const UNVERIFIED: &str = "warning: sending root's password without verifying the member's certificate; \
                          set ETCD_TRUSTED_CA_FILE or ETCDCTL_CACERT to verify it\n";

impl Script {
    pub fn by_name(name: &str) -> Option<Self> {
        Some(match name {
            "entrypoint.sh" => Self::EntryPoint,
            "run.sh" => Self::Run,
            "healthcheck.sh" => Self::HealthCheck,
            "snapshot.sh" => Self::Snapshot,
            "preupgrade.sh" => Self::PreUpgrade,
            _ => return None,
        })
    }
}

/// Runs a script that doesn't start a member.
pub fn run(
    script: Script,
    environment: impl IntoIterator<Item = (String, String)>,
    env: &Env,
) -> Result<ExitCode, String> {
    let variables = Variables::read(environment)?;
    match script {
        Script::HealthCheck => Ok(ctl::run(&health_check(&variables), &[], env)),
        Script::Snapshot => snapshot(&variables, env),
        // Bitnami's pre-upgrade script removes members that the new release won't have. In Quorate, only
        // `member remove` does that.
        Script::PreUpgrade | Script::EntryPoint | Script::Run => Ok(ExitCode::SUCCESS),
    }
}

fn health_check(variables: &Variables) -> Vec<OsString> {
    let advertised = variables.get("ETCD_ADVERTISE_CLIENT_URLS");
    let first = advertised.and_then(|urls| urls.split(',').next());
    let first = first.unwrap_or("http://127.0.0.1:2379");
    command(&["endpoint", "health"], first, variables)
}

/// Saves a snapshot from the first healthy member, verifies it by reading it back, and then removes old snapshots.
fn snapshot(variables: &Variables, env: &Env) -> Result<ExitCode, String> {
    let kept = variables.get("ETCD_SNAPSHOT_HISTORY_LIMIT").unwrap_or("1");
    let wrong = |_| format!("invalid value {kept:?} for ETCD_SNAPSHOT_HISTORY_LIMIT: not a number");
    let kept: usize = kept.parse().map_err(wrong)?;
    let directory = PathBuf::from(variables.get("ETCD_SNAPSHOTS_DIR").unwrap_or("/snapshots"));
    let name = name_at(env.clock.unix_ms());
    let endpoints = endpoints(variables);
    if variables.get("ETCD_ROOT_PASSWORD").is_some()
        && endpoints
            .iter()
            .any(|endpoint| is_unverified(endpoint, variables))
    {
        // The snapshot is still worth taking if stderr is closed.
        io::stderr()
            .write_all(UNVERIFIED.as_bytes())
            .unwrap_or_default();
    }
    let is_healthy = |endpoint: &String| {
        ctl::run(
            &command(&["endpoint", "health"], endpoint, variables),
            &[],
            env,
        ) == ExitCode::SUCCESS
    };
    let endpoint = endpoints.into_iter().find(is_healthy);
    let endpoint = endpoint.ok_or("no member is healthy")?;
    ctl::partial_file::remove_abandoned(&*env.disk, &directory, |it| it.starts_with("db-"));
    // Save under a temporary name. A snapshot from the same minute may already have the final name, and must not be
    // overwritten if its revision is higher.
    let new = directory.join(format!("{name}{NEW}"));
    let shown = new.to_string_lossy();
    let save = ["snapshot", "save", "--format=etcd", &shown];
    let saved = ctl::run(&command(&save, &endpoint, variables), &[], env);
    if saved != ExitCode::SUCCESS {
        return Ok(saved);
    }
    let revision_of = |file: &Path| ctl::backup_revision(file, env);
    rotate(&directory, &name, kept, env, revision_of)?;
    ctl::outcome::complain(&format!("Verified it, and renamed it to {name}"));
    Ok(ExitCode::SUCCESS)
}

/// A snapshot's file name, as in Bitnami's image: the time in UTC to the minute, so that names sort chronologically.
fn name_at(unix_ms: u64) -> String {
    let seconds = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    let time = DateTime::from_timestamp(seconds, 0).unwrap_or_default();
    time.format("db-%Y-%m-%d_%H-%M").to_string()
}

/// Renames the new snapshot to its final name, and keeps only `kept` of the others. A snapshot that the new one doesn't
/// continue is never removed, because the cluster may have lost data since it was taken.
fn rotate(
    directory: &Path,
    newest: &str,
    kept: usize,
    env: &Env,
    revision_of: impl Fn(&Path) -> Result<Option<i64>, String>,
) -> Result<(), String> {
    let failed = |error| format!("cannot tidy {}: {error}", directory.display());
    let (new, path) = (
        directory.join(format!("{newest}{NEW}")),
        directory.join(newest),
    );
    let revision = revision_of(&new)?.ok_or_else(|| format!("{} is damaged", new.display()))?;
    let mut names = env.disk.list(directory).map_err(failed)?;
    let mut better = Vec::new();
    if names.iter().any(|name| name == newest) && revision_of(&path)? > Some(revision) {
        env.disk.remove_file(&new).map_err(failed)?;
        better.push(newest);
    } else {
        env.disk.rename(&new, &path).map_err(failed)?;
        env.disk.sync_dir(directory).map_err(failed)?;
    }
    // Skip partial snapshots and unrelated files, whose names don't match the pattern.
    let is_snapshot = |name: &str| name.len() == newest.len() && name.starts_with("db-");
    let stem = |name: &String| name.strip_suffix(NEW).unwrap_or(name).to_owned();
    names.retain(|name| stem(name) != newest && is_snapshot(&stem(name)));
    // Sort the finished snapshots first, so that a file from an interrupted run is never kept instead of one of them.
    names.sort_unstable_by_key(|name| Reverse((is_snapshot(name), name.clone())));
    let kept = kept.min(names.iter().filter(|name| is_snapshot(name)).count());
    for name in names.iter().skip(kept) {
        let old = directory.join(name);
        if revision_of(&old)? > Some(revision) {
            better.push(name);
        } else if let Some(reason) = ctl::reason_to_keep_backup(&old, &path, env) {
            ctl::outcome::complain(&format!("Kept {name}, because {reason}"));
        } else {
            env.disk.remove_file(&old).map_err(failed)?;
        }
    }
    match better.is_empty() {
        true => Ok(()),
        false => Err(format!(
            "the cluster is at revision {revision}, but {} has a later one in {}, so the cluster may have lost data. \
             Restore that snapshot. If you started over on purpose, move it away",
            directory.display(),
            better.join(" and ")
        )),
    }
}

/// The endpoints to try. On Kubernetes, these are the pods of the stateful set, with the advertised port. Elsewhere
/// they are the advertised URLs.
fn endpoints(variables: &Variables) -> Vec<String> {
    let advertised = variables.get("ETCD_ADVERTISE_CLIENT_URLS");
    let advertised = advertised.unwrap_or("http://127.0.0.1:2379");
    let pods = variables
        .get("MY_STS_NAME")
        .zip(variables.get("ETCD_CLUSTER_DOMAIN"));
    if let Some((set, domain)) = pods {
        let is_secure =
            variables.get("ETCD_CERT_FILE").is_some() || variables.is_yes("ETCD_AUTO_TLS");
        let scheme = if is_secure { "https" } else { "http" };
        let port = scheme_and_port(advertised).1.unwrap_or("2379");
        let pods = (0..MEMBERS_MAX).map(|pod| format!("{scheme}://{set}-{pod}.{domain}:{port}"));
        return pods.collect();
    }
    advertised.split(',').map(str::to_owned).collect()
}

/// Builds the client's command line, with the TLS and authentication settings from the environment.
fn command(words: &[&str], endpoint: &str, variables: &Variables) -> Vec<OsString> {
    let mut all: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
    all.push(format!("--endpoints={endpoint}"));
    let files = [
        ("cert", "ETCD_CERT_FILE"),
        ("key", "ETCD_KEY_FILE"),
        ("cacert", "ETCD_TRUSTED_CA_FILE"),
    ];
    for (flag, variable) in files {
        if let Some(path) = variables.get(variable) {
            all.push(format!("--{flag}={path}"));
        }
    }
    if is_unverified(endpoint, variables) {
        all.push("--insecure-skip-tls-verify".to_owned());
    }
    if let Some(password) = variables.get("ETCD_ROOT_PASSWORD") {
        all.push("--user=root".to_owned());
        all.push(format!("--password={password}"));
    }
    all.extend(extra_flags(variables).map(str::to_owned));
    all.into_iter().map(OsString::from).collect()
}

fn extra_flags(variables: &Variables) -> impl Iterator<Item = &str> {
    let extra = variables.get("ETCD_EXTRA_AUTH_FLAGS").unwrap_or("");
    extra.split([',', ';', ' ']).filter(|flag| !flag.is_empty())
}

/// Whether the endpoint uses TLS, but no setting names a CA. Its certificate is then self-signed or from an unknown CA,
/// so it can't be verified.
fn is_unverified(endpoint: &str, variables: &Variables) -> bool {
    let has_authority = variables.get("ETCD_TRUSTED_CA_FILE").is_some()
        || variables.get("ETCDCTL_CACERT").is_some()
        || extra_flags(variables).any(|flag| flag.starts_with("--cacert"));
    endpoint.starts_with("https") && !has_authority
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the test writes files")]
mod tests {
    use super::*;

    fn variables(pairs: &[(&str, &str)]) -> Variables {
        let pairs = pairs.iter();
        let pairs = pairs.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Variables::read(pairs).unwrap()
    }

    #[test]
    fn health_check_targets_the_local_member_with_its_credentials() {
        let given = variables(&[
            (
                "ETCD_ADVERTISE_CLIENT_URLS",
                "https://my-etcd-0.x:2379,https://my-etcd.y:2379",
            ),
            ("ETCD_CERT_FILE", "/c.pem"),
            ("ETCD_KEY_FILE", "/k.pem"),
            ("ETCD_ROOT_PASSWORD", "s3cret"),
            ("ETCD_EXTRA_AUTH_FLAGS", "--hex,--command-timeout=3s"),
        ]);
        let expected = [
            "endpoint",
            "health",
            "--endpoints=https://my-etcd-0.x:2379",
            "--cert=/c.pem",
            "--key=/k.pem",
            "--insecure-skip-tls-verify",
            "--user=root",
            "--password=s3cret",
            "--hex",
            "--command-timeout=3s",
        ];
        assert_eq!(health_check(&given), expected);
        let expected = ["endpoint", "health", "--endpoints=http://127.0.0.1:2379"];
        assert_eq!(health_check(&variables(&[])), expected);
    }

    #[test]
    fn certificate_is_verified_if_any_setting_names_a_ca() {
        for authority in [
            ("ETCD_TRUSTED_CA_FILE", "/ca.pem"),
            ("ETCDCTL_CACERT", "/ca.pem"),
            ("ETCD_EXTRA_AUTH_FLAGS", "--hex --cacert=/ca.pem"),
            ("ETCD_EXTRA_AUTH_FLAGS", "--cacert /ca.pem"),
        ] {
            let words = command(&[], "https://e:2379", &variables(&[authority]));
            let skips = OsString::from("--insecure-skip-tls-verify");
            assert!(!words.contains(&skips), "{words:?}");
        }
    }

    #[test]
    fn snapshot_endpoints_are_the_pods_of_the_stateful_set() {
        let pods = endpoints(&variables(&[
            ("MY_STS_NAME", "e"),
            ("ETCD_CLUSTER_DOMAIN", "h.svc"),
        ]));
        assert_eq!(
            pods[..2],
            ["http://e-0.h.svc:2379", "http://e-1.h.svc:2379"]
        );
        let elsewhere = endpoints(&variables(&[
            ("MY_STS_NAME", "e"),
            ("ETCD_CLUSTER_DOMAIN", "h.svc"),
            ("ETCD_ADVERTISE_CLIENT_URLS", "http://h.svc:12379"),
        ]));
        assert_eq!(elsewhere[0], "http://e-0.h.svc:12379");
    }

    #[test]
    fn only_old_snapshots_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let newest = name_at(1_780_000_000_000);
        assert_eq!(newest, "db-2026-05-28_20-26");
        for name in [
            "db-2026-05-01_00-00",
            "db-2026-05-02_00-00",
            "db-2026-05-03_00-00.new",
            &format!("{newest}{NEW}"),
            "db-of-mine",
            "notes",
        ] {
            drop(Env::real().disk.create(&dir.path().join(name)).unwrap());
        }
        rotate(dir.path(), &newest, 1, &Env::real(), |_| Ok(Some(1))).unwrap();
        let mut left = Env::real().disk.list(dir.path()).unwrap();
        left.sort();
        assert_eq!(
            left,
            ["db-2026-05-02_00-00", &newest, "db-of-mine", "notes"]
        );
    }
}
