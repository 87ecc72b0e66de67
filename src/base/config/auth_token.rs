//! `--auth-token`: the type of authentication tokens (etcd `server/auth/store.go`, `options.go`).

use super::error::ConfigError;
use super::given::Given;
use super::parse_duration;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

const SIGNED_TTL: Duration = Duration::from_secs(300);

/// How a client is identified after it has logged in with a password.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AuthToken {
    /// By an opaque token that the cluster stores.
    #[default]
    Simple,
    /// By a JWT, which any holder of the signing key can issue.
    Signed(SignedTokens),
    /// No tokens. Only certificates identify clients.
    None,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedTokens {
    /// The JWT algorithm name, such as `RS256`.
    pub method: String,
    pub private_key: Option<PathBuf>,
    pub public_key: Option<PathBuf>,
    pub ttl: Duration,
}

pub(super) fn auth_token(given: &Given) -> Result<AuthToken, ConfigError> {
    let wrong = || ConfigError::new("auth: invalid auth options");
    let text = given.get("auth-token").unwrap_or("simple");
    let (kind, options) = text.split_once(',').unwrap_or((text, ""));
    match kind {
        "" => return Ok(AuthToken::None),
        // etcd ignores the options of simple tokens.
        "simple" => return Ok(AuthToken::Simple),
        "jwt" => {}
        _ => return Err(wrong()),
    }
    let mut values = BTreeMap::new();
    for option in options.split(',').filter(|_| !options.is_empty()) {
        let (name, value) = option.split_once('=').ok_or_else(wrong)?;
        if value.contains('=') || values.insert(name, value).is_some() {
            return Err(wrong());
        }
    }
    let file = |name| {
        values
            .get(name)
            .filter(|it| !it.is_empty())
            .map(PathBuf::from)
    };
    let method = values.get("sign-method").copied().unwrap_or("");
    Ok(AuthToken::Signed(SignedTokens {
        method: Some(method)
            .filter(|it| !it.is_empty())
            .ok_or_else(wrong)?
            .into(),
        private_key: file("priv-key"),
        public_key: file("pub-key"),
        ttl: match values.get("ttl").filter(|ttl| !ttl.is_empty()) {
            Some(ttl) => parse_duration(ttl).map_err(|_| wrong())?,
            None => SIGNED_TTL,
        },
    }))
}
