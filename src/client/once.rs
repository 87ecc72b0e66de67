//! Commits a transaction at most once, and finds out whether it did, even if the response is lost.
//!
//! The transaction also compares and rewrites a [`Receipt`]. After a lost response, the client races its own request
//! for that key:
//!
//! ```text
//! the transaction   if the receipt is unchanged: the caller's writes, and receipt = "applied"
//! the inquiry       if the receipt is unchanged: receipt = "void"
//! ```
//!
//! Only one of them can succeed, so the receipt's value is the outcome. A request that arrives after the inquiry has no
//! effect. Neither has one that arrives after the receipt has expired.

use super::error::{ClientError, WriteError};
use super::reason::ErrorKind;
use super::receipt::{RECEIPT_TTL, Receipt};
use super::retry::Client;
use super::session::{Session, seconds};
use super::transaction::{Check, Committed, Is, Op, Transaction};
use quorate_base::types::Revision;
use tokio::time::Instant;
use tonic::Status;

const RECEIPTS: &str = ".receipts/";
const APPLIED: &str = "applied";
const VOID: &str = "void";
/// How often a request is sent if it keeps getting lost.
const SENDS_MAX: usize = 3;

enum Verdict {
    Applied(Revision),
    /// The revision of the receipt, unless the inquiry has deleted it.
    Void(Option<Revision>),
    Unknown,
}

impl Transaction<'_> {
    /// Like [`Self::commit`], but resolves unknown outcomes. The result of a success may lack what the operations found.
    pub(super) async fn commit_once(self) -> Result<Committed, WriteError> {
        let (client, mut sends) = (self.client, 0);
        let keep = |receipt, revision| {
            let receipt = Receipt {
                revision,
                ..receipt
            };
            client.receipts.keep(&client.prefix.0, receipt);
        };
        loop {
            let receipt = match client.receipts.take(&client.prefix.0) {
                Some(receipt) => receipt,
                None => (Box::pin(client.new_receipt()).await).map_err(WriteError::NotApplied)?,
            };
            let before = receipt.revision;
            let guarded = guard(self.clone(), &receipt).then(stamp(&receipt, APPLIED));
            let cause = match Box::pin(guarded.commit()).await {
                Ok(done) if done.succeeded => {
                    keep(receipt, done.revision);
                    return Ok(done);
                }
                Ok(failed) => match failed.get(&receipt.key).map(|it| it.mod_revision) {
                    Some(revision) if revision == before => {
                        keep(receipt, before);
                        return Ok(failed);
                    }
                    // Another client has deleted the receipt, or the cluster was restored.
                    _ => continue,
                },
                Err(WriteError::Unknown(cause)) => cause,
                Err(rejected) => {
                    keep(receipt, before);
                    return Err(rejected);
                }
            };
            match Box::pin(client.inquire(&receipt)).await {
                Verdict::Applied(revision) => {
                    keep(receipt, revision);
                    return Ok(Committed::at(revision));
                }
                Verdict::Void(Some(revision)) => keep(receipt, revision),
                Verdict::Void(None) => {}
                Verdict::Unknown => return Err(WriteError::Unknown(cause)),
            }
            sends += 1;
            if sends == SENDS_MAX {
                return Err(WriteError::NotApplied(cause));
            }
        }
    }
}

fn guard<'c>(transaction: Transaction<'c>, receipt: &Receipt) -> Transaction<'c> {
    let is_unchanged = Check::mod_revision(&receipt.key, Is::Equal, receipt.revision);
    let transaction = transaction.when(is_unchanged);
    transaction.otherwise(Op::get(&receipt.key))
}

fn stamp(receipt: &Receipt, value: &str) -> Op {
    Op::put_with_lease(&receipt.key, value, receipt.lease)
}

impl Client {
    /// The receipt exists before its first use. Otherwise a deleted receipt would look like an unchanged one.
    async fn new_receipt(&self) -> Result<Receipt, ClientError> {
        let mut sends = 0;
        loop {
            // Each attempt has its own key, because a late put would erase a verdict.
            let expires = Instant::now() + RECEIPT_TTL;
            let session = Session::begin(self, seconds(RECEIPT_TTL)).await?;
            let (key, lease) = (format!("{RECEIPTS}{:x}", session.lease), session.lease);
            let error = match self.set_leased(&key, "", lease).await {
                Ok(revision) => {
                    return Ok(Receipt {
                        key: key.into(),
                        lease,
                        revision,
                        expires,
                    });
                }
                Err(error) => error,
            };
            sends += 1;
            if !error.cause().is_temporary() {
                drop(session.end().await);
            } else if matches!(error, WriteError::Unknown(_)) && sends < SENDS_MAX {
                continue;
            }
            return Err(match error.into_cause() {
                denied if denied.kind() == ErrorKind::PermissionDenied => {
                    let key = self.prefix.show(key);
                    let advice = "Use a view of a prefix that you can write";
                    let text = format!("cannot write the receipt {key}. {advice}: {denied}");
                    Status::permission_denied(text).into()
                }
                error => error,
            });
        }
    }

    /// Keeps asking until the receipt could have expired, or the cluster rejects the question.
    async fn inquire(&self, receipt: &Receipt) -> Verdict {
        let mut has_room = true;
        loop {
            // A delete works under a full quota. It is the second choice, because if its response is lost too, the missing
            // receipt proves nothing.
            let void = match has_room {
                true => stamp(receipt, VOID),
                false => Op::delete(&receipt.key),
            };
            let inquiry = guard(self.transaction(), receipt).then(void);
            match self.hedged(|| inquiry.clone().commit()).await {
                Ok(done) if done.succeeded => {
                    return Verdict::Void(has_room.then_some(done.revision));
                }
                Ok(failed) => {
                    return match failed.get(&receipt.key) {
                        // An older revision means that the cluster was restored.
                        Some(it) if it.mod_revision < receipt.revision => Verdict::Unknown,
                        Some(it) if it.value == APPLIED => Verdict::Applied(it.mod_revision),
                        Some(it) if it.value == VOID => Verdict::Void(Some(it.mod_revision)),
                        _ => Verdict::Unknown,
                    };
                }
                Err(error) => match error.kind() {
                    ErrorKind::QuotaFull | ErrorKind::DatabaseFull if has_room => has_room = false,
                    ErrorKind::PermissionDenied
                    | ErrorKind::Unauthenticated
                    | ErrorKind::TlsRejected => return Verdict::Unknown,
                    _ if Instant::now() > receipt.expires => return Verdict::Unknown,
                    _ => self.pause().await,
                },
            }
        }
    }
}
