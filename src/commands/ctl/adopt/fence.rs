//! The CORRUPT alarm that makes the old cluster reject writes.
//!
//! An alarm carries a member ID, and each run makes up a unique one for its alarm. So a run that fails cannot clear the
//! alarm of another run, earlier or later, whose cutover succeeded.

use crate::outcome::Failure;
use crate::session::Session;
use crate::session::retry::retry;
use quorate_client::{Client, ClientError};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType};

pub(super) struct Fence<'c> {
    pub(super) old: &'c Client,
    pub(super) member_id: u64,
    pub(super) session: &'c Session,
}

/// The command that lets the old cluster accept writes again.
pub(super) fn disarm_command(old: &Session) -> String {
    old.global.command(["alarm", "disarm"])
}

impl Fence<'_> {
    pub(super) async fn raise(&self) -> Result<(), ClientError> {
        self.send(AlarmAction::Activate).await.map(drop)
    }

    /// Clears the alarm after a failed cutover, and adds the outcome to the error message.
    pub(super) async fn clear(&self, failure: Failure) -> Failure {
        let remaining = async {
            self.send(AlarmAction::Deactivate).await?;
            self.send(AlarmAction::Get).await
        };
        let outcome = match remaining.await {
            Ok(remaining) if remaining.alarms.is_empty() => "accepts writes again".to_owned(),
            Ok(_) => "still rejects writes, because it has another CORRUPT alarm, for example \
                      from another cutover"
                .to_owned(),
            Err(error) => format!(
                "still rejects writes, because its alarm could not be cleared: {error}; run `{}`",
                disarm_command(self.session)
            ),
        };
        let text = format!("{} (the old cluster {outcome})", failure.text);
        Failure { text, ..failure }
    }

    async fn send(&self, action: AlarmAction) -> Result<AlarmResponse, ClientError> {
        let request = AlarmRequest {
            action: action.into(),
            member_id: self.member_id,
            alarm: AlarmType::Corrupt.into(),
        };
        retry(|| self.old.alarm(request)).await
    }
}
