//! Tokens: whom each one names, and how long it lives.
//!
//! The cluster has no clock in common, so their time is counted in *rounds*. The leader begins a new one each third of
//! `--auth-token-ttl`, by a command, and each member tells which tokens were used, and in which round. A token that was
//! used in round 7 is still there in round 10, after three whole rounds without use, and goes with the beginning of
//! round 11. So one in use anywhere lives everywhere, an unused one lives its time and a third at most, and apply reads no
//! clock.
//!
//! ```text
//! tokens              version, the round, how many tokens there are
//! token/<its hash>    version, user, auth revision when it was given, the round in which it was last used
//! ```
//!
//! The token itself is nowhere: who reads a backup or a log cannot use what is in it.

use super::rows::{begun, decode};
use crate::mvcc::Error;
use crate::mvcc::store::meta_rows::each_under;
use crate::storage::varint::{Input, Malformed, put_bytes, put_u64};
use crate::storage::{Bounds, Family, Scan, View, keys};

/// The beginning of a token's SHA-256.
pub type TokenId = [u8; 16];

/// A token goes when so many rounds have begun since the one in which it was last used.
const ROUNDS_KEPT: u64 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub user: Box<str>,
    /// The auth revision then.
    pub given_at: u64,
    /// In which it was last used.
    pub round: u64,
}

impl Token {
    /// Whether nobody can use it any more in this round.
    pub fn is_over(&self, round: u64) -> bool {
        self.round.saturating_add(ROUNDS_KEPT) <= round
    }
}

/// What all tokens have in common.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenRounds {
    pub round: u64,
    /// How many tokens there are. Without any there is nothing to count rounds for.
    pub tokens: u64,
}

pub(in crate::mvcc) fn key(id: &TokenId) -> Vec<u8> {
    keys::of(keys::TOKEN_PREFIX, id)
}

/// The reverse of [`key`]; `None`: another row's.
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

/// The tokens behind `after`, or from the first on: so many, or fewer at the end.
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
