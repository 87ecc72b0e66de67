//! The kind of tokens that `--auth-token` selects.

use super::signed::Signer;
use quorate_base::config::{AuthToken, Config};
use quorate_base::env::Env;

pub(super) enum Tokens {
    Simple,
    Signed(Box<Signer>),
    /// No tokens are issued.
    None,
}

impl Tokens {
    pub(super) fn new(settings: &AuthToken, env: &Env) -> anyhow::Result<Self> {
        Ok(match settings {
            AuthToken::Simple => Self::Simple,
            AuthToken::Signed(settings) => Self::Signed(Box::new(Signer::new(settings, env)?)),
            AuthToken::None => Self::None,
        })
    }
}

/// Checks the token settings before the member starts anything. Errors have etcd's wording.
pub fn check_tokens(config: &Config, env: &Env) -> anyhow::Result<()> {
    Tokens::new(&config.auth_token, env).map(drop)
}
