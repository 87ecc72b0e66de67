//! `alarm list|disarm`.

use super::options::AlarmCommand;
use super::outcome::{Done, Failure};
use super::print::Answer;
use super::roster;
use super::session::Session;
use quorate_client::{Client, ClientError};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType};

pub(super) async fn run(session: &Session, command: &AlarmCommand) -> Result<Done, Failure> {
    let (name, arguments) = match command {
        AlarmCommand::Disarm { arguments } => ("disarm", arguments),
        AlarmCommand::List { arguments } => ("list", arguments),
    };
    if !arguments.is_empty() {
        return Err(Failure::bad_arguments(format!(
            "alarm {name} command accepts no arguments"
        )));
    }
    session.must_print(&Answer::Alarms(AlarmResponse::default()))?;
    let client = session.client().await?;
    let alarms = match command {
        AlarmCommand::List { .. } => list(client).await?,
        AlarmCommand::Disarm { .. } => disarm(client).await?,
    };
    roster::learn_names(session, client).await;
    session.print(&Answer::Alarms(alarms))
}

async fn list(client: &Client) -> Result<AlarmResponse, ClientError> {
    let request = AlarmRequest {
        action: AlarmAction::Get.into(),
        member_id: 0,
        alarm: AlarmType::None.into(),
    };
    client.alarm(request).await
}

/// Disarms the alarms one by one. Like etcd's client, it returns the disarmed alarms without a header.
async fn disarm(client: &Client) -> Result<AlarmResponse, ClientError> {
    let mut disarmed = AlarmResponse::default();
    for alarm in list(client).await?.alarms {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let answer = client.alarm(request).await?;
        disarmed.alarms.extend(answer.alarms);
    }
    Ok(disarmed)
}
