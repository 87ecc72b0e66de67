//! What Bitnami's charts start by the paths of its scripts.

use super::scheme_and_port;
use super::variables::Variables;
use crate::ctl;
use crate::env::Env;
use chrono::DateTime;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    /// Runs the words behind it.
    EntryPoint,
    /// Starts a member, with flags.
    Run,
    HealthCheck,
    Snapshot,
    PreUpgrade,
}

/// Clusters are not larger. One whose first members are down has another one among these.
const MEMBERS_MAX: u32 = 9;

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

/// Runs a script that is no member.
///
/// # Errors
/// One sentence.
pub fn run(
    script: Script,
    environment: impl IntoIterator<Item = (String, String)>,
    env: &Env,
) -> Result<ExitCode, String> {
    let variables = Variables::read(environment)?;
    match script {
        Script::HealthCheck => Ok(ctl::run(&health_check(&variables), env)),
        Script::Snapshot => snapshot(&variables, env),
        // It removed members that the new release would not have. Here only `member remove` does that.
        Script::PreUpgrade | Script::EntryPoint | Script::Run => Ok(ExitCode::SUCCESS),
    }
}

fn health_check(variables: &Variables) -> Vec<OsString> {
    let advertised = variables.get("ETCD_ADVERTISE_CLIENT_URLS");
    let first = advertised.and_then(|urls| urls.split(',').next());
    let first = first.unwrap_or("http://127.0.0.1:2379");
    command(&["endpoint", "health"], first, variables)
}

/// The first healthy member's, read again once it is there; then what is too old goes.
fn snapshot(variables: &Variables, env: &Env) -> Result<ExitCode, String> {
    let kept = variables.get("ETCD_SNAPSHOT_HISTORY_LIMIT").unwrap_or("1");
    let wrong = |_| format!("invalid value {kept:?} for ETCD_SNAPSHOT_HISTORY_LIMIT: not a number");
    let kept: usize = kept.parse().map_err(wrong)?;
    let folder = PathBuf::from(variables.get("ETCD_SNAPSHOTS_DIR").unwrap_or("/snapshots"));
    let name = name_at(env.clock.unix_ms());
    let path = folder.join(&name);
    let is_healthy = |endpoint: &String| {
        ctl::run(&command(&["endpoint", "health"], endpoint, variables), env) == ExitCode::SUCCESS
    };
    let endpoint = endpoints(variables).into_iter().find(is_healthy);
    let endpoint = endpoint.ok_or("no member is healthy")?;
    let shown = path.to_string_lossy();
    let save = ["snapshot", "save", "--format=etcd", &shown];
    let saved = ctl::run(&command(&save, &endpoint, variables), env);
    if saved != ExitCode::SUCCESS {
        return Ok(saved);
    }
    let read = ctl::run_data(&["status".into(), path.clone().into()], env);
    if read == ExitCode::SUCCESS {
        let removed = remove_old(&folder, &name, kept, env);
        removed.map_err(|error| {
            format!(
                "cannot remove old snapshots in {}: {error}",
                folder.display()
            )
        })?;
    }
    Ok(read)
}

/// As Bitnami's image calls them: by the minute, in UTC, so that their order is that of time.
fn name_at(unix_ms: u64) -> String {
    let seconds = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    let time = DateTime::from_timestamp(seconds, 0).unwrap_or_default();
    time.format("db-%Y-%m-%d_%H-%M").to_string()
}

fn remove_old(folder: &Path, newest: &str, kept: usize, env: &Env) -> io::Result<()> {
    let mut names = env.disk.list(folder)?;
    // What is still being written, and what others keep there, has other names.
    names.retain(|name| name != newest && name.len() == newest.len() && name.starts_with("db-"));
    names.sort_unstable();
    names.reverse();
    for name in names.iter().skip(kept) {
        env.disk.remove_file(&folder.join(name))?;
    }
    Ok(())
}

/// On Kubernetes the pods of the set, by their names, at the port of whatever is advertised; else just that.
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

/// The client's command line, with all that the environment knows about getting in.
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
    // A certificate that the member made, or one of a CA that nobody named: it is asked whether it lives, not who it is.
    if endpoint.starts_with("https") && variables.get("ETCD_TRUSTED_CA_FILE").is_none() {
        all.push("--insecure-skip-tls-verify".to_owned());
    }
    if let Some(password) = variables.get("ETCD_ROOT_PASSWORD") {
        all.push("--user=root".to_owned());
        all.push(format!("--password={password}"));
    }
    let extra = variables.get("ETCD_EXTRA_AUTH_FLAGS").unwrap_or("");
    let extra = extra.split([',', ';', ' ']).filter(|flag| !flag.is_empty());
    all.extend(extra.map(str::to_owned));
    all.into_iter().map(OsString::from).collect()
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
    fn the_health_check_asks_the_member_itself_and_may_come_in() {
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
    fn snapshots_are_asked_of_the_pods_of_the_set() {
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
    fn only_old_snapshots_go() {
        let dir = tempfile::tempdir().unwrap();
        let newest = name_at(1_780_000_000_000);
        assert_eq!(newest, "db-2026-05-28_20-26");
        for name in [
            "db-2026-05-01_00-00",
            "db-2026-05-02_00-00",
            &newest,
            "db-of-mine",
            "notes",
        ] {
            drop(Env::real().disk.create(&dir.path().join(name)).unwrap());
        }
        remove_old(dir.path(), &newest, 1, &Env::real()).unwrap();
        let mut left = Env::real().disk.list(dir.path()).unwrap();
        left.sort();
        assert_eq!(
            left,
            ["db-2026-05-02_00-00", &newest, "db-of-mine", "notes"]
        );
    }
}
