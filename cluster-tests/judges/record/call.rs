//! Requests and responses in etcd's terms, as the history records them.
//!
//! A put or a delete is recorded as a transaction with one operation and no comparisons. On the wire it uses its own
//! RPC.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Call {
    Range(Range),
    Txn(Txn),
    Compact {
        revision: i64,
    },
    Grant {
        id: i64,
        ttl: i64,
    },
    Revoke {
        id: i64,
    },
    KeepAlive {
        id: i64,
    },
    /// A Lock call, or a Campaign if it has a value. It puts the key [`queue_key`], and waits for its turn.
    Acquire {
        name: String,
        lease: i64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        value: Option<String>,
    },
    /// A change to a user or a role, made as root.
    Change(Change),
    /// Exchanges a name and a password for a token.
    LogIn {
        user: String,
    },
}

/// The key that a lease has in the queue of a lock or an election.
pub fn queue_key(name: &str, lease: i64) -> String {
    format!("{name}/{lease:x}")
}

/// Grants or revokes one of the things that a user needs to access their keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Change {
    pub user: String,
    pub right: Right,
    pub is_given: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Right {
    /// The user exists.
    Login,
    /// The role named after the user exists.
    Role,
    /// The user has that role.
    Member,
    /// The role has permission for the user's keys.
    Keys,
}

/// The keys from `key` up to `end`, or just `key`. An `end` of one zero byte means no upper bound.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Range {
    pub key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The maximum number of keys to return, or 0 for no limit.
    pub limit: i64,
    /// The revision to read at, or 0 for the latest.
    pub revision: i64,
    pub serializable: bool,
}

/// etcd's marker for an unbounded range end. Used as a start key, it sorts before every other key.
const ALL: &str = "\0";

impl Range {
    /// Every key of the store.
    pub fn all() -> Self {
        Self {
            key: ALL.to_owned(),
            end: Some(ALL.to_owned()),
            ..Self::default()
        }
    }

    pub fn is_all(&self) -> bool {
        self.key == ALL && self.end.as_deref() == Some(ALL)
    }

    pub fn one(key: impl Into<String>) -> Self {
        Self {
            key: key.into(),
            ..Self::default()
        }
    }

    /// All keys that begin with `prefix`, which ends in an ASCII character.
    pub fn prefix(prefix: impl Into<String>) -> Self {
        let key: String = prefix.into();
        let mut end = key.clone();
        let last = end.pop().map_or('\u{1}', |last| {
            char::from_u32(u32::from(last) + 1).unwrap_or(last)
        });
        end.push(last);
        Self {
            key,
            end: Some(end),
            ..Self::default()
        }
    }

    pub fn contains(&self, key: &str) -> bool {
        match self.end.as_deref() {
            Some(ALL) => *self.key <= *key,
            Some(end) => *self.key <= *key && *key < *end,
            None => self.key == key,
        }
    }
}

/// Runs `then` if all comparisons hold, else `otherwise`. The operations run in order, at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Txn {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub compares: Vec<Compare>,
    pub then: Vec<Act>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub otherwise: Vec<Act>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Compare {
    pub key: String,
    pub relation: Relation,
    pub target: Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Relation {
    Equal,
    NotEqual,
    Greater,
    Less,
}

/// The field that a comparison tests. For a missing key, the revisions and the version are 0, and every value
/// comparison fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    Value(String),
    ModRevision(i64),
    CreateRevision(i64),
    Version(i64),
}

/// One operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Act {
    Put {
        key: String,
        value: String,
        /// The lease ID, or 0 for none.
        #[serde(default)]
        lease: i64,
    },
    Get(Range),
    Delete(Range),
}

impl Txn {
    pub fn put(key: impl Into<String>, value: impl Into<String>) -> Self {
        Self {
            then: vec![Act::Put {
                key: key.into(),
                value: value.into(),
                lease: 0,
            }],
            ..Self::default()
        }
    }

    pub fn delete(range: Range) -> Self {
        Self {
            then: vec![Act::Delete(range)],
            ..Self::default()
        }
    }

    /// Whether either branch contains a write.
    pub fn writes(&self) -> bool {
        let mut acts = self.then.iter().chain(&self.otherwise);
        acts.any(|act| !matches!(act, Act::Get(_)))
    }
}

impl Call {
    /// Whether the call can change the store's keys, leases or history.
    pub fn writes(&self) -> bool {
        match self {
            Self::Range(_) | Self::Change(_) | Self::LogIn { .. } => false,
            Self::Txn(txn) => txn.writes(),
            Self::Compact { .. }
            | Self::Grant { .. }
            | Self::Revoke { .. }
            | Self::KeepAlive { .. }
            | Self::Acquire { .. } => true,
        }
    }
}

/// The response to a successful request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    Range(Found),
    Txn {
        succeeded: bool,
        done: Vec<Done>,
    },
    /// The response to a grant or a renewal. Renewing a missing lease returns `ttl` 0.
    Lease {
        id: i64,
        ttl: i64,
    },
    Revoked,
    /// The caller holds the lock or leads. Only a Campaign returns the fencing token.
    Acquired {
        token: Option<i64>,
    },
    Compacted,
    /// The response to a change to a user or a role.
    Changed,
    Token(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Found {
    pub kvs: Vec<Pair>,
    pub more: bool,
    pub count: i64,
}

/// A key-value pair with its metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Pair {
    pub key: String,
    pub value: String,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    #[serde(skip_serializing_if = "is_zero")]
    pub lease: i64,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_zero(number: &i64) -> bool {
    *number == 0
}

/// The result of one operation in a transaction. Writes always request the previous pairs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Done {
    Put { previous: Option<Pair> },
    Get(Found),
    Deleted { previous: Vec<Pair> },
}

impl fmt::Display for Range {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.key)?;
        if let Some(end) = &self.end {
            write!(formatter, "..{end}")?;
        }
        if self.revision != 0 {
            write!(formatter, " @{}", self.revision)?;
        }
        if self.serializable {
            write!(formatter, " (serializable)")?;
        }
        Ok(())
    }
}

impl fmt::Display for Compare {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let relation = match self.relation {
            Relation::Equal => "=",
            Relation::NotEqual => "!=",
            Relation::Greater => ">",
            Relation::Less => "<",
        };
        match &self.target {
            Target::Value(value) => write!(formatter, "{}{relation}{value}", self.key),
            Target::ModRevision(at) => write!(formatter, "mod({}){relation}{at}", self.key),
            Target::CreateRevision(at) => write!(formatter, "create({}){relation}{at}", self.key),
            Target::Version(at) => write!(formatter, "version({}){relation}{at}", self.key),
        }
    }
}

impl fmt::Display for Act {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { key, value, .. } => write!(formatter, "put {key}={value}"),
            Self::Get(range) => write!(formatter, "get {range}"),
            Self::Delete(range) => write!(formatter, "delete {range}"),
        }
    }
}

/// Writes `items` with `separator` between them.
fn list<T: fmt::Display>(
    formatter: &mut fmt::Formatter<'_>,
    items: &[T],
    separator: &str,
) -> fmt::Result {
    for (at, item) in items.iter().enumerate() {
        let before = if at == 0 { "" } else { separator };
        write!(formatter, "{before}{item}")?;
    }
    Ok(())
}

impl fmt::Display for Call {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Range(range) => write!(formatter, "get {range}"),
            Self::Txn(txn) => {
                if !txn.compares.is_empty() {
                    formatter.write_str("if ")?;
                    list(formatter, &txn.compares, " and ")?;
                    formatter.write_str(": ")?;
                }
                list(formatter, &txn.then, ", ")?;
                if !txn.otherwise.is_empty() {
                    formatter.write_str("; else ")?;
                    list(formatter, &txn.otherwise, ", ")?;
                }
                Ok(())
            }
            Self::Compact { revision } => write!(formatter, "compact {revision}"),
            Self::Grant { id, ttl } => write!(formatter, "grant {id:x} for {ttl} s"),
            Self::Revoke { id } => write!(formatter, "revoke {id:x}"),
            Self::KeepAlive { id } => write!(formatter, "renew {id:x}"),
            Self::Acquire { name, lease, value } => match value {
                Some(_) => write!(formatter, "campaign for {name} with lease {lease:x}"),
                None => write!(formatter, "lock {name} with lease {lease:x}"),
            },
            Self::Change(change) => write!(formatter, "{change}"),
            Self::LogIn { user } => write!(formatter, "log in as {user}"),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = &self.user;
        match (self.right, self.is_given) {
            (Right::Login, true) => write!(formatter, "add user {user}"),
            (Right::Login, false) => write!(formatter, "delete user {user}"),
            (Right::Role, true) => write!(formatter, "add role {user}"),
            (Right::Role, false) => write!(formatter, "delete role {user}"),
            (Right::Member, true) => write!(formatter, "grant {user} their role"),
            (Right::Member, false) => write!(formatter, "revoke {user}'s role"),
            (Right::Keys, true) => write!(formatter, "grant role {user} its keys"),
            (Right::Keys, false) => write!(formatter, "revoke the keys of role {user}"),
        }
    }
}

impl fmt::Display for Pair {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}={} @{}",
            self.key, self.value, self.mod_revision
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_range_excludes_neighboring_keys() {
        let range = Range::prefix("bank/");
        assert!(range.contains("bank/1") && !range.contains("bank0") && !range.contains("bank"));
        assert_eq!(range.end.as_deref(), Some("bank0"));
        assert!(Range::all().contains("bank/1") && Range::all().is_all());
    }

    #[test]
    fn transaction_displays_as_if_else() {
        let txn = Txn {
            compares: vec![Compare {
                key: "r/1".into(),
                relation: Relation::Equal,
                target: Target::Value("3".into()),
            }],
            then: Txn::put("r/1", "4").then,
            otherwise: vec![Act::Get(Range::one("r/1"))],
        };
        assert_eq!(
            Call::Txn(txn).to_string(),
            "if r/1=3: put r/1=4; else get r/1"
        );
    }
}
