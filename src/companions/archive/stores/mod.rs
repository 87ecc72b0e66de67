//! Builds the client for a bucket, with the settings and credentials that its cloud's own tools would find.

mod aws;
pub(super) mod directory;
mod ini;
mod variables;

pub(super) use variables::{Variables, tidy};

use super::transport::{self, Connector, Proxies, Signer, Transport, Tunnels};
use anyhow::{Context, ensure};
use http::{HeaderValue, Uri};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::multipart::MultipartStore;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig, path};
use quorate_base::config::{BucketKind, BucketUrl};
use quorate_base::env::{Env, Network};
use quorate_base::tls::{ClientTls, ClientTlsSettings};
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

const CONTAINER_ROLE: [&str; 2] = [
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];

/// The settings needed to rebuild a client. Rebuilding picks up changes to the credential files.
pub(super) struct Recipe {
    pub(super) url: BucketUrl,
    pub(super) uses_machine_role: bool,
    pub(super) variables: Variables,
    /// The result of [`network`].
    pub(super) network: Arc<dyn Network>,
}

/// A bucket's client. Paths are relative to the archive's prefix.
#[derive(Clone)]
pub(super) struct Store {
    pub(super) objects: Arc<dyn ObjectStore>,
    /// Uploads numbered parts, each of which can be retried. A directory doesn't support this.
    pub(super) parts: Option<Arc<dyn MultipartStore>>,
}

/// Adds TLS and the proxy's tunnels to the environment's network.
pub(super) fn network(
    url: &BucketUrl,
    variables: &Variables,
    env: &Env,
) -> anyhow::Result<Arc<dyn Network>> {
    let trusted_ca_file = match url.kind {
        BucketKind::S3 => {
            aws::ca_bundle(variables).with_context(|| format!("cannot use the archive {url}"))?
        }
        _ => None,
    };
    let settings = ClientTlsSettings {
        trusted_ca_file,
        ..ClientTlsSettings::default()
    };
    Ok(Arc::new(Tunnels {
        network: env.network.clone(),
        tls: ClientTls::for_http1(settings, env.threads.worker("archive-tls")?),
        proxies: Proxies::new(variables),
    }))
}

impl Recipe {
    /// The archive's directory, unless it is in a bucket.
    pub(super) fn directory(&self) -> Option<PathBuf> {
        (self.url.kind == BucketKind::Directory).then(|| format!("/{}", self.url.prefix).into())
    }

    pub(super) fn build(&self) -> anyhow::Result<Store> {
        let mut variables = self.checked_variables()?;
        let signer = Arc::new(OnceLock::new());
        let connector = Connector {
            transport: Transport {
                network: self.network.clone(),
                uses_machine_role: self.uses_machine_role,
                uses_container_role: CONTAINER_ROLE.iter().any(|it| variables.contains_key(*it)),
            },
            proxies: Proxies::new(&variables),
            signer: signer.clone(),
            container: match self.url.kind {
                BucketKind::S3 => container_token(&mut variables)?,
                _ => None,
            },
        };
        // `Bucket` retries, because only it knows how long its caller can wait.
        let retry = RetryConfig {
            max_retries: 0,
            ..RetryConfig::default()
        };
        // The three builders have the same methods, but no common trait.
        macro_rules! cloud {
            ($builder:expr, $prefix:literal) => {{
                let settings = settings(&variables, $prefix);
                let builder = settings.fold($builder, |builder, (key, value)| {
                    builder.with_config(key, value)
                });
                let builder = builder.with_http_connector(connector);
                builder.with_retry(retry).build()?
            }};
        }
        let bucket = &self.url.bucket;
        Ok(match self.url.kind {
            BucketKind::S3 => {
                let store = cloud!(AmazonS3Builder::new().with_bucket_name(bucket), "AWS_");
                signer.get_or_init(|| Signer::S3(Arc::downgrade(store.credentials())));
                self.under_prefix(store)?
            }
            BucketKind::Google => {
                let builder = GoogleCloudStorageBuilder::new().with_bucket_name(bucket);
                self.under_prefix(cloud!(builder, "GOOGLE_"))?
            }
            BucketKind::Azure => {
                let builder = MicrosoftAzureBuilder::new().with_container_name(bucket);
                let store = cloud!(builder, "AZURE_");
                signer.get_or_init(|| Signer::Azure(Arc::downgrade(store.credentials())));
                self.under_prefix(store)?
            }
            BucketKind::Directory => {
                let root = PathBuf::from(format!("/{}", self.url.prefix));
                let store = LocalFileSystem::new_with_prefix(&root).ok();
                let store = store.with_context(|| directory::unavailable(&root))?;
                Store {
                    objects: Arc::new(store.with_fsync(true).with_automatic_cleanup(true)),
                    parts: None,
                }
            }
        })
    }

    fn under_prefix(&self, store: impl ObjectStore + MultipartStore) -> anyhow::Result<Store> {
        let prefix = path::Path::parse(&self.url.prefix)?;
        let store = Arc::new(PrefixStore::new(store, prefix));
        Ok(Store {
            objects: store.clone(),
            parts: Some(store),
        })
    }

    /// The environment's variables, together with the settings from AWS's files.
    fn checked_variables(&self) -> anyhow::Result<Variables> {
        let mut variables = self.variables.clone();
        if self.url.kind != BucketKind::Directory {
            for (name, value) in &variables {
                variables::check(name, value, name)?;
            }
        }
        if self.url.kind == BucketKind::S3 {
            aws::add_profile(&mut variables, &self.url.bucket, self.uses_machine_role)?;
        }
        self.check_credentials(&variables)?;
        Ok(variables)
    }

    /// Fails if no credentials are configured, unless the machine's role is allowed. Without credentials,
    /// object_store would query the instance metadata service.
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
        Ok(())
    }
}

/// Returns the URL that serves the container's credentials, and the token to send there. Returns `None` if the token is
/// in a file.
///
/// object_store uses the URL only if it also has a token file. So this sets that file to `/dev/null`, and our HTTP
/// client adds the real token.
fn container_token(
    variables: &mut Variables,
) -> anyhow::Result<Option<(Uri, Option<HeaderValue>)>> {
    const FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
    let Some(url) = variables
        .get(CONTAINER_ROLE[1])
        .filter(|_| !variables.contains_key(FILE))
    else {
        return Ok(None);
    };
    let token = variables.get("AWS_CONTAINER_AUTHORIZATION_TOKEN");
    let container = (
        url.parse()?,
        token.map(|it| transport::secret(it)).transpose()?,
    );
    variables.insert(FILE.to_owned(), "/dev/null".to_owned());
    Ok(Some(container))
}

/// The settings in one section of a credentials file, in the form of environment variables.
#[cfg(test)]
pub(super) fn keys_in(file: &str, profile: &str) -> Variables {
    let section = ini::parse(file).remove(profile).unwrap_or_default();
    tidy(
        section
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_uppercase(), value?))),
    )
}

/// Selects the variables with one cloud's prefix that object_store recognizes.
fn settings<'v, Key: FromStr>(
    variables: &'v Variables,
    prefix: &'v str,
) -> impl Iterator<Item = (Key, &'v String)> {
    // Ignore variables that name a bucket, because the bucket name comes from the archive URL.
    let is_setting = move |name: &str| {
        name.starts_with(prefix) && !name.contains("BUCKET_NAME") && !name.ends_with("_BUCKET")
    };
    let own = variables.iter().filter(move |it| is_setting(it.0));
    own.filter_map(|(name, value)| Some((name.to_lowercase().parse().ok()?, value)))
}

#[cfg(test)]
mod tests;
