//! The log's destinations and format: `--log-outputs`, `--log-format` and the two rotation flags.

use super::error::ConfigError;
use super::given::Given;
use super::paths;
use super::urls::parts;
use crate::env::log_file::LogRotation;
use serde::Deserialize;
use std::path::PathBuf;
use std::time::Duration;

/// A destination that gets every log line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogOutput {
    Stderr,
    Stdout,
    /// Lines are appended.
    File(PathBuf),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Json,
    /// The time, level, caller, message and other fields, separated by tabs.
    Console,
}

/// etcd's default, in MB.
const FILE_MB: u32 = 100;
const DAY: Duration = Duration::from_secs(86_400);

/// The fields of `--log-rotation-config-json`, named as in lumberjack. 0 means the default or no limit.
#[derive(Deserialize, Default)]
#[serde(default)]
struct RotationJson {
    maxsize: u32,
    maxage: u32,
    maxbackups: u32,
    localtime: bool,
    compress: bool,
}

/// The outputs, without duplicates. `default` means stderr. So does `systemd/journal`, because systemd forwards stderr
/// to the journal.
pub(super) fn outputs(given: &mut Given) -> Result<Vec<LogOutput>, ConfigError> {
    let named = parts(given.get("log-outputs").unwrap_or("default"));
    let mut outputs: Vec<_> = named.map(output).collect();
    outputs.sort();
    outputs.dedup();
    if outputs.is_empty() {
        outputs.push(LogOutput::Stderr);
    }
    for output in &outputs {
        check(given, "log-outputs", output)?;
    }
    Ok(outputs)
}

fn check(given: &mut Given, flag: &str, output: &LogOutput) -> Result<(), ConfigError> {
    match output {
        LogOutput::File(path) => paths::check(given, flag, path, path),
        LogOutput::Stderr | LogOutput::Stdout => Ok(()),
    }
}

fn output(name: &str) -> LogOutput {
    match name {
        "default" | "stderr" | "systemd/journal" => LogOutput::Stderr,
        "stdout" => LogOutput::Stdout,
        path => LogOutput::File(path.strip_prefix("file://").unwrap_or(path).into()),
    }
}

pub(super) fn audit(given: &mut Given) -> Result<Option<LogOutput>, ConfigError> {
    let name = given.get("audit-log").filter(|name| !name.is_empty());
    let Some(output) = name.map(output) else {
        return Ok(None);
    };
    check(given, "audit-log", &output)?;
    Ok(Some(output))
}

pub(super) fn format(given: &Given) -> Result<LogFormat, ConfigError> {
    match given.get("log-format").unwrap_or("").trim() {
        "" | "json" => Ok(LogFormat::Json),
        "console" => Ok(LogFormat::Console),
        other => Err(ConfigError::new(format!(
            "unknown log format: {other}, supported values json, console"
        ))),
    }
}

/// As in etcd, rotation requires exactly one log file.
pub(super) fn rotation(
    given: &Given,
    outputs: &[LogOutput],
) -> Result<Option<LogRotation>, ConfigError> {
    if !given.is_on("enable-log-rotation", false) {
        return Ok(None);
    }
    let files = outputs.iter().filter(|it| matches!(it, LogOutput::File(_)));
    if files.count() != 1 {
        return Err(ConfigError::new(
            "--log-outputs requires a single file path when --enable-log-rotation is set",
        ));
    }
    let text = given.get("log-rotation-config-json").unwrap_or("").trim();
    let json: RotationJson = match text {
        "" => RotationJson::default(),
        text => serde_json::from_str(&text.to_lowercase()).map_err(|error| {
            let cause = crate::json_error::describe(&error);
ConfigError::new(format!("invalid --log-rotation-config-json: {cause}; `quorate serve --help` shows an example"))
        })?,
    };
    let megabytes = if json.maxsize == 0 {
        FILE_MB
    } else {
        json.maxsize
    };
    Ok(Some(LogRotation {
        file_bytes_max: u64::from(megabytes) << 20,
        age_max: (json.maxage > 0).then(|| DAY * json.maxage),
        backups_max: usize::try_from(json.maxbackups).ok().filter(|max| *max > 0),
        by_local_time: json.localtime,
        compresses: json.compress,
    }))
}
