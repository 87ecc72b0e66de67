//! Adds the settings in AWS's files to those in the environment, with the AWS CLI's precedence: the environment, then
//! the credentials file, then the config file.
//!
//! `aws-config` reads these files too, but brings most of AWS's SDK.

use super::ini::{self, Section};
use super::variables::{Variables, check, is_true};
use anyhow::{Context, bail, ensure};
use encoding_rs::UTF_8;
use http::Uri;
use quorate_base::env::settings_file;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

const CREDENTIALS_FILE: &str = "AWS_SHARED_CREDENTIALS_FILE";
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const VIRTUAL_HOSTED: &str = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST";
/// The variables that set the endpoint for S3, strongest first.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];

/// One section of one file.
#[derive(Default)]
struct Source {
    path: PathBuf,
    settings: Section,
}

/// A value, and where it is set.
struct Setting<'s> {
    value: &'s str,
    origin: String,
}

/// The selected profile.
struct Profile {
    name: String,
    /// The error to report if the files lack this profile.
    missing: Option<String>,
    credentials: Source,
    config: Source,
    /// The `[services NAME]` section that the profile refers to.
    services: Source,
}

impl Source {
    fn get(&self, name: &str) -> anyhow::Result<Option<Setting<'_>>> {
        let Some(value) = self.settings.get(name) else {
            return Ok(None);
        };
        let origin = format!("{name} in {}", self.path.display());
        let value = value
            .as_deref()
            .with_context(|| format!("{origin} must be followed by = and a value"))?;
        Ok(Some(Setting { value, origin }))
    }
}

/// Sets a variable that the environment doesn't set.
fn fill(variables: &mut Variables, name: &str, setting: Option<Setting<'_>>) -> anyhow::Result<()> {
    if let Some(setting) = setting.filter(|_| !variables.contains_key(name)) {
        check(name, setting.value, &setting.origin)?;
        variables.insert(name.to_owned(), setting.value.to_owned());
    }
    Ok(())
}

fn expand_home(variables: &Variables, path: &str) -> Option<PathBuf> {
    match path.strip_prefix("~/") {
        Some(rest) => Some(Path::new(variables.get("HOME")?).join(rest)),
        None => Some(path.into()),
    }
}

/// Reads the file that a variable names, or the usual one. A file that isn't there counts as empty.
fn read(
    variables: &Variables,
    variable: &str,
    usual: &str,
) -> anyhow::Result<(PathBuf, BTreeMap<String, Section>)> {
    let named = variables.get(variable).map(String::as_str);
    let Some(path) = expand_home(variables, named.unwrap_or(usual)) else {
        return Ok((usual.into(), BTreeMap::new()));
    };
    let is_optional = |error: &io::Error| match variable {
        _ if named.is_none() => true,
        CREDENTIALS_FILE => variables.contains_key(KEY_ID),
        _ => error.kind() == io::ErrorKind::NotFound,
    };
    let text = match settings_file::read(&path) {
        Ok(bytes) => UTF_8.decode(&bytes).0.into_owned(),
        Err(error) if is_optional(&error) => String::new(),
        Err(error) => bail!("cannot read {}: {error}", path.display()),
    };
    ensure!(
        !text.contains('\0'),
        "{} is not a text file: save it as UTF-8",
        path.display()
    );
    Ok((path, ini::parse(&text)))
}

impl Profile {
    fn read(variables: &Variables) -> anyhow::Result<Self> {
        let chosen = variables
            .get("AWS_PROFILE")
            .or_else(|| variables.get("AWS_DEFAULT_PROFILE"));
        let name = chosen.map_or("default", String::as_str).to_owned();
        let (credentials_path, mut credentials) =
            read(variables, CREDENTIALS_FILE, "~/.aws/credentials")?;
        let (config_path, mut sections) = read(variables, "AWS_CONFIG_FILE", "~/.aws/config")?;
        let credentials = credentials.remove(&name);
        let config = sections.remove(&format!("profile {name}"));
        let config = config.or_else(|| sections.remove("default").filter(|_| name == "default"));
        let is_missing = name != "default" && credentials.is_none() && config.is_none();
        let missing = is_missing.then(|| {
            format!(
                "cannot find the AWS profile {name}: {} has no [{name}], and {} has no [profile {name}]",
                credentials_path.display(),
                config_path.display()
            )
        });
        let source = |path: &Path, settings: Option<Section>| Source {
            path: path.to_owned(),
            settings: settings.unwrap_or_default(),
        };
        let mut profile = Self {
            name,
            missing,
            credentials: source(&credentials_path, credentials),
            config: source(&config_path, config),
            services: Source::default(),
        };
        if let Some(services) = profile.get("services")? {
            let header = format!("services {}", services.value);
            let section = sections.remove(&header);
            ensure!(
                section.is_some(),
                "{} refers to [{header}], which is missing",
                services.origin
            );
            profile.services = source(&config_path, section);
        }
        Ok(profile)
    }

    fn get(&self, name: &str) -> anyhow::Result<Option<Setting<'_>>> {
        self.credentials
            .get(name)?
            .map_or_else(|| self.config.get(name), |it| Ok(Some(it)))
    }

    /// Fails if the profile has one of these unsupported settings, and there are no other credentials.
    ///
    /// With other credentials it only warns, so that setups that rely on them keep working. The AWS CLI would follow
    /// the setting instead, and use a different identity.
    fn refuse(&self, names: &[&str], has_role: bool) -> anyhow::Result<()> {
        let has_others = has_role || self.credentials.get("aws_access_key_id")?.is_some();
        for name in names {
            let Some(setting) = self.get(name)? else {
                continue;
            };
            ensure!(
                has_others,
                "the AWS profile {} uses {}, which is not supported: use access keys, a web identity, or the role of a container or machine",
                self.name,
                setting.origin
            );
            tracing::warn!(
                setting = setting.origin,
                "ignoring an AWS setting that is not supported"
            );
        }
        Ok(())
    }

    fn add_credentials(&self, variables: &mut Variables, has_role: bool) -> anyhow::Result<()> {
        if variables.contains_key(KEY_ID) {
            return Ok(());
        }
        // A container often inherits AWS_PROFILE without the files. That is harmless if it has credentials of its own.
        if let Some(error) = self.missing.as_ref().filter(|_| !has_role) {
            bail!("{error}");
        }
        if let (Some(role), Some(token)) =
            (self.get("role_arn")?, self.get("web_identity_token_file")?)
        {
            fill(variables, "AWS_ROLE_ARN", Some(role))?;
            fill(variables, "AWS_WEB_IDENTITY_TOKEN_FILE", Some(token))?;
            return fill(
                variables,
                "AWS_ROLE_SESSION_NAME",
                self.get("role_session_name")?,
            );
        }
        self.refuse(&["role_arn"], has_role)?;
        // A platform can inject a web identity into every pod, so a file that the operator named takes precedence.
        let is_named = variables.contains_key(CREDENTIALS_FILE);
        let web_identity = ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"];
        if !is_named && web_identity.iter().all(|it| variables.contains_key(*it)) {
            return Ok(());
        }
        if self.get("sso_account_id")?.is_some() {
            self.refuse(
                &["sso_session", "sso_start_url", "sso_account_id"],
                has_role,
            )?;
        }
        if self.add_keys(&self.credentials, variables)? {
            return Ok(());
        }
        self.refuse(&["credential_process", "login_session"], has_role)?;
        if self.add_keys(&self.config, variables)? {
            return Ok(());
        }
        self.refuse(&["sso_session", "sso_start_url"], has_role)?;
        ensure!(
            !is_named,
            "{} has no aws_access_key_id in [{}]",
            self.credentials.path.display(),
            self.name
        );
        Ok(())
    }

    /// Takes the key, its secret and its token from one file. Returns whether the file has a key.
    fn add_keys(&self, source: &Source, variables: &mut Variables) -> anyhow::Result<bool> {
        if source.get("aws_access_key_id")?.is_none() {
            return Ok(false);
        }
        ensure!(
            source.get("aws_secret_access_key")?.is_some(),
            "{} has no aws_secret_access_key for the profile {}",
            source.path.display(),
            self.name
        );
        for name in [KEY_ID, "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"] {
            variables.remove(name);
            fill(variables, name, source.get(&name.to_lowercase())?)?;
        }
        Ok(true)
    }

    fn add_endpoints(&self, variables: &mut Variables) -> anyhow::Result<()> {
        const IGNORE: &str = "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS";
        fill(
            variables,
            IGNORE,
            self.get("ignore_configured_endpoint_urls")?,
        )?;
        if variables.get(IGNORE).is_some_and(|it| is_true(it)) {
            variables.retain(|name, _| !name.starts_with("AWS_ENDPOINT"));
            return Ok(());
        }
        if !ENDPOINTS.iter().any(|it| variables.contains_key(*it)) {
            fill(
                variables,
                ENDPOINTS[0],
                self.services.get("s3.endpoint_url")?,
            )?;
            fill(variables, ENDPOINTS[0], self.get("endpoint_url")?)?;
        }
        fill(
            variables,
            "AWS_ENDPOINT_URL_STS",
            self.services.get("sts.endpoint_url")?,
        )
    }

    /// With virtual-hosted addressing, puts the bucket's name into the endpoint's host, where object_store expects it.
    fn add_addressing(&self, variables: &mut Variables, bucket: &str) -> anyhow::Result<()> {
        let by_variable = variables.get(VIRTUAL_HOSTED).map(|it| is_true(it));
        let is_virtual = match (by_variable, self.get("s3.addressing_style")?) {
            (Some(is_virtual), _) => is_virtual,
            (None, None) => false,
            (None, Some(style)) => match style.value.to_ascii_lowercase().as_str() {
                "virtual" => true,
                "path" | "auto" => false,
                _ => bail!("{} must be path, virtual or auto", style.origin),
            },
        };
        if !is_virtual {
            return Ok(());
        }
        let endpoint = ENDPOINTS.iter().find_map(|it| variables.get(*it));
        let endpoint = endpoint.map(|it| it.parse::<Uri>()).transpose()?;
        let scheme = endpoint
            .as_ref()
            .and_then(Uri::scheme_str)
            .unwrap_or("https");
        let host = endpoint.as_ref().and_then(Uri::host).unwrap_or_default();
        let path = endpoint
            .as_ref()
            .map_or("", |it| it.path().trim_end_matches('/'));
        let has_bucket = by_variable.is_some()
            && (format!("{host}.").starts_with(&format!("{bucket}."))
                || path.ends_with(&format!("/{bucket}")));
        // Like the AWS CLI, use the path if the name can't be part of the host. A wildcard certificate covers no dots.
        let fits =
            |it: char| matches!(it, 'a'..='z' | '0'..='9' | '-') || (it == '.' && scheme == "http");
        let is_possible =
            bucket.chars().all(fits) && host.trim_matches(['[', ']']).parse::<IpAddr>().is_err();
        if let Some(authority) = endpoint.as_ref().and_then(Uri::authority)
            && is_possible
            && !has_bucket
        {
            variables.insert(
                ENDPOINTS[0].to_owned(),
                format!("{scheme}://{bucket}.{authority}{path}"),
            );
        }
        variables.insert(
            VIRTUAL_HOSTED.to_owned(),
            (has_bucket || is_possible).to_string(),
        );
        Ok(())
    }
}

/// Completes the environment's variables, which must have been checked.
pub(super) fn add_profile(
    variables: &mut Variables,
    bucket: &str,
    uses_machine_role: bool,
) -> anyhow::Result<()> {
    let profile = Profile::read(variables)?;
    let is_role = |name: &String| {
        name == "AWS_WEB_IDENTITY_TOKEN_FILE" || name.starts_with("AWS_CONTAINER_CREDENTIALS_")
    };
    let has_role = uses_machine_role || variables.keys().any(is_role);
    profile.add_credentials(variables, has_role)?;
    if !variables.contains_key("AWS_REGION") {
        fill(variables, "AWS_DEFAULT_REGION", profile.get("region")?)?;
    }
    profile.add_endpoints(variables)?;
    profile.add_addressing(variables, bucket)
}

/// The file with the CAs that verify the store, if it isn't the system's.
pub(super) fn ca_bundle(variables: &Variables) -> anyhow::Result<Option<PathBuf>> {
    if let Some(path) = variables.get("AWS_CA_BUNDLE") {
        return Ok(Some(path.into()));
    }
    let profile = Profile::read(variables)?;
    let setting = profile.get("ca_bundle")?;
    Ok(setting.map(|it| expand_home(variables, it.value).unwrap_or_else(|| it.value.into())))
}
