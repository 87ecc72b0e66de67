//! The settings that members compare with each other, and those that go into a bug report.

use quorate_base::config::{Archive, AuthToken, AutoCompaction, Config, duration_text};
use std::time::Duration;

const REPLACE_AFTER: &str = "replace-after";

/// The flags that should be equal on all members, as `NAME=VALUE`. Those with their default value are left out.
pub(super) fn compared(config: &Config) -> Vec<String> {
    let pairs = cluster_wide(config)
        .into_iter()
        .zip(cluster_wide(&Config::default()));
    let changed = pairs.filter(|(own, default)| own != default);
    changed
        .map(|((flag, value), _)| format!("{flag}={value}"))
        .collect()
}

/// The value of `--replace-after` in a result of [`compared`]. `None` if it turns the replacement off.
pub(super) fn replace_after(compared: &[String]) -> Option<String> {
    let mut pairs = compared.iter().filter_map(|it| it.split_once('='));
    let value = match pairs.find(|it| it.0 == REPLACE_AFTER) {
        Some((_, value)) => value.to_owned(),
        None => duration_text(Config::default().replace_after),
    };
    (value != duration_text(Duration::ZERO)).then_some(value)
}

/// If these differ, the cluster's behavior depends on which member leads, or on which one a client calls.
fn cluster_wide(config: &Config) -> [(&'static str, String); 11] {
    let compaction = match config.auto_compaction {
        AutoCompaction::Off => "0".to_owned(),
        AutoCompaction::Periodic(period) => duration_text(period),
        AutoCompaction::Revisions(count) => format!("{count} revisions"),
    };
    let archive = match &config.archive {
        Archive::Unset => String::new(),
        Archive::Ended => "none".to_owned(),
        Archive::To(archive) => archive.url.to_string(),
    };
    let tokens = match &config.auth_token {
        AuthToken::Simple => "simple".to_owned(),
        AuthToken::Signed(signed) => format!("jwt with {}", signed.method),
        AuthToken::None => "empty".to_owned(),
    };
    let quota = config.quota_bytes.map_or(-1, i128::from);
    let undo = config.undo_retention.map(duration_text);
    [
        (
            "election-timeout",
            config.election_timeout.as_millis().to_string(),
        ),
        (
            "heartbeat-interval",
            config.heartbeat_interval.as_millis().to_string(),
        ),
        ("quota-backend-bytes", quota.to_string()),
        ("auto-compaction-retention", compaction),
        ("undo-retention", undo.unwrap_or_default()),
        ("max-request-bytes", config.max_request_bytes.to_string()),
        ("max-txn-ops", config.max_txn_ops.to_string()),
        ("auth-token", tokens),
        (
            "client-cert-auth",
            config.client_tls.client_cert_auth.to_string(),
        ),
        ("archive", archive),
        (REPLACE_AFTER, duration_text(config.replace_after)),
    ]
}

/// All settings except passwords and tokens.
pub(super) fn without_secrets(config: &Config) -> String {
    let shown = Config {
        discovery: None,
        root_password: None,
        initial_cluster_token: String::new(),
        ..config.clone()
    };
    format!("{shown:#?}")
}
