//! Settings in the form of environment variables, and the checks of their values.

use anyhow::ensure;
use quorate_base::config::inside_quotes;
use std::collections::BTreeMap;

pub(crate) type Variables = BTreeMap<String, String>;

/// Removes the quotes, carriage returns and empty values that env files often leave in the environment.
pub(crate) fn tidy(variables: impl IntoIterator<Item = (String, String)>) -> Variables {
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

pub(super) fn is_true(value: &str) -> bool {
    ["1", "true", "on", "yes", "y"].contains(&value.to_ascii_lowercase().as_str())
}

/// Checks a variable's value, because object_store panics if a header or URL contains an invalid character. `origin`
/// tells the user where the value is set.
pub(super) fn check(name: &str, value: &str, origin: &str) -> anyhow::Result<()> {
    let is_local = ["_FILE", "_BUNDLE", "_PROFILE"]
        .iter()
        .any(|it| name.ends_with(it));
    if is_local || !(name.starts_with("AWS_") || name.starts_with("AZURE_STORAGE_")) {
        return Ok(());
    }
    let is_plain = match name.ends_with("_REGION") || name.ends_with("_ACCOUNT_NAME") {
        true => value
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it)),
        false => value.chars().all(|it| it.is_ascii_graphic() || it == ' '),
    };
    ensure!(
        is_plain,
        "{origin} contains a line break or another invalid character"
    );
    let needs_url = name.ends_with("_ENDPOINT") && !name.contains("_USE_")
        || name.starts_with("AWS_ENDPOINT_URL")
        || name.ends_with("_FULL_URI");
    ensure!(
        !needs_url || is_url(value),
        "{origin} must be a URL such as https://s3.example.com"
    );
    Ok(())
}

fn is_url(value: &str) -> bool {
    value.parse::<http::Uri>().is_ok_and(|url| {
        // `Uri` accepts any text as a port.
        let has_valid_port = url.port_u16().is_some()
            || url
                .authority()
                .zip(url.host())
                .is_some_and(|(all, host)| all.as_str().ends_with(host));
        url.scheme().is_some() && url.host().is_some_and(|it| !it.is_empty()) && has_valid_port
    })
}
