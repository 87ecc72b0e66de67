//! A script's requests to members, and how their responses are printed. Errors are printed with etcd's text. A timeout,
//! a refused connection and a broken stream all print "no answer", because which one occurs depends on timing.

use super::line::ScriptLine;
use super::names::Names;
use super::txn_syntax;
use crate::member_client::MemberClient;
use crate::workload::watcher::Watch;
use crate::workload::wire::perform;
use anyhow::{Context as _, Result, bail, ensure};
use lab_judges::record::call::{Act, Answer, Call, Done, Found, Pair, Range, Txn};
use quorate_proto::etcdserverpb::{
    LeaseTimeToLiveRequest, Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MoveLeaderRequest,
};
use quorate_proto::v3lockpb::LockRequest;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Status};

/// A self-contained request, which can be sent later or retried.
#[derive(Clone, Debug)]
pub enum Request {
    Store {
        call: Call,
        /// Whether to print the store's revision too.
        as_of: bool,
    },
    Lock {
        name: String,
        lease: i64,
    },
    Remaining {
        lease: i64,
    },
    Members,
    /// Adds a voter or learner. This variant and the following ones identify the member by its peer URL.
    Add {
        url: String,
        learner: bool,
    },
    Promote {
        url: String,
    },
    Remove {
        url: String,
    },
    MoveLeader {
        url: String,
    },
}

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub text: String,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The request succeeded.
    Answer,
    /// The request definitely failed.
    Refusal,
    /// The outcome is unknown.
    Silence,
}

/// Maps between member names and the peer URLs that responses contain.
#[derive(Clone, Debug, Default)]
pub struct AddressBook {
    pub names: Names,
    /// Peer URLs by node.
    pub urls: BTreeMap<usize, String>,
}

impl AddressBook {
    fn name(&self, url: &str) -> String {
        let known = self.urls.iter().find(|(_, known)| *known == url);
        known.map_or_else(|| url.to_owned(), |(node, _)| self.names.name(*node))
    }

    pub fn url(&self, name: &str) -> Result<String> {
        let node = self.names.node(name)?;
        let url = self.urls.get(&node);
        url.cloned()
            .with_context(|| format!("{name} has no address"))
    }
}

/// Parses the request in a line. Returns `None` if the verb is not a request.
pub fn parse(
    line: &mut ScriptLine,
    leases: &mut BTreeMap<String, i64>,
    address_book: &AddressBook,
) -> Result<Option<Request>> {
    let store = |call| Request::Store { call, as_of: false };
    Ok(Some(match line.verb.as_str() {
        "put" => {
            let (key, mut value) = (line.next("the key")?, line.next("the value")?);
            if let Some(bytes) = line.number("bytes")? {
                ensure!(!value.is_empty(), "a value to repeat is missing");
                value = value.chars().cycle().take(bytes).collect();
            }
            let lease = match line.take("lease") {
                None => 0,
                Some(name) => lease(leases, &name)?,
            };
            store(Call::Txn(Txn {
                then: vec![Act::Put { key, value, lease }],
                ..Txn::default()
            }))
        }
        "get" => {
            let mut range = range(line)?;
            range.revision = line.number("revision")?.unwrap_or(0);
            range.serializable = line.flag("serializable");
            Request::Store {
                as_of: range.serializable,
                call: Call::Range(range),
            }
        }
        "delete" => store(Call::Txn(Txn::delete(range(line)?))),
        "txn" => {
            let side = |text: Option<String>| txn_syntax::acts(&text.unwrap_or_default());
            store(Call::Txn(Txn {
                compares: txn_syntax::compares(&line.take("if").unwrap_or_default())?,
                then: side(line.take("then"))?,
                otherwise: side(line.take("else"))?,
            }))
        }
        "compact" => store(Call::Compact {
            revision: line.next_number("the revision")?,
        }),
        "grant" => {
            let name = line.next("the lease's name")?;
            let ttl = line.number("ttl")?.context("grant NAME ttl=SECONDS")?;
            // Use small, predictable IDs, because a lock's key ends with its lease ID.
            let id = leases.values().max().map_or(1, |most| most + 1);
            let id = *leases.entry(name).or_insert(id);
            store(Call::Grant { id, ttl })
        }
        "revoke" => store(Call::Revoke {
            id: lease(leases, &line.next("the lease")?)?,
        }),
        "keepalive" => store(Call::KeepAlive {
            id: lease(leases, &line.next("the lease")?)?,
        }),
        "ttl" => Request::Remaining {
            lease: lease(leases, &line.next("the lease")?)?,
        },
        "lock" => Request::Lock {
            name: line.next("the lock's name")?,
            lease: lease(leases, &line.take("lease").context("lock NAME lease=NAME")?)?,
        },
        "members" => Request::Members,
        "add" => Request::Add {
            url: address_book.url(&line.next("who joins")?)?,
            learner: line.flag("learner"),
        },
        "promote" => Request::Promote {
            url: address_book.url(&line.next("who is promoted")?)?,
        },
        "remove" => Request::Remove {
            url: address_book.url(&line.next("who is removed")?)?,
        },
        "move-leader" => Request::MoveLeader {
            url: address_book.url(&line.next("who is to lead")?)?,
        },
        _ => return Ok(None),
    }))
}

/// `KEY [prefix]`; the empty prefix means everything.
pub fn range(line: &mut ScriptLine) -> Result<Range> {
    let key = line.next("the key")?;
    Ok(match (line.flag("prefix"), key.is_empty()) {
        (true, true) => Watch::everything(),
        (true, false) => Range::prefix(key),
        (false, _) => Range::one(key),
    })
}

fn lease(leases: &BTreeMap<String, i64>, name: &str) -> Result<i64> {
    let id = leases.get(name).copied();
    id.with_context(|| format!("no lease {name:?} was granted"))
}

impl Request {
    /// Sends the request once, and waits at most `limit`.
    pub async fn ask(
        &self,
        client: &mut MemberClient,
        limit: Duration,
        address_book: &AddressBook,
    ) -> Reply {
        match timeout(limit, self.call(client, address_book)).await {
            Err(_) => Reply::nothing(),
            Ok(Ok(text)) => Reply {
                text,
                kind: Kind::Answer,
            },
            Ok(Err(status)) => Reply::error(&status),
        }
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each question")]
    async fn call(
        &self,
        client: &mut MemberClient,
        address_book: &AddressBook,
    ) -> Result<String, Status> {
        match self {
            Self::Store { call, as_of } => {
                let (header, answer) = perform(client, call).await?;
                let text = format_response(call, header.revision, &answer);
                Ok(if *as_of {
                    format!("{text}; its revision is {}", header.revision)
                } else {
                    text
                })
            }
            Self::Lock { name, lease } => {
                let request = LockRequest {
                    name: name.clone().into_bytes().into(),
                    lease: *lease,
                };
                let answer = client.lock.lock(request).await?.into_inner();
                let key = String::from_utf8_lossy(&answer.key).into_owned();
                Ok(format!("held, by the key {key}"))
            }
            Self::Remaining { lease } => {
                let request = LeaseTimeToLiveRequest {
                    id: *lease,
                    keys: true,
                };
                let answer = client.lease.lease_time_to_live(request).await?.into_inner();
                if answer.ttl < 0 {
                    return Ok("there is no such lease".to_owned());
                }
                let keys = answer.keys.iter().map(|key| String::from_utf8_lossy(key));
                let keys: Vec<String> = keys.map(std::borrow::Cow::into_owned).collect();
                let keys = or_nothing(keys.join(", "));
                Ok(format!(
                    "it lives; of {} s, keys: {keys}",
                    answer.granted_ttl
                ))
            }
            Self::Members => {
                let members = members(client, true).await?;
                let mut names: Vec<String> = members
                    .iter()
                    .map(|member| {
                        let url = member.peer_ur_ls.first().map_or("", String::as_str);
                        let name = address_book.name(url);
                        if member.is_learner {
                            format!("{name} (learner)")
                        } else {
                            name
                        }
                    })
                    .collect();
                names.sort();
                Ok(names.join(", "))
            }
            Self::Add { url, learner } => {
                let request = MemberAddRequest {
                    peer_ur_ls: vec![url.clone()],
                    is_learner: *learner,
                };
                client.cluster.member_add(request).await?;
                Ok("added".to_owned())
            }
            Self::Promote { url } => {
                let id = member_id(client, url).await?;
                client
                    .cluster
                    .member_promote(MemberPromoteRequest { id })
                    .await?;
                Ok("promoted".to_owned())
            }
            Self::Remove { url } => {
                let id = member_id(client, url).await?;
                client
                    .cluster
                    .member_remove(MemberRemoveRequest { id })
                    .await?;
                Ok("removed".to_owned())
            }
            Self::MoveLeader { url } => {
                let target_id = member_id(client, url).await?;
                client
                    .maintenance
                    .move_leader(MoveLeaderRequest { target_id })
                    .await?;
                Ok("moved".to_owned())
            }
        }
    }
}

async fn members(client: &mut MemberClient, linearizable: bool) -> Result<Vec<Member>, Status> {
    let request = MemberListRequest { linearizable };
    Ok(client
        .cluster
        .member_list(request)
        .await?
        .into_inner()
        .members)
}

async fn member_id(client: &mut MemberClient, url: &str) -> Result<u64, Status> {
    let members = members(client, false).await?;
    let known = members
        .iter()
        .find(|member| member.peer_ur_ls.iter().any(|other| other == url));
    known
        .map(|member| member.id)
        .ok_or_else(|| Status::not_found("etcdserver: member not found"))
}

impl Reply {
    pub fn nothing() -> Self {
        Self {
            text: "no answer".to_owned(),
            kind: Kind::Silence,
        }
    }

    fn error(status: &Status) -> Self {
        let words = status.message();
        // The server's own errors have these prefixes. All others are tonic's connection errors.
        let of_server = words.starts_with("etcdserver: ") || words.starts_with("quorate: ");
        let silent = matches!(
            status.code(),
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled
        );
        match (of_server, silent) {
            (true, true) => Self {
                text: words.to_owned(),
                kind: Kind::Silence,
            },
            (true, false) => Self {
                text: words.to_owned(),
                kind: Kind::Refusal,
            },
            // tonic reports a broken connection as `Unknown`.
            (false, _) if silent || status.code() == Code::Unknown => Self::nothing(),
            (false, _) => Self {
                text: format!("{:?}: {words}", status.code()),
                kind: Kind::Refusal,
            },
        }
    }

    /// Whether a retry might succeed, for example because there is no leader yet or a learner is catching up.
    pub fn is_retryable(&self) -> bool {
        self.kind == Kind::Silence
            || self.text.contains("in sync with leader")
            || self.text.contains("unhealthy")
            || self.text.contains("re-configuration failed")
    }

    /// Whether the outcome is one of `texts`. The text "no answer" matches every unknown outcome.
    pub fn among(&self, texts: &[&str]) -> bool {
        texts
            .iter()
            .any(|text| *text == self.text || (*text == "no answer" && self.kind == Kind::Silence))
    }
}

fn or_nothing(text: String) -> String {
    if text.is_empty() {
        "none".to_owned()
    } else {
        text
    }
}

/// Formats a response: "@5", "a=1 @3" or "then @7: ...".
fn format_response(call: &Call, revision: i64, answer: &Answer) -> String {
    match answer {
        Answer::Range(found) => format_range(call, found),
        Answer::Txn { succeeded, done } => {
            let Call::Txn(txn) = call else {
                return format!("@{revision}");
            };
            let results: Vec<String> = done.iter().filter_map(format_result).collect();
            let results = results.join("; ");
            if txn.compares.is_empty() && txn.otherwise.is_empty() && txn.then.len() == 1 {
                return if results.is_empty() {
                    format!("@{revision}")
                } else {
                    format!("{results} @{revision}")
                };
            }
            let branch = if *succeeded { "then" } else { "else" };
            let wrote = done.iter().any(|done| match done {
                Done::Put { .. } => true,
                Done::Deleted { previous } => !previous.is_empty(),
                Done::Get(_) => false,
            });
            let mut text = branch.to_owned();
            if wrote {
                text = format!("{text} @{revision}");
            }
            if !results.is_empty() {
                text = format!("{text}: {results}");
            }
            text
        }
        Answer::Lease { ttl: 0, .. } => "there is no such lease".to_owned(),
        Answer::Lease { ttl, .. } => match call {
            Call::Grant { .. } => format!("granted, {ttl} s"),
            _ => format!("renewed, {ttl} s"),
        },
        Answer::Revoked => format!("revoked @{revision}"),
        Answer::Acquired { .. } => format!("acquired @{revision}"),
        Answer::Compacted => "compacted".to_owned(),
        Answer::Changed => "done".to_owned(),
        Answer::Token(_) => "a token".to_owned(),
    }
}

/// Describes an operation's result. A put prints nothing.
fn format_result(done: &Done) -> Option<String> {
    match done {
        Done::Put { .. } => None,
        Done::Get(found) => Some(pairs(&found.kvs)),
        Done::Deleted { previous } => Some(format!("{} deleted", previous.len())),
    }
}

fn format_range(call: &Call, found: &Found) -> String {
    match call {
        Call::Range(range) if found.kvs.is_empty() && range.end.is_none() => {
            format!("{} is not there", range.key)
        }
        _ => pairs(&found.kvs),
    }
}

fn pairs(kvs: &[Pair]) -> String {
    let pairs: Vec<String> = kvs.iter().map(Pair::to_string).collect();
    or_nothing(pairs.join(", "))
}

pub fn required(question: Option<Request>, verb: &str) -> Result<Request> {
    match question {
        Some(question) => Ok(question),
        None => bail!("there is no command {verb:?}"),
    }
}
