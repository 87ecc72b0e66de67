//! Checks whether a write fits into the quotas of its prefixes before it is proposed, so that a runaway writer's
//! commands stay out of the log. Apply has the final say.

use super::command::{Command, Operation, Put};
use super::txn::{admit_puts, chosen_operations, puts_among};
use crate::mvcc::{Error, Purpose, Quotas, ReadView, Refusal, RequestError};
use bytes::Bytes;

/// Whether the command's puts could exceed a quota, counting the puts of all branches. Reads no keys.
pub fn may_exceed(quotas: &Quotas, command: &Command) -> bool {
    fn collect<'c>(operation: &'c Operation, puts: &mut Vec<&'c Put>) {
        match operation {
            Operation::Put(put) => puts.push(put),
            Operation::Txn(txn) => {
                (txn.success.iter().chain(&txn.failure)).for_each(|it| collect(it, puts));
            }
            Operation::Range(_) | Operation::DeleteRange(_) => {}
        }
    }
    let exceeds = |puts: &[&Put]| admit_puts(quotas, Purpose::Write, puts, |_| Ok(0)).is_err();
    match command {
        Command::Put(put) => exceeds(&[put]),
        Command::Txn(txn) => {
            let mut puts = Vec::new();
            (txn.success.iter().chain(&txn.failure)).for_each(|it| collect(it, &mut puts));
            exceeds(&puts)
        }
        _ => false,
    }
}

/// The refusal that the command would get if it were applied to this view.
pub fn refused(view: &ReadView<'_>, command: &Command) -> Result<Option<Refusal>, Error> {
    let (purpose, puts) = match command {
        Command::Put(put) => (Purpose::Write, vec![put]),
        Command::Txn(txn) => (
            txn.purpose(view.head().level),
            puts_among(&chosen_operations(view, txn)?),
        ),
        _ => return Ok(None),
    };
    let value_bytes = |key: &Bytes| Ok(view.source().get(key)?.map_or(0, |it| it.1.len()));
    let admitted = admit_puts(view.quotas(), purpose, &puts, value_bytes);
    admitted.err().map(RequestError::into_refusal).transpose()
}
