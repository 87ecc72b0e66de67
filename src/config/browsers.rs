//! `--cors`, `--host-whitelist`, `--enable-grpc-gateway`, `--ui`: what browsers may do.

use super::error::ConfigError;
use super::given::Given;
use super::urls;

/// The page that every member serves at `/ui`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UiMode {
    /// There is none.
    Off,
    /// What would change something is shown as a command. This guards against slips, not against people.
    #[default]
    Read,
    Write,
}

/// etcd's word for everybody, and its default.
const EVERYBODY: &str = "*";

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

/// The origins whose pages may call, as `http://host:port`; none for every origin.
pub(super) fn cors(given: &Given) -> Result<Vec<String>, ConfigError> {
    match given.text_or("cors", EVERYBODY).trim() {
        EVERYBODY => Ok(Vec::new()),
        origins => {
            let origins = urls::list("cors", origins)?;
            Ok(origins.iter().map(urls::CheckedUrl::text).collect())
        }
    }
}

/// The names under which this member may be asked without TLS; none for every name.
pub(super) fn host_whitelist(given: &Given) -> Vec<String> {
    let text = given.text_or("host-whitelist", EVERYBODY);
    let names: Vec<String> = urls::parts(text).map(str::to_ascii_lowercase).collect();
    match names.iter().any(|name| name == EVERYBODY) {
        true => Vec::new(),
        false => names,
    }
}
