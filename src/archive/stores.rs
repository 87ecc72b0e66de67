//! Builds the client for a bucket, with the credentials that its cloud's own tools would find in the environment.

use super::transport::Transport;
use crate::config::{BucketKind, BucketUrl, inside_quotes};
use crate::env::{Network, settings_file};
use anyhow::{Context, bail, ensure};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ObjectStore, RetryConfig, path};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

const CREDENTIALS_FILE: &str = "AWS_SHARED_CREDENTIALS_FILE";
const CONTAINER_ROLE: [&str; 2] = [
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];

pub(super) type Variables = BTreeMap<String, String>;

/// Everything that it takes to build a client again, with the current contents of credential files.
pub(super) struct Recipe {
    pub(super) url: BucketUrl,
    pub(super) uses_machine_role: bool,
    pub(super) variables: Variables,
    pub(super) network: Arc<dyn Network>,
}

/// The environment without what an env file adds: quotes, carriage returns and empty values.
pub(super) fn tidy(variables: impl IntoIterator<Item = (String, String)>) -> Variables {
    let tidy = |(name, value): (String, String)| {
        let value = value.trim();
        (name, inside_quotes(value).unwrap_or(value).to_owned())
    };
    variables
        .into_iter()
        .map(tidy)
        .filter(|it| !it.1.is_empty())
        .collect()
}

impl Recipe {
    pub(super) fn build(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        let mut variables = self.variables.clone();
        if self.url.kind == BucketKind::S3 && !variables.contains_key("AWS_ACCESS_KEY_ID") {
            variables.extend(self.profile()?);
        }
        self.check_credentials(&variables)?;
        let transport = Transport {
            network: self.network.clone(),
            uses_machine_role: self.uses_machine_role,
            uses_container_role: CONTAINER_ROLE.iter().any(|it| variables.contains_key(*it)),
        };
        // The default is three minutes, which would hide an outage.
        let retry = RetryConfig {
            backoff: BackoffConfig::default(),
            max_retries: 2,
            retry_timeout: Duration::from_secs(5),
        };
        // The three builders have the same methods, but no common trait.
        macro_rules! cloud {
            ($builder:expr, $prefix:literal) => {{
                let settings = settings(&variables, $prefix);
                let builder = settings.fold($builder, |builder, (key, value)| {
                    builder.with_config(key, value)
                });
                let store = builder
                    .with_http_connector(transport)
                    .with_retry(retry)
                    .build()?;
                Arc::new(PrefixStore::new(
                    store,
                    path::Path::parse(&self.url.prefix)?,
                ))
            }};
        }
        let bucket = &self.url.bucket;
        Ok(match self.url.kind {
            BucketKind::S3 => cloud!(AmazonS3Builder::new().with_bucket_name(bucket), "AWS_"),
            BucketKind::Google => cloud!(
                GoogleCloudStorageBuilder::new().with_bucket_name(bucket),
                "GOOGLE_"
            ),
            BucketKind::Azure => cloud!(
                MicrosoftAzureBuilder::new().with_container_name(bucket),
                "AZURE_"
            ),
            BucketKind::Directory => {
                // It is not created, because a missing one is usually a share that isn't mounted.
                let directory = format!("/{}", self.url.prefix);
                let store = LocalFileSystem::new_with_prefix(&directory);
                let store = store.ok().with_context(|| {
                    format!("cannot open the directory {directory}: create or mount it")
                })?;
                Arc::new(store.with_fsync(true).with_automatic_cleanup(true))
            }
        })
    }

    /// Without credentials, object_store would ask the instance metadata service.
    fn check_credentials(&self, variables: &Variables) -> anyhow::Result<()> {
        let (signs, advice): (&[_], _) = match self.url.kind {
            BucketKind::Directory => return Ok(()),
            BucketKind::S3 => (
                &[
                    "AWS_ACCESS_KEY_ID",
                    "AWS_WEB_IDENTITY_TOKEN_FILE",
                    "AWS_CONTAINER_CREDENTIALS_",
                ],
                "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SHARED_CREDENTIALS_FILE",
            ),
            BucketKind::Google => (
                &["GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT"],
                "GOOGLE_APPLICATION_CREDENTIALS",
            ),
            BucketKind::Azure => (
                &[
                    "AZURE_STORAGE_ACCOUNT_KEY",
                    "AZURE_STORAGE_ACCESS_KEY",
                    "AZURE_STORAGE_SAS_",
                    "AZURE_STORAGE_TOKEN",
                    "AZURE_CLIENT_SECRET",
                    "AZURE_FEDERATED_TOKEN_FILE",
                ],
                "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
            ),
        };
        let is_set = |sign: &&str| variables.keys().any(|name| name.starts_with(sign));
        ensure!(
            self.uses_machine_role || signs.iter().any(is_set),
            "no credentials: set {advice}, or pass --archive-machine-role to use this machine's role"
        );
        // object_store panics on a header or URL with such a value.
        let is_header = |name: &str| {
            name.starts_with("AWS_") && !name.ends_with("_FILE")
                || name.starts_with("AZURE_STORAGE_")
        };
        let is_plain = |name: &str, value: &str| match name.ends_with("_REGION")
            || name.ends_with("_ACCOUNT_NAME")
        {
            true => value
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it)),
            false => value.chars().all(|it| it.is_ascii_graphic() || it == ' '),
        };
        if let Some((name, _)) = variables
            .iter()
            .find(|it| is_header(it.0) && !is_plain(it.0, it.1))
        {
            bail!("{name} contains a line break or another invalid character");
        }
        for (name, value) in variables
            .iter()
            .filter(|it| is_header(it.0) && it.0.contains("ENDPOINT"))
        {
            let is_url = value
                .parse::<http::Uri>()
                .is_ok_and(|it| it.scheme().is_some());
            ensure!(
                is_url,
                "{name} must be a URL such as https://s3.example.com"
            );
        }
        Ok(())
    }

    /// The keys in AWS's credentials file, as variables.
    fn profile(&self) -> anyhow::Result<Variables> {
        let in_home = || Some(Path::new(self.variables.get("HOME")?).join(".aws/credentials"));
        let named = self.variables.get(CREDENTIALS_FILE).map(PathBuf::from);
        let Some(path) = named.clone().or_else(in_home) else {
            return Ok(Variables::new());
        };
        let text = match settings_file::read(&path) {
            Ok(bytes) => String::from_utf8(bytes)
                .ok()
                .with_context(|| format!("{} is not UTF-8", path.display()))?,
            Err(_) if named.is_none() => return Ok(Variables::new()),
            Err(error) => bail!("cannot read {}: {error}", path.display()),
        };
        let profile = self
            .variables
            .get("AWS_PROFILE")
            .map_or("default", String::as_str);
        let keys = keys_in(&text, profile);
        ensure!(
            named.is_none() || keys.contains_key("AWS_ACCESS_KEY_ID"),
            "{} has no aws_access_key_id in [{profile}]",
            path.display()
        );
        Ok(keys)
    }
}

pub(super) fn keys_in(file: &str, profile: &str) -> Variables {
    let lines = file.trim_start_matches('\u{feff}').lines().map(str::trim);
    let is_wanted = |line: &&str| {
        line.strip_prefix('[')
            .and_then(|it| it.split_once(']'))
            .is_some_and(|it| it.0.trim() == profile)
    };
    let section = lines.skip_while(|line| !is_wanted(line)).skip(1);
    let pairs = section
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split_once('='));
    let pairs = pairs.map(|(name, value)| (name.trim().to_uppercase(), value.to_owned()));
    tidy(pairs.filter(|it| it.0.starts_with("AWS_")))
}

/// The variables of one cloud that object_store knows.
fn settings<'v, Key: FromStr>(
    variables: &'v Variables,
    prefix: &'v str,
) -> impl Iterator<Item = (Key, &'v String)> {
    // The URL names the bucket.
    let is_setting = move |name: &str| {
        name.starts_with(prefix) && !name.contains("BUCKET_NAME") && !name.ends_with("_BUCKET")
    };
    let own = variables.iter().filter(move |it| is_setting(it.0));
    own.filter_map(|(name, value)| Some((name.to_lowercase().parse().ok()?, value)))
}
