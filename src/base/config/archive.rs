//! The archive's flags.

use super::error::ConfigError;
use super::given::Given;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
const INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(10)..=Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const KEEP_DAYS: u32 = 30;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Archive {
    /// No flag: this member uploads nothing, but reports the lag if the cluster has an archive.
    #[default]
    Unset,
    /// `--archive none`: when this member becomes the leader, it turns off archiving for the cluster.
    Ended,
    To(ArchiveSettings),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveSettings {
    pub url: BucketUrl,
    /// Whether credentials can come from the cloud's instance metadata service.
    pub uses_machine_role: bool,
    pub interval: Duration,
    /// How long archived data is retained. `None` means that nothing is ever deleted.
    pub keep: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketKind {
    S3,
    Google,
    Azure,
    Directory,
}

const SCHEMES: [(&str, BucketKind); 4] = [
    ("s3", BucketKind::S3),
    ("gs", BucketKind::Google),
    ("az", BucketKind::Azure),
    ("file", BucketKind::Directory),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketUrl {
    pub kind: BucketKind,
    /// The bucket name. Empty if the archive is in a local directory.
    pub bucket: String,
    /// The path prefix, without leading or trailing slashes.
    pub prefix: String,
}

impl FromStr for BucketUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let expected = "expected s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY";
        let (scheme, rest) = text.trim().split_once("://").ok_or(expected)?;
        let known = SCHEMES.iter().find(|it| it.0.eq_ignore_ascii_case(scheme));
        let kind = known.ok_or(expected)?.1;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
        if bucket.is_empty() != (kind == BucketKind::Directory) || !bucket.chars().all(is_name) {
            return Err(expected);
        }
        let parts: Vec<_> = prefix.split('/').filter(|part| !part.is_empty()).collect();
        if prefix.contains(|it: char| it.is_control() || "?#".contains(it))
            || parts.iter().any(|part| matches!(*part, "." | ".."))
        {
            return Err("the path cannot contain '?', '#', '.' or '..'");
        }
        Ok(Self {
            kind,
            bucket: bucket.to_owned(),
            prefix: parts.join("/"),
        })
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = SCHEMES.iter().find(|it| it.1 == self.kind);
        let scheme = scheme.map_or("", |it| it.0);
        write!(out, "{scheme}://{}/{}", self.bucket, self.prefix)
    }
}

pub(super) fn settings(given: &Given) -> Result<Archive, ConfigError> {
    let invalid = |flag, why: &str| ConfigError::invalid(flag, given.text_or(flag, ""), why);
    let url = match given.text_or("archive", "").trim() {
        "" => return Ok(Archive::Unset),
        "none" => return Ok(Archive::Ended),
        // The error doesn't include the URL, because it may contain access keys.
        url if url.contains('@') => {
            return Err(ConfigError::new(
                "--archive cannot contain credentials: set them in the environment",
            ));
        }
        url => url.parse().map_err(|why| invalid("archive", why))?,
    };
    let interval = given.duration("archive-interval")?.unwrap_or(INTERVAL);
    if !INTERVALS.contains(&interval) {
        return Err(invalid("archive-interval", "expected 10ms to 1h"));
    }
    let keep = given.duration("archive-keep")?.unwrap_or(DAY * KEEP_DAYS);
    if !keep.is_zero() && keep < interval * 10 {
        return Err(invalid("archive-keep", "shorter than ten intervals"));
    }
    Ok(Archive::To(ArchiveSettings {
        url,
        uses_machine_role: given.is_on("archive-machine-role", false),
        interval,
        keep: Some(keep).filter(|keep| !keep.is_zero()),
    }))
}

pub(super) fn key_file(given: &Given) -> Result<Option<PathBuf>, ConfigError> {
    let path = given.path("archive-key-file");
    if path.is_some() {
        require_url(given, "archive-key-file")?;
    }
    Ok(path)
}

pub(super) fn auto_restore(given: &Given) -> Result<bool, ConfigError> {
    let is_on = given.is_on("archive-auto-restore", false);
    if is_on {
        require_url(given, "archive-auto-restore")?;
    }
    Ok(is_on)
}

pub(super) fn keep_own_data(given: &Given) -> Vec<String> {
    let codes = given.text_or("keep-own-data", "").split(',').map(str::trim);
    codes
        .filter(|code| !code.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Fails unless `--archive` has a URL. Without an archive, `flag` would have no effect, and the operator would rely on
/// protection that isn't there.
fn require_url(given: &Given, flag: &str) -> Result<(), ConfigError> {
    match settings(given)? {
        Archive::To(_) => Ok(()),
        Archive::Unset | Archive::Ended => Err(ConfigError::new(format!(
            "{} needs --archive with a URL: set both, or neither",
            given.spelling(flag)
        ))),
    }
}
