#![allow(clippy::disallowed_methods, reason = "a test may write a file")]

use super::*;

fn read_with(arguments: &[&str], environment: &[(&str, &str)]) -> Result<CommandLine, ConfigError> {
    let environment = environment
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    read(arguments.iter().map(|word| (*word).to_owned()), environment)
}

fn read_file(
    text: &str,
    arguments: &[&str],
    environment: &[(&str, &str)],
) -> Result<CommandLine, ConfigError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let flag = format!("--config-file={}", file.path().display());
    read_with(&[arguments, &[&flag]].concat(), environment)
}

fn config(arguments: &[&str]) -> Config {
    match read_with(arguments, &[]).unwrap().start {
        Start::Serve(config) => *config,
        Start::Print(text) => panic!("{text}"),
    }
}

fn sentence(arguments: &[&str]) -> (String, u8) {
    let error = read_with(arguments, &[]).unwrap_err();
    (error.sentence, error.exit_code)
}

#[test]
fn default_is_a_single_member_on_ports_2379_and_2380() {
    let config = config(&[]);
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(config.listen_client, ["localhost:2379"]);
    assert_eq!(config.listen_peer, ["localhost:2380"]);
    assert_eq!(config.advertise_client_urls, ["http://localhost:2379"]);
    let peers = vec!["http://localhost:2380".to_owned()];
    assert_eq!(
        config.initial_cluster,
        [("default".to_owned(), peers.clone())]
    );
    assert_eq!(config.advertise_peer_urls, peers);
    assert_eq!(config.initial_cluster_state, ClusterState::New);
    assert_eq!(config.initial_cluster_token, "etcd-cluster");
    assert_eq!(config.heartbeat_interval, Duration::from_millis(50));
    assert_eq!(config.election_timeout, Duration::from_millis(300));
    assert_eq!(config.snapshot_count, 10_000);
    assert_eq!(config.quota_bytes, Some(2 << 30));
    assert_eq!(config.auto_compaction, AutoCompaction::Off);
    assert_eq!(config.max_request_bytes, 1_572_864);
    assert_eq!(config.max_txn_ops, 128);
    assert_eq!(config.watch_progress_interval, Duration::from_secs(600));
    assert_eq!(config.log_level, "info");
    assert!(config.peer_dial.is_empty());
    assert_eq!(config.request_timeout(), Duration::from_millis(5600));
}

#[test]
fn a_flag_may_be_written_in_four_ways() {
    for arguments in [
        ["--name", "m1"].as_slice(),
        &["-name", "m1"],
        &["--name=m1"],
        &["-name=m1"],
    ] {
        assert_eq!(config(arguments).name, "m1", "{arguments:?}");
    }
    assert_eq!(config(&["--name", "m1"]).data_dir, PathBuf::from("m1.etcd"));
    assert_eq!(config(&["--name=a=b"]).name, "a=b");
    // The last one wins, as in Go.
    assert_eq!(config(&["--name", "m1", "--name", "m2"]).name, "m2");
}

#[test]
fn variables_add_to_flags_but_cannot_conflict_with_them() {
    let with = |environment| read_with(&["--name", "m1"], environment);
    let line = with(&[
        ("ETCD_MAX_TXN_OPS", "7"),
        ("ETCD_DATA_DIR", ""),
        ("HOME", "/"),
    ])
    .unwrap();
    let Start::Serve(config) = line.start else {
        panic!()
    };
    assert_eq!(
        (config.max_txn_ops, config.data_dir),
        (7, PathBuf::from("m1.etcd"))
    );
    assert!(line.warnings.is_empty());
    // Kubernetes sets these in every container of a namespace that has a service named `etcd`.
    let line = with(&[
        ("ETCD_VERSION", "3.5.0"),
        ("ETCD_PORT", "tcp://10.0.0.9:2379"),
        ("ETCDCTL_API", "3"),
    ]);
    assert_eq!(
        line.unwrap().warnings,
        ["unrecognized environment variables: ETCD_PORT, ETCD_VERSION"]
    );
    let error = with(&[("ETCD_NAME", "m2")]).unwrap_err();
    assert_eq!(
        error.to_string(),
        "conflicting environment variable \"ETCD_NAME\" is shadowed by corresponding command-line \
         flag \"name\" (either unset environment variable or disable flag)"
    );
    assert_eq!(error.exit_code, 1);
    let dial = ("QUORATE_PEER_DIAL", "http://127.0.0.1:2380=127.0.0.1:9");
    let Start::Serve(config) = with(&[dial]).unwrap().start else {
        panic!()
    };
    assert_eq!(config.peer_dial["http://127.0.0.1:2380"], "127.0.0.1:9");
}

#[test]
fn unsupported_security_variables_fail_startup() {
    for (variable, value) in [
        ("ETCD_ROOT_PASSWORD", "s3cret"),
        ("ETCD_ROOT_PASSWORD_FILE", "/run/secrets/s3cret"),
        ("ETCD_CFG_CLIENT_CERT_AUTH", "true"),
    ] {
        let error = read_with(&[], &[(variable, value)]).unwrap_err();
        let sentence = error.to_string();
        assert!(sentence.starts_with(variable), "{sentence}");
        assert!(sentence.contains("is not supported"), "{sentence}");
        assert!(!sentence.contains("s3cret"), "{sentence}");
        // Bitnami's image sets most of them to an empty string.
        assert!(read_with(&[], &[(variable, "")]).is_ok());
    }
    let harmless = [
        ("ETCD_CLIENT_CERT_AUTH", "false"),
        ("ETCD_SERVICE_HOST", "s3cret"),
        ("ALLOW_NONE_AUTHENTICATION", "yes"),
    ];
    let warnings = read_with(&[], &harmless).unwrap().warnings;
    assert_eq!(
        warnings,
        ["unrecognized environment variables: ETCD_SERVICE_HOST",]
    );
}

#[test]
fn variable_that_almost_names_an_unset_security_setting_fails_startup() {
    let archive = "--archive=file:///archive";
    for (variable, meant) in [
        ("QUORATE_ARCHIVE_KEYFILE", "QUORATE_ARCHIVE_KEY_FILE"),
        ("etcd_archive-key-file", "QUORATE_ARCHIVE_KEY_FILE"),
        ("ETCD_TRUSTED_CAFILE", "ETCD_TRUSTED_CA_FILE"),
        ("ETCD_CFG_CLIENTCERTAUTH", "ETCD_CLIENT_CERT_AUTH"),
        ("QUORATE_PEER_CERT_FILE", "ETCD_PEER_CERT_FILE"),
        ("ETCD__AUDIT_LOG", "QUORATE_AUDIT_LOG"),
        ("ETCD_ROOTPASSWORD", "ETCD_ROOT_PASSWORD"),
    ] {
        let set = [(variable, "s3cret")];
        for read in [read_with(&[archive], &set), read_file("name: a", &[], &set)] {
            let sentence = read.unwrap_err().sentence;
            assert!(sentence.starts_with(variable), "{sentence}");
            assert!(sentence.contains(meant), "{sentence}");
            assert!(!sentence.contains("s3cret"), "{sentence}");
        }
        read_with(&[archive], &[(variable, "")]).unwrap();
    }
    let stray = [("QUORATE_ARCHIVE_KEYFILE", "k"), ("ETCDCTL_CERT_FILE", "c")];
    read_with(&[archive, "--archive-key-file=k"], &stray).unwrap();
    read_with(&[archive], &[("ETCD_ARCHIVE_KEY_FILE", "k")]).unwrap();
}

#[test]
fn field_that_almost_names_an_unset_security_setting_fails_startup() {
    for (field, meant) in [
        ("archive_key_file: k", "archive-key-file"),
        ("archiveKeyFile: k", "archive-key-file"),
        (
            "peer-transport-security: {trusted_ca_file: a}",
            "peer-transport-security.trusted-ca-file",
        ),
        (
            "client_transport_security: {client-cert-auth: true}",
            "client-transport-security.client-cert-auth",
        ),
        (
            "client-transport-security: {client-crl-file: r}",
            "client-crl-file",
        ),
    ] {
        let refusal = read_file(&format!("name: a\n{field}"), &[], &[]).unwrap_err();
        let expected = format!("security setting {meant}, which is not set");
        assert!(refusal.sentence.contains(&expected), "{refusal}");
    }
    let text = "archive: file:///a\narchive_key_file: k\ndata_dir: d";
    read_file(text, &[], &[("QUORATE_ARCHIVE_KEY_FILE", "k")]).unwrap();
}

#[test]
fn mistyped_field_never_becomes_a_real_variable() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let read = |text: &str| {
        std::fs::write(&file, text).unwrap();
        read(
            [],
            variables_of_file(file.path().to_str().unwrap()).unwrap(),
        )
    };
    assert_eq!(
        read("data_dir: d").unwrap().start,
        Start::Serve(Box::default())
    );
    let refusal = read("peer_transport_security: {cert-file: c}").unwrap_err();
    assert!(
        refusal.sentence.contains("ETCD_PEER_CERT_FILE"),
        "{refusal}"
    );
}

#[test]
fn config_file_cannot_drop_a_security_setting() {
    let sample = "name: a\nclient-transport-security: {client-cert-auth: false}";
    for (flags, variables, named) in [
        (
            &[][..],
            &[("ETCD_TRUSTED_CA_FILE", "a")][..],
            "ETCD_TRUSTED_CA_FILE",
        ),
        (
            &[],
            &[("ETCD_CLIENT_CERT_AUTH", "1")],
            "ETCD_CLIENT_CERT_AUTH",
        ),
        (&[], &[("ETCD_CFG_CERT_FILE", "c")], "ETCD_CFG_CERT_FILE"),
        (&["--peer-auto-tls"], &[], "--peer-auto-tls"),
    ] {
        let refusal = read_file(sample, flags, variables).unwrap_err();
        let expected = format!("{named} would be ignored");
        assert!(refusal.sentence.contains(&expected), "{refusal}");
    }
    read_file(
        sample,
        &["--auto-tls=false"],
        &[("ETCD_CLIENT_CERT_AUTH", "0")],
    )
    .unwrap();
    read_file("bcrypt-cost: 12", &[], &[("ETCD_BCRYPT_COST", "11")]).unwrap();
}

#[test]
fn config_file_without_settings_fails_startup() {
    for text in [
        "",
        "\u{feff}\r\n",
        "# name: a",
        "---\n",
        "{}",
        "etcd: {name: a}",
    ] {
        let refusal = read_file(text, &[], &[]).unwrap_err();
        assert!(
            refusal.sentence.contains("no settings"),
            "{text}: {refusal}"
        );
    }
}

#[test]
fn misleading_no_break_space_is_reported_with_its_line() {
    for text in [
        "# first\nname:\u{a0}a",
        "peer-transport-security:\n\u{a0}\u{a0}auto-tls: true",
        "peer-transport-security:\n  auto-tls:\u{202f}true",
    ] {
        let refusal = read_file(text, &[], &[]).unwrap_err();
        assert!(
            refusal.sentence.contains("line 2 has a no-break space"),
            "{refusal}"
        );
    }
    read_file("name: a\u{a0}b # note:\u{a0}c", &[], &[]).unwrap();
}

/// The flags in etcd 3.7.1's `--help`, with their default values. 3.7.5 has the same ones.
const ETCD_FLAGS: &str = include_str!("../../../tests/data/etcd-3.7.1-flags.txt");

#[test]
fn etcd_defaults_are_accepted_without_warnings() {
    let ours = ["heartbeat-interval", "election-timeout", "cors"];
    for line in ETCD_FLAGS.lines() {
        let name = line.split('=').next().unwrap();
        let client = "--advertise-client-urls=http://localhost:2379";
        let read = read_with(&[&format!("--{line}"), client], &[]);
        let read = read.unwrap_or_else(|error| panic!("{line}: {error}"));
        assert!(read.warnings.is_empty(), "{line}: {:?}", read.warnings);
        if !ours.contains(&name) {
            assert_eq!(read.start, Start::Serve(Box::default()), "{line}");
        }
    }
    let all: Vec<String> = ETCD_FLAGS.lines().map(|line| format!("--{line}")).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    assert_eq!(config(&all).election_timeout, Duration::from_secs(1));
}

#[test]
fn flags_without_effect_are_accepted_with_a_warning() {
    let lines = [
        "--unsafe-no-fsync",
        "--enable-pprof=true",
        "--max-wals=9",
        "--experimental-compaction-batch-limit=7",
        "--snapshot",
        "--wal-dir=/fast",
        "--logger=capnslog",
        "--discovery-fallback=proxy",
        "--experimental-enable-distributed-tracing",
        "--grpc-keepalive-min-time=1s",
    ];
    for line in lines {
        let read = read_with(&[line], &[]).unwrap();
        assert_eq!(read.start, Start::Serve(Box::default()));
        let name = line.split('=').next().unwrap();
        let [warning] = &read.warnings[..] else {
            panic!("{:?}", read.warnings)
        };
        let expected = format!("{name} has no effect: ");
        assert!(warning.starts_with(&expected), "{warning}");
    }
}

#[test]
fn newest_flag_name_overrides_an_older_one() {
    let learners = |line: &[&str]| config(line).max_learners;
    let (old, new) = ("--experimental-max-learners=3", "--max-learners=2");
    assert_eq!(learners(&[old]), 3);
    assert_eq!(learners(&[old, "--experimental-max-learners=4"]), 4);
    assert_eq!(learners(&[old, new]), 2);
    assert_eq!(learners(&[new, old]), 2);
}

#[test]
fn slow_request_warning_thresholds_are_parsed() {
    let config = config(&[
        "--warning-apply-duration=1s",
        "--experimental-warning-unary-request-duration=1us",
        "--force-new-cluster",
    ]);
    assert_eq!(config.warning_apply_duration, Duration::from_secs(1));
    assert_eq!(
        config.warning_unary_request_duration,
        Duration::from_micros(1)
    );
    assert!(config.force_new_cluster);
    let default = Config::default();
    assert_eq!(default.warning_apply_duration, Duration::from_millis(100));
    assert!(!default.force_new_cluster);
}

#[test]
fn flag_values_can_have_extra_whitespace_or_mixed_case_or_duplicates() {
    let typed = config(&[
        "--name=a",
        "--listen-client-urls= HTTP://127.0.0.1:2379 ,\n",
        "--advertise-client-urls=http://127.0.0.1:2379,http://127.0.0.1:2379",
        "--initial-advertise-peer-urls=http://127.0.0.1:2380",
        "--initial-cluster=a=http://127.0.0.1:2380, b=Http://127.0.0.1:2390,",
        "--log-level=Warn",
        "--max-txn-ops= 7",
    ]);
    assert_eq!(typed.listen_client, ["127.0.0.1:2379"]);
    assert_eq!(typed.advertise_client_urls, ["http://127.0.0.1:2379"]);
    assert_eq!(typed.initial_cluster.len(), 2);
    assert_eq!(typed.initial_cluster[1].1, ["http://127.0.0.1:2390"]);
    assert_eq!((typed.log_level.as_str(), typed.max_txn_ops), ("warn", 7));
    let empty = ["--log-level=", "--listen-peer-urls=", "--initial-cluster= "];
    assert_eq!(config(&empty), Config::default());
    let http = config(&["--listen-client-http-urls=http://127.0.0.1:1"]);
    assert_eq!(http.listen_client_http, ["127.0.0.1:1"]);
    assert_eq!(config(&["--log-level=INFO"]).log_level, "info");
}

#[test]
fn equivalent_urls_use_the_initial_cluster_spelling() {
    for (advertised, listed) in [
        ("http://localhost:2380", "http://127.0.0.1:2380"),
        ("http://127.0.0.1:2380", "http://localhost:2380"),
        ("http://[::1]:2380", "http://[0:0:0:0:0:0:0:1]:2380"),
    ] {
        let config = config(&[
            &format!("--initial-advertise-peer-urls={advertised}"),
            &format!("--initial-cluster=default={listed}"),
        ]);
        // All initial members must use the same spelling, or they would disagree about the cluster.
        assert_eq!(config.advertise_peer_urls, [listed]);
        assert_eq!(config.initial_cluster[0].1, [listed]);
    }
}

#[test]
fn unix_urls_are_socket_paths() {
    let config = config(&[
        "--listen-client-urls=unix:///run/etcd.sock,unix://localhost:1,unix:/run/b",
        "--advertise-client-urls=unix:///run/etcd.sock",
    ]);
    assert_eq!(
        config.listen_client,
        ["unix:/run/b", "unix:/run/etcd.sock", "unix:localhost:1"]
    );
    assert_eq!(config.advertise_client_urls, ["unix:///run/etcd.sock"]);
}

#[test]
fn proxy_subcommands_are_reported_as_unsupported() {
    let (sentence, code) = sentence(&["gateway", "start", "--endpoints=a:1"]);
    assert!(sentence.contains("Quorate has no proxy mode"), "{sentence}");
    assert_eq!(code, 1);
}

#[test]
fn setting_one_timer_scales_the_other() {
    let timers = |arguments| {
        let config = config(arguments);
        (
            config.heartbeat_interval.as_millis(),
            config.election_timeout.as_millis(),
        )
    };
    assert_eq!(timers(&["--election-timeout=1000"]), (100, 1000));
    assert_eq!(timers(&["--election-timeout=3000"]), (100, 3000));
    assert_eq!(timers(&["--election-timeout=700"]), (70, 700));
    assert_eq!(timers(&["--election-timeout=120"]), (20, 120));
    assert_eq!(timers(&["--election-timeout=5"]), (1, 5));
    assert_eq!(timers(&["--heartbeat-interval=10"]), (10, 300));
    assert_eq!(timers(&["--heartbeat-interval=100"]), (100, 600));
    assert_eq!(
        timers(&["--heartbeat-interval=100", "--election-timeout=500"]),
        (100, 500)
    );
}

#[test]
fn corruption_checks_accept_flag_names_from_all_etcd_versions() {
    let checks = |line: &[&str]| {
        let config = config(line);
        (config.initial_corrupt_check, config.corrupt_check_time)
    };
    assert_eq!(checks(&[]), (false, None));
    for line in [
        "--initial-corrupt-check",
        "--experimental-initial-corrupt-check=true",
        "--feature-gates=CompactHashCheck=true,InitialCorruptCheck=true",
    ] {
        assert_eq!(checks(&[line]), (true, None), "{line}");
    }
    let hour = Some(Duration::from_secs(3600));
    assert_eq!(checks(&["--corrupt-check-time=1h"]), (false, hour));
    let old = ["--experimental-corrupt-check-time", "60m"];
    assert_eq!(checks(&old), (false, hour));
    assert_eq!(checks(&["--corrupt-check-time=0s"]), (false, None));
    let refused = |gates: &str| sentence(&["--feature-gates", gates]).0;
    assert_eq!(
        refused("Nothing=true"),
        "unrecognized feature gate: Nothing"
    );
    assert_eq!(checks(&["--feature-gates=AllAlpha=true"]), (true, None));
    // etcd's defaults, and gates with no visible effect.
    let gates =
        "--feature-gates=StopGRPCServiceOnDefrag=true,CompactHashCheck=false,AllAlpha=false";
    assert_eq!(checks(&[gates]), (false, None));
    assert!(refused("InitialCorruptCheck").contains("missing bool value"));
}

/// etcd 3.8 adds this gate. Quorate's defragmentation never blocks requests, so neither value needs a warning.
#[test]
fn non_blocking_defrag_gate_is_accepted() {
    for line in [
        "--feature-gates=NonBlockingDefrag=true",
        "--feature-gates=NonBlockingDefrag=false",
    ] {
        let read = read_with(&[line], &[]).unwrap();
        assert_eq!(read.start, Start::Serve(Box::default()), "{line}");
        assert!(read.warnings.is_empty(), "{line}: {:?}", read.warnings);
    }
}

#[test]
fn browser_flags_are_parsed() {
    let (open, closed) = (
        config(&["--cors=", "--host-whitelist=*"]),
        config(&["--ui=off"]),
    );
    assert_eq!(
        (open.ui, open.cors, open.host_whitelist),
        Default::default()
    );
    assert_eq!(closed.ui, UiMode::Off);
    assert_eq!(config(&["--cors=*"]).cors, ["*"]);
    let some = config(&[
        "--cors=https://b:443, http://a:80",
        "--host-whitelist=Etcd.example, n1",
        "--ui=write",
    ]);
    assert_eq!(some.cors, ["http://a:80", "https://b:443"]);
    assert_eq!(config(&["--cors=https://b,http://a"]).cors, some.cors);
    assert_eq!(some.host_whitelist, ["etcd.example", "n1"]);
    assert_eq!(some.ui, UiMode::Write);
    assert!(sentence(&["--cors=a.example"]).0.contains("for --cors"));
    assert!(sentence(&["--ui=yes"]).0.contains("expected \"off\""));
}

#[test]
fn watch_progress_interval_is_parsed_as_in_etcd() {
    let interval = |flag: &str| config(&[flag]).watch_progress_interval;
    let named = |name: &str, value: &str| interval(&format!("--{name}={value}"));
    let (new, old) = (
        "watch-progress-notify-interval",
        "experimental-watch-progress-notify-interval",
    );
    assert_eq!(named(new, "5s"), Duration::from_secs(5));
    assert_eq!(named(old, "5s"), Duration::from_secs(5));
    assert_eq!(named(new, "1ms"), Duration::from_millis(100));
    assert_eq!(named(new, "0"), Duration::from_secs(600));
}

#[test]
fn quota_flag_treats_zero_as_the_default_and_negative_as_unlimited() {
    let quota = |bytes: &str| config(&["--quota-backend-bytes", bytes]).quota_bytes;
    assert_eq!(quota("0"), Some(2 << 30));
    assert_eq!(quota("-1"), None);
    // A quota larger than etcd's own store can hold is accepted.
    assert_eq!(quota("1099511627776"), Some(1 << 40));
}

#[test]
fn compaction_mode_determines_the_retention_unit() {
    let retention = |mode: &str, retention: &str| {
        let mode = format!("--auto-compaction-mode={mode}");
        config(&[&mode, "--auto-compaction-retention", retention]).auto_compaction
    };
    let periodic = |seconds| AutoCompaction::Periodic(Duration::from_secs(seconds));
    assert_eq!(retention("periodic", "2"), periodic(7200));
    assert_eq!(retention("periodic", "10m"), periodic(600));
    assert_eq!(retention("periodic", "1h30m"), periodic(5400));
    assert_eq!(retention("periodic", "0s"), AutoCompaction::Off);
    assert_eq!(
        retention("revision", "1000"),
        AutoCompaction::Revisions(1000)
    );
    assert_eq!(retention("revision", "0"), AutoCompaction::Off);
    // The default mode is periodic.
    let hours = config(&["--auto-compaction-retention=1"]).auto_compaction;
    assert_eq!(hours, periodic(3600));
}

#[test]
fn unset_undo_retention_differs_from_zero() {
    let retention = |arguments: &[&str]| config(arguments).undo_retention;
    assert_eq!(retention(&[]), None);
    assert_eq!(retention(&["--undo-retention=0"]), Some(Duration::ZERO));
    let day = Duration::from_secs(86_400);
    assert_eq!(retention(&["--undo-retention", "24h"]), Some(day));
}

#[test]
fn initial_cluster_keeps_its_order() {
    let config = config(&[
        "--name=m2",
        "--initial-advertise-peer-urls=http://10.0.0.2:2380",
        "--initial-cluster=m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://m3.local:2380",
        "--initial-cluster-state=existing",
    ]);
    let names: Vec<_> = config
        .initial_cluster
        .iter()
        .map(|(name, _)| name.as_str())
        .collect();
    assert_eq!(names, ["m1", "m2", "m3"]);
    assert_eq!(config.initial_cluster[2].1, ["http://m3.local:2380"]);
    assert_eq!(config.initial_cluster_state, ClusterState::Existing);
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of cases")]
fn invalid_settings_give_one_sentence_errors() {
    let client = "--advertise-client-urls=http://127.0.0.1:2379";
    for (arguments, expected, code) in [
        (["extra"].as_slice(), "\"extra\" is not a valid flag", 1),
        (
            &["--name", "m", "extra"],
            "\"extra\" is not a valid flag",
            1,
        ),
        (&["--", "extra"], "\"extra\" is not a valid flag", 1),
        (&["-"], "\"-\" is not a valid flag", 1),
        (
            &["--frobnicate"],
            "flag provided but not defined: -frobnicate",
            2,
        ),
        (
            &["-frobnicate=1"],
            "flag provided but not defined: -frobnicate",
            2,
        ),
        (&["--name"], "flag needs an argument: -name", 2),
        (&["---name=x"], "bad flag syntax: ---name=x", 2),
        (&["--=x"], "bad flag syntax: --=x", 2),
        (
            &["--version=x"],
            "invalid boolean value \"x\" for -version: parse error",
            2,
        ),
        (
            &["--listen-client-urls=http://127.0.0.1:2379"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
            1,
        ),
        (
            &["--listen-client-urls=http://example.com:2379", client],
            "invalid value \"http://example.com:2379\" for --listen-client-urls: expected IP in \
             URL for binding (http://example.com:2379)",
            1,
        ),
        (
            &["--listen-client-urls=http://127.0.0.1", client],
            "invalid value \"http://127.0.0.1\" for --listen-client-urls: URL address does not \
             have the form \"host:port\": http://127.0.0.1",
            1,
        ),
        (
            &["--listen-peer-urls=127.0.0.1:2380"],
            "invalid value \"127.0.0.1:2380\" for --listen-peer-urls: URL scheme must be http, \
             https, unix, or unixs: 127.0.0.1:2380",
            1,
        ),
        (
            &["--listen-peer-urls=http://127.0.0.1:2380/path"],
            "invalid value \"http://127.0.0.1:2380/path\" for --listen-peer-urls: URL must not \
             contain a path: http://127.0.0.1:2380/path",
            1,
        ),
        (
            &["--listen-peer-urls=https://127.0.0.1:2380"],
            "cannot listen on TLS for 127.0.0.1:2380: KeyFile and CertFile are not presented",
            1,
        ),
        (
            &["--name=m9", "--initial-cluster=m1=http://localhost:2380"],
            "couldn't find local name \"m9\" in the initial cluster configuration",
            1,
        ),
        (
            &["--initial-cluster=default=http://10.0.0.1:2380"],
            "--initial-cluster has default=http://10.0.0.1:2380 but missing from \
             --initial-advertise-peer-urls=http://localhost:2380",
            1,
        ),
        (
            &[
                "--initial-cluster=default=http://10.0.0.1:1",
                "--initial-advertise-peer-urls=http://10.0.0.1:1,http://10.0.0.1:2",
            ],
            "--initial-advertise-peer-urls has default=http://10.0.0.1:2 but missing from \
             --initial-cluster=default=http://10.0.0.1:1",
            1,
        ),
        (
            &["--initial-cluster=a=http://h:1,b=http://h:1"],
            "initial cluster a=http://h:1,b=http://h:1 has duplicate url",
            1,
        ),
        (
            &["--initial-cluster=a"],
            "invalid value \"a\" for --initial-cluster: \"a\" is not name=URL",
            1,
        ),
        (
            &["--initial-cluster-state=old"],
            "invalid value \"old\" for --initial-cluster-state: expected \"new\" or \"existing\"",
            1,
        ),
        (
            &["--heartbeat-interval=100", "--election-timeout=400"],
            "--election-timeout[400ms] should be at least as 5 times as --heartbeat-interval[100ms]",
            1,
        ),
        (
            &["--election-timeout=60000"],
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
            1,
        ),
        (
            &["--heartbeat-interval=0"],
            "--heartbeat-interval must be >0 (set to 0ms)",
            1,
        ),
        (
            &["--max-txn-ops=-1"],
            "invalid value \"-1\" for --max-txn-ops: not a whole number",
            1,
        ),
        (
            &["--quota-backend-bytes=2,5GB"],
            "invalid value \"2,5GB\" for --quota-backend-bytes: expected a number of bytes, or a size such as 8GB or 512MiB",
            1,
        ),
        (
            &["--auto-compaction-mode=hourly"],
            "unknown auto-compaction-mode \"hourly\"",
            1,
        ),
        (
            &["--auto-compaction-mode="],
            "undefined auto-compaction-mode",
            1,
        ),
        (
            &["--auto-compaction-retention=-1"],
            "error parsing CompactionRetention: time: invalid duration \"-1\"",
            1,
        ),
        (
            &["--auto-compaction-retention=1ms"],
            "error parsing CompactionRetention: \"1ms\" is shorter than 100ms",
            1,
        ),
        (
            &["--memory-limit-bytes=512"],
            "invalid value \"512\" for --memory-limit-bytes: less than 67108864 bytes (64 MiB)",
            1,
        ),
        (
            &["--undo-retention=10ms"],
            "invalid value \"10ms\" for --undo-retention: shorter than 1s",
            1,
        ),
        (
            &["--max-request-bytes=0"],
            "--max-request-bytes=0 is out of range",
            1,
        ),
        (&["--log-level=loud"], "unrecognized level: \"loud\"", 1),
        (
            &["--max-wals=many"],
            "invalid value \"many\" for -max-wals: not a non-negative whole number",
            2,
        ),
        (
            &["--pre-vote=maybe"],
            "invalid boolean value \"maybe\" for -pre-vote: parse error",
            2,
        ),
        (
            &["--discovery=https://d/t"],
            "--discovery is not supported: etcd has also removed v2 discovery",
            1,
        ),
        (
            &["--initial-cluster=,"],
            "invalid value \",\" for --initial-cluster: it lists no members",
            1,
        ),
        (
            &["--listen-peer-urls=unix://"],
            "invalid value \"unix://\" for --listen-peer-urls: URL must name a socket, such as unix:///run/etcd.sock: unix://",
            1,
        ),
        (
            &["--peer-dial=http://h:1"],
            "invalid value \"http://h:1\" for --peer-dial: \"http://h:1\" is not URL=host:port",
            1,
        ),
    ] {
        assert_eq!(
            sentence(arguments),
            (expected.to_owned(), code),
            "{arguments:?}"
        );
    }
}

#[test]
fn version_output_starts_with_the_etcd_version() {
    let Start::Print(text) = read_with(&["-version"], &[]).unwrap().start else {
        panic!()
    };
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines.len(), 4);
    assert_eq!(lines[0], format!("etcd Version: {ETCD_VERSION}"));
    assert_eq!(lines[1], format!("Quorate Version: {QUORATE_VERSION}"));
    assert!(lines.iter().all(|line| line.contains(": ")));
    let Start::Print(help) = read_with(&["--help"], &[]).unwrap().start else {
        panic!()
    };
    assert!(help.contains("--initial-cluster-token"));
    assert!(!help.contains("peer-dial") && !help.contains("--nameserver"));
    let off = read_with(&["--version=false"], &[]).unwrap().start;
    assert!(matches!(off, Start::Serve(_)));
}

#[test]
fn url_can_have_an_ipv6_address_or_an_empty_host() {
    let config = config(&[
        "--listen-peer-urls=http://[::1]:2380,http://:2381",
        "--initial-advertise-peer-urls=http://[::1]:2380",
    ]);
    assert_eq!(config.listen_peer, ["0.0.0.0:2381", "[::1]:2380"]);
    assert_eq!(config.advertise_peer_urls, ["http://[::1]:2380"]);
}

#[test]
fn config_file_overrides_etcd_flags_but_not_quorate_flags() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yml");
    let path = path.to_str().unwrap();
    let write = |text: &str| std::fs::write(path, text).unwrap();
    type Read = Result<(Config, Vec<String>), ConfigError>;
    let with = |arguments: &[&str], environment: &[(&str, &str)]| -> Read {
        let line = read_with(arguments, environment)?;
        match line.start {
            Start::Serve(config) => Ok((*config, line.warnings)),
            Start::Print(text) => panic!("{text}"),
        }
    };
    write("name: m1\nlisten-client-urls: http://0.0.0.0:2379\nunheard-of: 1\n");
    let flag = format!("--config-file={path}");
    let dial = "http://a:1=127.0.0.1:9";
    let (config, warnings) = with(
        &[&flag, "--name=m2", "--max-txn-ops=7"],
        &[
            ("ETCD_NAME", "m3"),
            ("ETCD_LOG_LEVEL", "debug"),
            ("ETCD_PORT", "1"),
            ("QUORATE_PEER_DIAL", dial),
        ],
    )
    .unwrap();
    assert_eq!((config.name.as_str(), config.max_txn_ops), ("m1", 128));
    assert_eq!(config.listen_client, ["0.0.0.0:2379"]);
    assert_eq!(config.advertise_client_urls, ["http://localhost:2379"]);
    assert_eq!(config.peer_dial["http://a:1"], "127.0.0.1:9");
    let expected = [
        format!(
            "all settings come from {path}; ignoring --max-txn-ops, --name, ETCD_NAME, ETCD_LOG_LEVEL"
        ),
        format!("unknown fields in {path}: unheard-of"),
    ];
    assert_eq!(warnings, expected);
    let (config, warnings) = with(&[], &[("ETCD_CONFIG_FILE", path)]).unwrap();
    assert_eq!((config.name.as_str(), warnings.len()), ("m1", 1));

    write(
        "listen-client-urls: https://0.0.0.0:2379
client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: a, allowed-cn: [a, b]}
peer-transport-security: {trusted-ca-file: /ca.pem, skip-client-san-verification: true}
",
    );
    let (config, _) = with(&[&flag], &[]).unwrap();
    let names = ["a", "b"].map(str::to_owned).to_vec();
    assert_eq!(config.client_tls.allowed, Allowed::CommonNames(names));
    assert_eq!(config.peer_tls.trusted_ca_file, Some("/ca.pem".into()));
    assert!(config.peer_tls.skips_address_check);
    // The password variable is rejected even with a file. It is a setting of the container, not of etcd, so the file
    // doesn't override it.
    write("name: m1\n");
    let password = [("ETCD_ROOT_PASSWORD", "s3cret")];
    assert!(with(&[&flag], &password).is_err());
    let error = with(&["--config-file=/nowhere/etcd.yml"], &[]).unwrap_err();
    assert!(error.to_string().contains("/nowhere/etcd.yml"), "{error}");
}

#[test]
fn join_overrides_the_initial_cluster_and_needs_an_own_url() {
    let join = "--join=http://b:2380,http://a:2380";
    let joining = config(&[
        join,
        "--initial-advertise-peer-urls=http://c:2380",
        "--initial-cluster=a=http://a:2380",
        "--initial-cluster-state=new",
    ]);
    assert_eq!(joining.join, ["http://a:2380", "http://b:2380"]);
    assert_eq!(joining.initial_cluster.len(), 1);
    assert_eq!(joining.initial_cluster_state, ClusterState::Existing);
    assert_eq!(joining.allow_join, AllowJoin::No);
    assert!(sentence(&[join]).0.contains("needs --initial-advertise"));
    let own = "--initial-advertise-peer-urls=http://c:2380";
    assert!(sentence(&["--join=a", own]).0.contains("join"));
}

#[test]
fn root_password_is_the_first_line_of_its_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let flag = format!("--root-password-file={}", file.path().display());
    assert!(sentence(&[&flag]).0.contains("empty"));
    std::fs::write(&file, "s3 cret\r\n").unwrap();
    let password = Some(Secret("s3 cret".to_owned()));
    assert_eq!(config(&[&flag]).root_password, password);
}

#[test]
fn only_one_bootstrap_method_can_be_set() {
    let discovery = |line: &[&str]| config(line).discovery;
    assert_eq!(discovery(&[]), None);
    let Some(Discovery::Dns(dns)) = discovery(&["--discovery-srv=example.com"]) else {
        panic!()
    };
    assert_eq!((dns.domain.as_str(), dns.nameserver), ("example.com", None));
    let meeting = [
        "--discovery-token=t",
        "--discovery-endpoints=http://a:1, b:2,",
        "--discovery-dial-timeout=1s",
    ];
    let expected = TokenDiscovery {
        token: "t".to_owned(),
        endpoints: vec!["http://a:1".to_owned(), "b:2".to_owned()],
        dial_timeout: Duration::from_secs(1),
        request_timeout: Duration::from_secs(5),
        is_secure: false,
        trusted_ca_file: None,
        certificate: None,
        skips_verification: false,
        user: None,
    };
    let plain = Some(Discovery::Token(Box::new(expected.clone())));
    assert_eq!(discovery(&meeting), plain);
    let closed = [
        "--discovery-cacert=/ca",
        "--discovery-cert=/cert",
        "--discovery-key=/key",
        "--discovery-user=u:s3cret",
    ];
    let expected = TokenDiscovery {
        is_secure: true,
        trusted_ca_file: Some("/ca".into()),
        certificate: Some(CertificateFiles {
            cert: "/cert".into(),
            key: "/key".into(),
        }),
        user: Some(DiscoveryUser {
            name: "u".to_owned(),
            password: "s3cret".to_owned(),
        }),
        ..expected
    };
    let expected = Some(Discovery::Token(Box::new(expected)));
    let found = discovery(&[&meeting[..], &closed].concat());
    assert!(!format!("{found:?}").contains("s3cret"));
    assert_eq!(found, expected);
    // Credentials are ignored if discovery is off.
    assert_eq!(discovery(&["--discovery-password=s3cret"]), None);
    let met = |flag| [&meeting[..], &[flag]].concat();
    let listed = "--initial-cluster=default=http://localhost:2380";
    for (line, words) in [
        (&["--discovery-token=t"][..], "both --discovery-token and"),
        (&[listed, "--discovery-srv=a"], "Choose one of"),
        (&[listed, meeting[0], meeting[1]], "Choose one of"),
        (&["--discovery-srv=a", "--nameserver=b"], "expected IP:port"),
        (
            &met("--discovery-password=s3cret"),
            "requires --discovery-user",
        ),
        (&met("--discovery-user=u"), "requires a password"),
        (&met("--discovery-cert=/cert"), "must both be present"),
    ] {
        let sentence = sentence(line).0;
        assert!(sentence.contains(words), "{sentence}");
    }
}

#[test]
fn logging_flags_are_parsed() {
    let outputs = |list: &str| config(&["--log-outputs", list]).log_outputs;
    let file = |path: &str| LogOutput::File(path.into());
    assert_eq!(Config::default().log_outputs, [LogOutput::Stderr]);
    assert_eq!(
        outputs("stdout, stderr,stdout,"),
        [LogOutput::Stderr, LogOutput::Stdout]
    );
    assert_eq!(
        outputs("default,/a.log"),
        [LogOutput::Stderr, file("/a.log")]
    );
    assert_eq!(outputs(""), [LogOutput::Stderr]);
    let format = config(&["--log-format=console"]).log_format;
    assert_eq!(format, LogFormat::Console);

    let rotation = |json: &str| {
        let json = format!("--log-rotation-config-json={json}");
        config(&["--log-outputs=/a.log", "--enable-log-rotation", &json]).log_rotation
    };
    let default = LogRotation {
        file_bytes_max: 100 << 20,
        age_max: None,
        backups_max: None,
        by_local_time: false,
        compresses: false,
    };
    assert_eq!(rotation("{}"), Some(default));
    let all =
        r#"{"maxSize": 1, "maxage": 2, "maxbackups": 3, "localtime": true, "compress": true}"#;
    let expected = LogRotation {
        file_bytes_max: 1 << 20,
        age_max: Some(Duration::from_secs(172_800)),
        backups_max: Some(3),
        by_local_time: true,
        compresses: true,
    };
    assert_eq!(rotation(all), Some(expected));
    assert_eq!(config(&["--log-outputs=/a.log"]).log_rotation, None);
    for line in [
        &["--enable-log-rotation"][..],
        &["--enable-log-rotation", "--log-outputs=/a,/b"],
        &[
            "--enable-log-rotation",
            "--log-outputs=/a",
            "--log-rotation-config-json={",
        ],
        &["--log-format=xml"],
    ] {
        assert_eq!(sentence(line).1, 1, "{line:?}");
    }
}

const CLIENT_PAIR: [&str; 2] = ["--cert-file=/c", "--key-file=/k"];
const CLIENT_URLS: [&str; 2] = [
    "--listen-client-urls=https://127.0.0.1:1,http://127.0.0.1:1",
    "--advertise-client-urls=https://h:1",
];

/// A command line with TLS on both ports, and `more`.
fn with_tls(more: &[&'static str]) -> Vec<&'static str> {
    let peer_pair = ["--peer-cert-file=/c", "--peer-key-file=/k"];
    let peer = "--listen-peer-urls=https://127.0.0.1:2,http://127.0.0.1:2";
    [&CLIENT_PAIR[..], &peer_pair, &CLIENT_URLS, &[peer], more].concat()
}

#[test]
fn inconsistent_tls_settings_fail_startup() {
    let config = config(&with_tls(&[]));
    assert_eq!(config.listen_client, ["127.0.0.1:1", "tls://127.0.0.1:1"]);
    assert_eq!(config.listen_peer, ["127.0.0.1:2", "tls://127.0.0.1:2"]);
    assert_eq!(config.advertise_client_urls, ["https://h:1"]);
    for (line, words) in [
        (
            CLIENT_URLS.to_vec(),
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS \
             scheme",
        ),
        (
            vec!["--listen-metrics-urls=https://127.0.0.1:3"],
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        (
            vec!["--cert-file=/c"],
            "KeyFile and CertFile must both be present[key: , cert: /c]",
        ),
        (
            with_tls(&["--peer-cert-allowed-cn=a", "--peer-cert-allowed-hostname=b"]),
            "AllowedCNs and AllowedHostnames are mutually exclusive",
        ),
        // Access restrictions that would have no effect.
        (
            vec!["--client-cert-auth"],
            "--client-cert-auth would protect nothing",
        ),
        (
            vec!["--trusted-ca-file=/ca"],
            "--trusted-ca-file would protect nothing",
        ),
        (
            vec!["--peer-client-cert-auth"],
            "--peer-client-cert-auth would protect nothing",
        ),
        // etcd would silently skip client authentication.
        (
            [&CLIENT_URLS[..], &["--auto-tls", "--client-cert-auth"]].concat(),
            "--auto-tls generates a self-signed certificate",
        ),
        (
            with_tls(&["--tls-min-version=1.2"]),
            "unexpected TLS version \"1.2\" (must be one of: TLS1.2, TLS1.3)",
        ),
        (
            with_tls(&["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"]),
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            with_tls(&[
                "--tls-min-version=TLS1.3",
                "--cipher-suites=TLS_AES_128_GCM_SHA256",
            ]),
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (
            with_tls(&["--cipher-suites=ROT13"]),
            "unexpected TLS cipher suite \"ROT13\"",
        ),
        (
            with_tls(&["--cipher-suites=TLS_RSA_WITH_AES_128_GCM_SHA256"]),
            "all cipher suites in --cipher-suites are too weak",
        ),
    ] {
        let sentence = sentence(&line).0;
        assert!(sentence.contains(words), "{sentence}");
    }
}

#[test]
fn cipher_suite_list_with_legacy_names_or_weak_suites_is_accepted() {
    // Hardening guides list them like this.
    let suites =
        "--cipher-suites=TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_GCM_SHA256";
    let line = with_tls(&[suites]);
    let line = read_with(&line, &[]).unwrap();
    let Start::Serve(config) = line.start else {
        panic!()
    };
    let kept = ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256".to_owned()];
    assert_eq!(config.client_tls.protocol.cipher_suites, kept);
    assert!(line.warnings.iter().any(|note| note.contains("too weak")));
}

#[test]
fn keepalive_flags_work_as_in_etcd() {
    let seconds = |line: &[&str]| {
        let keepalive = config(line).grpc_keepalive;
        keepalive.map(|it| (it.interval.as_secs(), it.timeout.as_secs()))
    };
    assert_eq!(seconds(&[]), Some((7200, 20)));
    assert_eq!(seconds(&["--grpc-keepalive-timeout=5m"]), Some((7200, 300)));
    assert_eq!(seconds(&["--grpc-keepalive-interval=1ms"]), Some((1, 20)));
    for off in ["interval=0", "timeout=0s", "interval=-1s"] {
        assert_eq!(seconds(&[&format!("--grpc-keepalive-{off}")]), None);
    }
}

#[test]
fn questionable_settings_that_etcd_tolerates_are_accepted_with_a_warning() {
    let revisions = [
        "--auto-compaction-mode=revision",
        "--auto-compaction-retention=1h",
    ];
    for (line, words) in [
        (&["--max-request-bytes=33554432"][..], "capped at 25165824"),
        (&["--snapshot-count=0100"], "is 64, because"),
        (&["--metrics=all"], "using \"basic\""),
        (&["--feature-gates=SetMemberLocalAddr=true"], "no effect"),
        (&["--discovery-srv-name=a"], "no effect"),
        (&["--peer-auto-tls"], "protects nothing"),
        (&CLIENT_PAIR, "ignoring key and cert files"),
        (&revisions, "auto-compaction is off"),
    ] {
        let warnings = read_with(line, &[]).unwrap().warnings.concat();
        assert!(warnings.contains(words), "{line:?}: {warnings}");
    }
    let config = config(&[
        "--max-request-bytes=5000000000",
        "--quota-backend-bytes=0x2_0000_0000",
        "--max-concurrent-streams=0",
        "--max-learners=0",
        "--auto-compaction-retention=",
        "--log-level=warning",
        "--initial-cluster-state=",
        "--watch-progress-notify-interval=-1s",
    ]);
    let expected = Config {
        max_request_bytes: REQUEST_BYTES_MAX,
        quota_bytes: Some(8 << 30),
        max_learners: 0,
        log_level: "warn".to_owned(),
        ..Config::default()
    };
    assert_eq!(config, expected);
}

#[test]
fn outdated_bootstrap_settings_fail_a_first_start_but_not_a_restart() {
    for flag in [
        "--initial-cluster=old=http://localhost:2380",
        "--initial-cluster=default=http://10.0.0.1:2380",
        "--initial-cluster=a=http://h:1,b=http://h:1",
        "--initial-cluster=default=",
        "--discovery=https://d/t",
        "--discovery-token=t",
    ] {
        let read = |has_member| read_for_member([flag.to_owned()], [], &|_| has_member);
        assert!(read(false).is_err(), "{flag}");
        let line = read(true).unwrap();
        assert!(line.warnings[0].contains("already has data"), "{line:?}");
        let Start::Serve(config) = line.start else {
            panic!()
        };
        assert_eq!(config.advertise_peer_urls, ["http://localhost:2380"]);
    }
}

#[test]
fn own_setting_works_where_etcds_go_unless_its_own_spelling_is_used_too() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yaml");
    std::fs::write(&path, "archive: file:///from-file\nui: off\n").unwrap();
    let file = format!("--config-file={}", path.display());
    let (etcds, own) = (
        ("ETCD_ARCHIVE", "file:///from-etcds"),
        ("QUORATE_ARCHIVE", "file:///from-own"),
    );
    let flag = "--archive=file:///from-flag";
    for (flags, variables, winner, ignored) in [
        (&[][..], &[etcds][..], "from-etcds", 0),
        (&[&*file], &[], "from-file", 0),
        (&[&*file], &[etcds], "from-file", 1),
        (&[&*file], &[etcds, own], "from-own", 2),
        (&[flag], &[etcds], "from-flag", 1),
    ] {
        let read = read_with(flags, variables).unwrap();
        assert!(format!("{:?}", read.start).contains(winner), "{winner}");
        let warnings = read.warnings.iter().filter(|it| it.contains("is set too"));
        assert_eq!(warnings.count(), ignored, "{:?}", read.warnings);
    }
}

#[test]
fn warning_for_a_mistyped_variable_suggests_the_closest_setting() {
    let warnings = |name, value| {
        let plain = read_with(&[], &[(name, value)]).unwrap().warnings;
        let with_file = read_with(&["--config-file=/dev/null"], &[(name, value)]);
        assert_eq!(with_file.unwrap().warnings, plain);
        plain
    };
    for (name, hint) in [
        ("QUORATE_ARCHIVE_URL", "; did you mean QUORATE_ARCHIVE?"),
        (
            "QUORATE_ARCHIVE_KEPE",
            "; did you mean QUORATE_ARCHIVE_KEEP?",
        ),
        ("quorate_archive", "; did you mean QUORATE_ARCHIVE?"),
        ("etcd_archive", "; did you mean QUORATE_ARCHIVE?"),
        ("QUORATE_DATA_DIR", "; did you mean ETCD_DATA_DIR?"),
        ("QUORATE_PORT", ""),
    ] {
        let expected = format!("ignoring unrecognized environment variable {name}{hint}");
        assert_eq!(warnings(name, "s3cret"), [expected]);
    }
    for (name, value) in [
        ("QUORATE_CACHE", "/cache"),
        ("QUORATE_SERVICE_HOST", "10.0.0.9"),
        ("QUORATE_B_SERVICE_PORT_CLIENT", "2379"),
        ("QUORATE_PORT", "tcp://10.0.0.9:2379"),
        ("QUORATE_PORT_2379_TCP_PROTO", "tcp"),
    ] {
        assert!(warnings(name, value).is_empty(), "{name}");
    }
}

#[test]
fn data_dir_with_stray_characters_is_rejected_unless_it_holds_data() {
    let dir = tempfile::tempdir().unwrap();
    for stray in ["\r", " ", "\t", "\n", " # the data"] {
        let path = format!("{}/data{stray}", dir.path().display());
        let read = || read_with(&[], &[("ETCD_DATA_DIR", &path)]);
        std::fs::create_dir_all(&path).unwrap();
        let refusal = read().unwrap_err().sentence;
        assert!(refusal.contains("in ETCD_DATA_DIR"), "{refusal}");
        assert!(
            config(&["--data-dir", &format!("{path}/")])
                .data_dir
                .exists()
        );
        std::fs::create_dir_all(format!("{path}/member")).unwrap();
        assert!(read().unwrap().warnings[0].contains("already holds data"));
        assert_eq!(
            config(&["--data-dir", &path]).data_dir,
            PathBuf::from(&path)
        );
    }
    for variable in [
        ("ETCD_DATA_DIR", " /data"),
        ("ETCD_LOG_OUTPUTS", "\"stderr\""),
        ("ETCD_LOG_OUTPUTS", "'stdout,/a.log'"),
        ("ETCD_LOG_OUTPUTS", "stderr # or a file"),
        ("QUORATE_AUDIT_LOG", "stderr\r"),
    ] {
        let refusal = read_with(&[], &[variable]).unwrap_err().sentence;
        assert!(refusal.contains(variable.0), "{refusal}");
    }
}

#[test]
fn archive_key_file_and_auto_restore_need_an_archive() {
    let (url, key, auto) = (
        "--archive=s3://b/p",
        "--archive-key-file=/k",
        "--archive-auto-restore",
    );
    let of = |config: Config| (config.archive_key_file, config.archive_auto_restore);
    assert_eq!(of(config(&[url])), (None, false));
    assert_eq!(of(config(&[url, auto, key])), (Some("/k".into()), true));
    let variables = [
        ("QUORATE_ARCHIVE_KEY_FILE", "/k\r"),
        ("QUORATE_ARCHIVE_AUTO_RESTORE", "true"),
    ];
    for line in [&[url][..], &[url, "--config-file=/dev/null"]] {
        let Start::Serve(found) = read_with(line, &variables).unwrap().start else {
            panic!()
        };
        assert_eq!(of(*found), (Some("/k".into()), true));
    }
    for flag in [key, auto] {
        let name = flag.trim_end_matches("=/k");
        for line in [&[flag][..], &[flag, "--archive=none"]] {
            let (error, _) = sentence(line);
            assert!(error.contains(name), "{error}");
            assert!(error.contains("needs --archive with a URL"), "{error}");
        }
    }
    let off = ["--archive-key-file=", "--archive-auto-restore=false"];
    assert_eq!(of(config(&off)), (None, false));
}

#[test]
fn numbers_can_have_units() {
    for (flag, written, meant) in [
        ("quota-backend-bytes", "8GB", "8000000000"),
        ("quota-backend-bytes", "0x1B", "27"),
        ("memory-limit-bytes", "512Mi", "536870912"),
        ("max-request-bytes", "10 MiB", "10485760"),
        ("heartbeat-interval", "70ms", "70"),
        ("election-timeout", "1.1s", "1100"),
        ("auth-token-ttl", "1.1h", "3960"),
        ("self-signed-cert-validity", "2 years", "2"),
        ("auto-compaction-retention", "3d", "72"),
        ("undo-retention", "1 week", "168h"),
    ] {
        let with = |value| config(&[&format!("--{flag}"), value]);
        assert_eq!(with(written), with(meant), "{flag}");
    }
    for wrong in [
        "--auth-token-ttl=500ms",
        "--election-timeout=1GB",
        "--max-txn-ops=1s",
    ] {
        assert!(sentence(&[wrong]).0.contains("whole"), "{wrong}");
    }
}
