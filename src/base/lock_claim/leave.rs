//! Takes a key out of its queue when its call gives up.

use super::{Claim, Seen, Withdrawal};
use crate::canary::{Canary, planted};
use crate::types::Revision;

/// What a contender knows about other calls that use its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Company {
    /// They could be at any member.
    Unknown,
    /// Another call waits with the key, or has won with it.
    Present,
    /// No other call used the key after it was read in this state. A later call has to rewrite it before it can win.
    Absent(Option<Seen>),
}

/// A contender's access to its key. Each write takes effect only if the key's mod revision is still `at`, so it is safe
/// to repeat, and safe to apply at any later time.
pub trait Leaver: Sync {
    type Error;

    fn company(&self) -> impl Future<Output = Result<Company, Self::Error>> + Send;

    /// Returns whether the key was deleted.
    fn delete(&self, at: Revision) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Attaches the key to a new lease with the shortest TTL. Returns `false` if there is no room for that. Only a
    /// contender whose company can be unknown needs this.
    fn let_expire(&self, _at: Revision) -> impl Future<Output = Result<bool, Self::Error>> + Send {
        async { Ok(false) }
    }
}

/// Withdraws the key, if the [rules](super) allow that. After an error, call it again.
pub async fn leave<L: Leaver>(claim: Claim, key: &L) -> Result<(), L::Error> {
    loop {
        let company = key.company().await?;
        let at = match claim.withdrawal(company) {
            None => return Ok(()),
            Some(Withdrawal::Delete(at)) => at,
            Some(Withdrawal::LetExpire(at)) => {
                if key.let_expire(at).await? || planted(Canary::LeavingNeedsRoom) {
                    return Ok(());
                }
                at
            }
        };
        // A key that has changed belongs to another call, unless there is none. Then a delayed write has changed it.
        if key.delete(at).await? || company == Company::Unknown {
            return Ok(());
        }
    }
}
