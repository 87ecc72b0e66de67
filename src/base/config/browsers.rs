//! The flags that control browser access: `--cors`, `--host-whitelist`, `--enable-grpc-gateway` and `--ui`.

use super::error::ConfigError;
use super::given::Given;
use super::urls;

/// The page that every member serves at `/ui`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UiMode {
    /// The page is disabled.
    Off,
    /// The page shows a command to run instead of making a change. This prevents accidents, but isn't access control.
    #[default]
    Read,
    Write,
}

const WILDCARD: &str = "*";

pub(super) fn has_gateway(given: &Given) -> bool {
    given.is_on("enable-grpc-gateway", true)
}

pub(super) fn ui(given: &Given) -> Result<UiMode, ConfigError> {
    let default = if has_gateway(given) { "read" } else { "off" };
    match given.text_or("ui", default).trim() {
        "off" => Ok(UiMode::Off),
        mode @ ("read" | "write") if !has_gateway(given) => Err(ConfigError::invalid(
            "ui",
            mode,
            "the web page needs the JSON gateway, which --enable-grpc-gateway=false turns off",
        )),
        "read" => Ok(UiMode::Read),
        "write" => Ok(UiMode::Write),
        other => Err(ConfigError::invalid(
            "ui",
            other,
            "expected \"off\", \"read\" or \"write\"",
        )),
    }
}

/// The origins that CORS allows, as `http://host:port` or `*`. etcd's default is `*`, with which any website can
/// change the data through its visitors' browsers.
pub(super) fn cors(given: &Given) -> Result<Vec<String>, ConfigError> {
    match given.text_or("cors", "").trim() {
        "" => Ok(Vec::new()),
        WILDCARD => Ok(vec![WILDCARD.to_owned()]),
        origins => {
            let origins = Vec::from_iter(urls::parts(origins).map(with_port));
            let origins = urls::list("cors", &origins.join(","))?;
            Ok(origins.iter().map(urls::CheckedUrl::text).collect())
        }
    }
}

/// Adds the default port to an origin that has none. Browsers show origins without it, so people copy them that way.
fn with_port(origin: &str) -> String {
    let has_port = |host: &str| !host.ends_with(']') && host.contains(':');
    match origin.split_once("://") {
        Some(("http", host)) if !has_port(host) => format!("{origin}:80"),
        Some(("https", host)) if !has_port(host) => format!("{origin}:443"),
        _ => origin.to_owned(),
    }
}

/// The host names that are accepted in requests without TLS. Empty allows all.
pub(super) fn host_whitelist(given: &Given) -> Vec<String> {
    let text = given.text_or("host-whitelist", WILDCARD);
    let names: Vec<String> = urls::parts(text).map(str::to_ascii_lowercase).collect();
    match names.iter().any(|name| name == WILDCARD) {
        true => Vec::new(),
        false => names,
    }
}
