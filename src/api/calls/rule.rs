//! Who may make a call, and which members answer it. What is written is judged once more where it is applied.

use crate::api::messages::status::is_unserved;
use crate::rights::{Refusal, Rights};
use crate::state_machine::Caller;
use tonic::Status;

/// Who may make a call where authentication is on. Each has a rule: without it there is no line for it in [`dispatch`](crate::api::dispatch).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::api) enum Rule {
    /// Everybody, and a token is not even looked at.
    Anybody,
    /// The call judges by what it asks for; a wrong token is refused before.
    ByContent,
    /// The same, of a service that is a client of the others in etcd and passes on their refusals without a code.
    PassedOn,
    /// Whoever says who it is.
    Named,
    /// Who may do everything.
    Root,
}

/// Which calls a learner answers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::api) enum Learner {
    Never,
    /// The call looks for itself.
    Itself,
}

impl Rule {
    pub(super) fn allows(self, rights: &Rights, caller: &Caller) -> Result<(), Refusal> {
        match self {
            Self::Anybody | Self::ByContent | Self::PassedOn => Ok(()),
            Self::Named => rights.of(caller).map(drop),
            Self::Root => rights.root_only(caller),
        }
    }

    /// Whether nothing more is asked of a caller that the rule allows.
    pub(super) fn decides(self) -> bool {
        match self {
            Self::Anybody | Self::Named | Self::Root => true,
            Self::ByContent | Self::PassedOn => false,
        }
    }

    /// A refusal as such a call says it.
    pub(in crate::api) fn said(self, status: Status) -> Status {
        match self {
            Self::PassedOn if is_unserved(&status) => status,
            Self::PassedOn => Status::unknown(status.message()),
            Self::Anybody | Self::ByContent | Self::Named | Self::Root => status,
        }
    }
}
