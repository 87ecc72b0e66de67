//! Translates Bitnami's variables into a member's configuration: etcd's variables, plus settings that have no flag.

use super::variables::Variables;
use super::{DATA_DIR, scheme_and_port};
use quorate_base::config::{Config, Secret, StatefulSet, variable_of_field, variables_of_file};
use quorate_base::env::Env;
use std::path::PathBuf;

/// Paths of a mounted configuration file: the one that Bitnami's image reads, and the one that its manual gives.
const SETTINGS: &[&str] = &[
    "/opt/bitnami/etcd/conf/etcd.yaml",
    "/opt/bitnami/etcd/conf/etcd.conf.yml",
];

/// Defaults that differ from etcd's.
const DEFAULTS: &[(&str, &str)] = &[
    ("ETCD_LISTEN_CLIENT_URLS", "http://0.0.0.0:2379"),
    ("ETCD_ADVERTISE_CLIENT_URLS", "http://127.0.0.1:2379"),
];

/// Variables for the image's scripts, which don't configure the member.
const OF_SCRIPTS: &[&str] = &[
    "ETCD_CLUSTER_DOMAIN",
    "ETCD_DISABLE_PRESTOP",
    "ETCD_DISABLE_STORE_MEMBER_ID",
    "ETCD_DISASTER_RECOVERY",
    "ETCD_EXTRA_AUTH_FLAGS",
    "ETCD_ON_K8S",
    "ETCD_PREUPGRADE_START_DELAY",
    "ETCD_SNAPSHOTS_DIR",
    "ETCD_SNAPSHOT_HISTORY_LIMIT",
];

/// Where Kubernetes mounts a pod's credentials for the API server.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// A member's configuration, derived from the container's environment.
#[derive(Debug, PartialEq, Eq)]
pub struct MemberSettings {
    /// For [`quorate_base::config::read`].
    pub environment: Vec<(String, String)>,
    root_password: Option<Secret>,
    stateful_set: Option<StatefulSet>,
    /// A snapshot to restore if there is no data yet.
    pub snapshot: Option<PathBuf>,
}

impl MemberSettings {
    /// Returns `None` if the container doesn't expect Bitnami's image.
    pub fn read(
        arguments: &[String],
        environment: &[(String, String)],
        env: &Env,
    ) -> Result<Option<Self>, String> {
        if !Variables::are_bitnamis(environment) {
            return Ok(None);
        }
        let variables = Variables::read(environment.iter().cloned())?;
        let is_there = |path: &&&str| env.disk.exists(path.as_ref()).unwrap_or(false);
        let file = SETTINGS.iter().find(is_there);
        let settings = file.map(|file| variables_of_file(file)).transpose();
        let settings = settings.map_err(|error| error.to_string())?;
        translate(arguments, variables, settings.unwrap_or_default()).map(Some)
    }

    /// Applies the settings that have no flag. Returns a warning if that overrides a setting.
    pub fn complete(&self, config: &mut Config) -> Option<String> {
        config.root_password = self.root_password.clone().or(config.root_password.take());
        // A StatefulSet's pod finds its cluster through the StatefulSet, so it needs no other discovery.
        config.looks_for_cluster = self.stateful_set.is_none();
        config.stateful_set.clone_from(&self.stateful_set);
        config.starts_from_snapshot = self.snapshot.is_some();
        // Replace a relative data directory, because the working directory isn't on the volume. A relative path can
        // come from a configuration file that sets no data directory.
        if config.data_dir.is_absolute() {
            return None;
        }
        let relative = std::mem::replace(&mut config.data_dir, PathBuf::from(DATA_DIR));
        Some(format!(
            "using data directory {DATA_DIR} instead of {}, because a relative path is not on the \
             container's volume; to choose another directory, give --data-dir an absolute path",
            relative.display()
        ))
    }
}

fn translate(
    arguments: &[String],
    mut variables: Variables,
    settings: Vec<(String, String)>,
) -> Result<MemberSettings, String> {
    let may_be_open = variables.is_yes("ALLOW_NONE_AUTHENTICATION");
    let root_password = variables.take("ETCD_ROOT_PASSWORD").map(Secret);
    if root_password.is_none() && !may_be_open {
        return Err(
            "ETCD_ROOT_PASSWORD is empty. To allow access without a password, set \
             ALLOW_NONE_AUTHENTICATION=yes"
                .to_owned(),
        );
    }
    let snapshot = snapshot(&mut variables)?;
    for name in OF_SCRIPTS {
        variables.take(name);
    }
    // We apply a mounted configuration file in addition to the variables, whereas Bitnami's image has always ignored
    // it.
    for (variable, value) in settings {
        variables.set(&variable, value);
    }
    for (name, value) in variables.take_all("ETCD_CFG_") {
        match variable_of_field(&field(&name)) {
            Some(variable) => variables.set(&variable, value),
            // Pass an unknown variable on unchanged. The configuration parser logs it as unknown, or rejects it if it
            // is a security setting.
            None => variables.set(&format!("ETCD_CFG_{name}"), value),
        }
    }
    if let Some(cluster) = variables.get("ETCD_INITIAL_CLUSTER")
        && !cluster.contains('=')
    {
        let own = variables.get("ETCD_INITIAL_ADVERTISE_PEER_URLS");
        let cluster = with_urls(cluster, own.unwrap_or_default());
        variables.set("ETCD_INITIAL_CLUSTER", cluster);
    }
    let stateful_set = stateful_set(&mut variables)?;
    variables.set("ETCD_DATA_DIR", DATA_DIR);
    for (name, value) in DEFAULTS {
        if variables.get(name).is_none() {
            variables.set(name, *value);
        }
    }
    // Setting both a flag and its variable is an error, so drop the variable and let the explicit flag win.
    let defaults = DEFAULTS.iter().map(|(name, _)| *name);
    for name in defaults.chain(["ETCD_DATA_DIR"]) {
        if is_said(arguments, name) {
            variables.take(name);
        }
    }
    Ok(MemberSettings {
        environment: variables.into_environment(),
        root_password,
        stateful_set,
        snapshot,
    })
}

/// The stateful set whose size the cluster follows, if the chart names one. An explicit list of initial members takes
/// precedence.
fn stateful_set(variables: &mut Variables) -> Result<Option<StatefulSet>, String> {
    let Some(name) = variables.take("QUORATE_STATEFULSET") else {
        return Ok(None);
    };
    if variables.get("ETCD_INITIAL_CLUSTER").is_some() {
        return Ok(None);
    }
    let pod = variables.get("MY_POD_NAME").unwrap_or_default();
    let ordinal = pod
        .strip_prefix(&*name)
        .and_then(|rest| rest.strip_prefix('-'));
    let ordinal = ordinal.and_then(|ordinal| ordinal.parse().ok());
    let ordinal = ordinal.ok_or_else(|| {
        format!("MY_POD_NAME is {pod:?}, which is not a pod of QUORATE_STATEFULSET ({name:?})")
    })?;
    let host = variables.get("KUBERNETES_SERVICE_HOST");
    let host = host.ok_or(
        "QUORATE_STATEFULSET is set, but KUBERNETES_SERVICE_HOST is not: this setting only \
             works in a pod",
    )?;
    let port = variables.get("KUBERNETES_SERVICE_PORT").unwrap_or("443");
    Ok(Some(StatefulSet {
        api_server: match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        },
        name,
        ordinal,
        service_account: PathBuf::from(SERVICE_ACCOUNT),
    }))
}

fn snapshot(variables: &mut Variables) -> Result<Option<PathBuf>, String> {
    let is_asked = variables.is_yes("ETCD_START_FROM_SNAPSHOT");
    variables.take("ETCD_START_FROM_SNAPSHOT");
    let directory = variables.take("ETCD_INIT_SNAPSHOTS_DIR");
    let file = variables.take("ETCD_INIT_SNAPSHOT_FILENAME");
    match file {
        _ if !is_asked => Ok(None),
        Some(file) => {
            let directory = directory.unwrap_or_else(|| "/init-snapshot".to_owned());
            Ok(Some(PathBuf::from(directory).join(file)))
        }
        None => Err(
            "ETCD_START_FROM_SNAPSHOT requires a file: set ETCD_INIT_SNAPSHOT_FILENAME".to_owned(),
        ),
    }
}

/// The field in etcd's configuration file that an `ETCD_CFG_…` variable sets.
fn field(name: &str) -> String {
    const OF_CLIENTS: &[&str] = &[
        "cert-file",
        "key-file",
        "client-cert-auth",
        "trusted-ca-file",
        "auto-tls",
    ];
    let name = name.to_lowercase().replace('_', "-");
    if OF_CLIENTS.contains(&name.as_str()) {
        return format!("client-transport-security.{name}");
    }
    match (name.strip_prefix("client-"), name.strip_prefix("peer-")) {
        (Some(field), _) => format!("client-transport-security.{field}"),
        (_, Some(field)) => format!("peer-transport-security.{field}"),
        _ => name,
    }
}

/// Expands `a,b.domain` to `a=http://a:2380,b=http://b.domain:2380`, using the scheme and port of this member's own
/// URL.
fn with_urls(hosts: &str, own: &str) -> String {
    let (scheme, port) = scheme_and_port(own);
    let (scheme, port) = (scheme.unwrap_or("http"), port.unwrap_or("2380"));
    let hosts = hosts
        .split(',')
        .map(str::trim)
        .filter(|host| !host.is_empty());
    let members = hosts.map(|host| {
        let name = host.split('.').next().unwrap_or(host);
        format!("{name}={scheme}://{host}:{port}")
    });
    members.collect::<Vec<_>>().join(",")
}

/// Whether the command line has the flag that corresponds to a variable.
fn is_said(arguments: &[String], variable: &str) -> bool {
    let flag = variable.trim_start_matches("ETCD_").to_lowercase();
    let flag = flag.replace('_', "-");
    arguments.iter().any(|word| {
        let word = word.strip_prefix('-').unwrap_or(word);
        let word = word.strip_prefix('-').unwrap_or(word);
        word.split('=').next() == Some(flag.as_str())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::config::{Start, read};

    fn member(words: &[&str], variables: &[(&str, &str)]) -> Result<MemberSettings, String> {
        let variables = variables.iter();
        let variables = variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let arguments: Vec<_> = words.iter().map(|word| (*word).to_owned()).collect();
        translate(&arguments, Variables::read(variables).unwrap(), Vec::new())
    }

    /// The member's final configuration, and the warnings about it.
    fn config(words: &[&str], variables: &[(&str, &str)]) -> (Config, Vec<String>) {
        let environment = member(words, variables).unwrap().environment;
        let told = read(words.iter().map(|word| (*word).to_owned()), environment).unwrap();
        let Start::Serve(config) = told.start else {
            panic!("{:?}", told.start)
        };
        (*config, told.warnings)
    }

    const OPEN: (&str, &str) = ("ALLOW_NONE_AUTHENTICATION", "yes");

    #[test]
    fn defaults_match_bitnamis_image() {
        let (config, warnings) = config(&[], &[OPEN, ("ETCD_DATA_DIR", "/elsewhere")]);
        assert_eq!(config.data_dir, PathBuf::from(DATA_DIR));
        assert_eq!(config.listen_client, ["0.0.0.0:2379"]);
        assert_eq!(config.advertise_client_urls, ["http://127.0.0.1:2379"]);
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn explicit_flag_overrides_a_bitnami_default() {
        let words = [
            "--data-dir=/data",
            "-listen-client-urls",
            "http://127.0.0.1:1",
        ];
        let (config, _) = config(&words, &[OPEN]);
        assert_eq!(config.data_dir, PathBuf::from("/data"));
        assert_eq!(config.listen_client, ["127.0.0.1:1"]);
    }

    #[test]
    fn relative_data_directory_is_replaced_with_a_warning() {
        let complete = |flag: &str| {
            let (mut config, _) = config(&[flag], &[OPEN]);
            let warning = member(&[flag], &[OPEN]).unwrap().complete(&mut config);
            (config.data_dir, warning)
        };
        assert_eq!(complete("--data-dir=/data"), (PathBuf::from("/data"), None));
        let (used, warning) = complete("--data-dir=mine");
        assert_eq!(used, PathBuf::from(DATA_DIR));
        assert!(warning.unwrap().contains("instead of mine"));
    }

    #[test]
    fn root_password_is_required_unless_explicitly_waived() {
        for variables in [
            &[][..],
            &[("ALLOW_NONE_AUTHENTICATION", "no")],
            &[("ETCD_ROOT_PASSWORD", "")],
        ] {
            assert!(
                member(&[], variables)
                    .unwrap_err()
                    .contains("ETCD_ROOT_PASSWORD")
            );
        }
        let guarded = member(&[], &[("ETCD_ROOT_PASSWORD", "s3cret")]).unwrap();
        assert_eq!(guarded.root_password, Some(Secret("s3cret".to_owned())));
        assert!(!format!("{guarded:?}").contains("s3cret"));
    }

    /// The environment that the chart renders for the second of three members.
    #[test]
    fn environment_from_bitnamis_chart_configures_a_three_member_cluster() {
        let url = |number: u32, port: u32| {
            format!("http://my-etcd-{number}.my-etcd-headless.default.svc.cluster.local:{port}")
        };
        let cluster = (0..3).map(|number| format!("my-etcd-{number}={}", url(number, 2380)));
        let cluster = cluster.collect::<Vec<_>>().join(",");
        let clients = format!(
            "{},http://my-etcd.default.svc.cluster.local:2379",
            url(1, 2379)
        );
        let peer = url(1, 2380);
        let (config, warnings) = config(
            &[],
            &[
                ("BITNAMI_DEBUG", "false"),
                ("MY_POD_IP", "10.1.2.3"),
                ("MY_POD_NAME", "my-etcd-1"),
                ("MY_STS_NAME", "my-etcd"),
                ("ETCDCTL_API", "3"),
                ("ETCD_ON_K8S", "yes"),
                ("ETCD_START_FROM_SNAPSHOT", "no"),
                ("ETCD_DISASTER_RECOVERY", "no"),
                ("ETCD_NAME", "my-etcd-1"),
                ("ETCD_DATA_DIR", "/bitnami/etcd/data"),
                ("ETCD_LOG_LEVEL", "info"),
                ("ALLOW_NONE_AUTHENTICATION", "no"),
                ("ETCD_ROOT_PASSWORD", "s3cret"),
                ("ETCD_ADVERTISE_CLIENT_URLS", &clients),
                ("ETCD_LISTEN_CLIENT_URLS", "http://0.0.0.0:2379"),
                ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &peer),
                ("ETCD_LISTEN_PEER_URLS", "http://0.0.0.0:2380"),
                ("ETCD_INITIAL_CLUSTER_TOKEN", "etcd-cluster-k8s"),
                ("ETCD_INITIAL_CLUSTER_STATE", "new"),
                ("ETCD_INITIAL_CLUSTER", &cluster),
                (
                    "ETCD_CLUSTER_DOMAIN",
                    "my-etcd-headless.default.svc.cluster.local",
                ),
            ],
        );
        assert_eq!(config.initial_cluster.len(), 3);
        assert_eq!(config.advertise_peer_urls, [peer]);
        assert_eq!(config.advertise_client_urls.len(), 2);
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn cluster_follows_the_stateful_set_unless_initial_members_are_listed() {
        let pod = |name: &'static str| {
            [
                OPEN,
                ("QUORATE_STATEFULSET", "my-etcd"),
                ("MY_POD_NAME", name),
                ("KUBERNETES_SERVICE_HOST", "fd00::1"),
            ]
        };
        let set = |variables: &[_]| member(&[], variables).map(|member| member.stateful_set);
        let expected = StatefulSet {
            name: "my-etcd".to_owned(),
            ordinal: 12,
            api_server: "[fd00::1]:443".to_owned(),
            service_account: PathBuf::from(SERVICE_ACCOUNT),
        };
        assert_eq!(set(&pod("my-etcd-12")), Ok(Some(expected)));
        let listed = [
            &pod("my-etcd-0")[..],
            &[("ETCD_INITIAL_CLUSTER", "my-etcd-0=http://a:1")],
        ];
        assert_eq!(set(&listed.concat()), Ok(None));
        for stranger in ["my-etcd", "my-etcd-a", "my-etcd-1-2", "other-1"] {
            assert!(set(&pod(stranger)).unwrap_err().contains("MY_POD_NAME"));
        }
        assert!(
            set(&pod("my-etcd-0")[..3])
                .unwrap_err()
                .contains("only works in a pod")
        );
        assert_eq!(set(&[OPEN, ("MY_STS_NAME", "my-etcd")]), Ok(None));
    }

    #[test]
    fn etcd_cfg_variables_map_to_etcd_variables() {
        let told = member(
            &[],
            &[
                OPEN,
                ("ETCD_CFG_AUTO_COMPACTION_RETENTION", "1h"),
                ("ETCD_CFG_CERT_FILE", "/c.pem"),
                ("ETCD_CFG_CLIENT_KEY_FILE", "/k.pem"),
                ("ETCD_CFG_PEER_ALLOWED_CN", "peer"),
                ("ETCD_CFG_NONSENSE", "1"),
            ],
        );
        let told = told.unwrap().environment;
        for (name, value) in [
            ("ETCD_AUTO_COMPACTION_RETENTION", "1h"),
            ("ETCD_CERT_FILE", "/c.pem"),
            ("ETCD_KEY_FILE", "/k.pem"),
            ("ETCD_PEER_CERT_ALLOWED_CN", "peer"),
            ("ETCD_CFG_NONSENSE", "1"),
        ] {
            let expected = (name.to_owned(), value.to_owned());
            assert!(told.contains(&expected), "{name} in {told:?}");
        }
    }

    #[test]
    fn initial_cluster_hosts_without_urls_get_this_members_scheme_and_port() {
        for (hosts, own, expected) in [
            ("a,b", "", "a=http://a:2380,b=http://b:2380"),
            (
                "a.x, b.x",
                "https://a.x:4000",
                "a=https://a.x:4000,b=https://b.x:4000",
            ),
        ] {
            assert_eq!(with_urls(hosts, own), expected);
        }
    }

    #[test]
    fn restore_needs_both_the_file_name_and_start_from_snapshot() {
        let named = ("ETCD_INIT_SNAPSHOT_FILENAME", "db");
        let wished = ("ETCD_START_FROM_SNAPSHOT", "yes");
        let snapshot = |variables: &[_]| member(&[], variables).map(|member| member.snapshot);
        assert_eq!(snapshot(&[OPEN, named]), Ok(None));
        let expected = Some(PathBuf::from("/init-snapshot/db"));
        assert_eq!(snapshot(&[OPEN, named, wished]), Ok(expected));
        assert!(snapshot(&[OPEN, wished]).is_err());
    }
}
