//! Auth tokens: their users and lifetimes.
//!
//! Members share no clock, so token lifetimes are measured in *rounds*. The leader proposes a new round every third
//! of `--auth-token-ttl`, and each member reports which tokens were used in which round. A token last used in round
//! 7 is valid through round 10, and expires when round 11 starts.
//!
//! So using a token on any member keeps it valid on all of them. An unused token lasts between one TTL and a third
//! longer than that, and applying commands never reads a clock.
//!
//! ```text
//! tokens              version, current round, number of tokens
//! token/<its hash>    version, user, auth revision at issue, round of last use
//! ```
//!
//! Only the hash is stored, so a backup or a log reveals no usable token.

use super::rows::{begun, decode};
use crate::mvcc::Error;
use crate::mvcc::store::meta_rows::each_under;
use crate::storage::varint::{Input, Malformed, put_bytes, put_u64};
use crate::storage::{Bounds, Family, Scan, View, keys};

/// A prefix of the token's SHA-256.
pub type TokenId = [u8; 16];

/// A token expires this many rounds after its last use.
const ROUNDS_KEPT: u64 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub user: Box<str>,
    /// The auth revision when the token was issued.
    pub given_at: u64,
    /// The aging round in which the token was last used.
    pub round: u64,
}

impl Token {
    /// Whether the token has expired by `round`.
    pub fn is_over(&self, round: u64) -> bool {
        self.round.saturating_add(ROUNDS_KEPT) <= round
    }
}

/// State shared by all tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenRounds {
    pub round: u64,
    /// The number of stored tokens. While there are none, the leader doesn't need to start new aging rounds.
    pub tokens: u64,
}

pub(in crate::mvcc) fn key(id: &TokenId) -> Vec<u8> {
    keys::of(keys::TOKEN_PREFIX, id)
}

/// The inverse of [`key`]. `None` if the key is not a token's.
pub(in crate::mvcc) fn id(key: &[u8]) -> Option<TokenId> {
    key.strip_prefix(keys::TOKEN_PREFIX)?.try_into().ok()
}

pub(in crate::mvcc) fn row(token: &Token) -> Vec<u8> {
    let mut row = begun();
    put_bytes(&mut row, token.user.as_bytes());
    put_u64(&mut row, token.given_at);
    put_u64(&mut row, token.round);
    row
}

pub(in crate::mvcc) fn read_row(row: &[u8]) -> Result<Token, Error> {
    decode(row, "meta/token", |input| {
        let user = std::str::from_utf8(input.bytes()?).map_err(|_| Malformed)?;
        Ok(Token {
            user: user.into(),
            given_at: input.u64()?,
            round: input.u64()?,
        })
    })
}

pub(in crate::mvcc) fn token(view: &View<'_>, id: &TokenId) -> Result<Option<Token>, Error> {
    let row = view.get(Family::Meta, &key(id))?;
    row.map(|row| read_row(&row)).transpose()
}

/// Returns up to `count` tokens, starting after `after` or at the first.
pub(in crate::mvcc) fn page(
    view: &View<'_>,
    after: Option<&TokenId>,
    count: usize,
) -> Result<Vec<(TokenId, Token)>, Error> {
    let lower = match after {
        Some(id) => [&key(id)[..], &[0]].concat(),
        None => keys::TOKEN_PREFIX.to_vec(),
    };
    let bounds = Bounds { lower, upper: None };
    let mut rows = view.cursor(Family::Meta, bounds, Scan::List)?;
    let mut page = Vec::new();
    while page.len() < count
        && let Some((key, row)) = rows.row()
        && let Some(id) = id(key)
    {
        page.push((id, read_row(row)?));
        rows.advance()?;
    }
    Ok(page)
}

/// Visits every token.
pub(in crate::mvcc) fn each(
    view: &View<'_>,
    mut visit: impl FnMut(TokenId, Token),
) -> Result<(), Error> {
    each_under(view, keys::TOKEN_PREFIX, &mut |id, row| {
        let what = "meta/token: invalid key";
        let id = id.try_into().map_err(|_| Error::Corrupt { what })?;
        visit(id, read_row(row)?);
        Ok(())
    })
}

pub(in crate::mvcc) fn rounds_row(rounds: TokenRounds) -> Vec<u8> {
    let mut row = begun();
    put_u64(&mut row, rounds.round);
    put_u64(&mut row, rounds.tokens);
    row
}

pub(in crate::mvcc) fn read_rounds(view: &View<'_>) -> Result<TokenRounds, Error> {
    let Some(row) = view.get(Family::Meta, keys::TOKENS)? else {
        return Ok(TokenRounds::default());
    };
    decode(&row, "meta/tokens", |input: &mut Input<'_>| {
        Ok(TokenRounds {
            round: input.u64()?,
            tokens: input.u64()?,
        })
    })
}
