//! `upgrade status|hold|finish`.

use super::options::UpgradeCommand;
use super::outcome::{Done, Failure};
use super::print::Format;
use super::session::Session;
use super::terminal::{columns, one_line};
use super::upgraded::ask_upgraded;
use quorate_client::{Client, ClientError};
use quorate_node::{MemberBuild, UpgradeOverview};
use quorate_proto::quorate::{UpgradeRequest, UpgradeResponse};

pub(super) async fn run(session: &Session, command: UpgradeCommand) -> Result<Done, Failure> {
    if matches!(session.format, Format::Fields | Format::Protobuf) {
        return Err(Failure::bad_feature("upgrade prints only text or -w json"));
    }
    let call = async |client: &Client| ask(client, command).await;
    let json = ask_upgraded(session, "upgrade", session.client().await?, call)
        .await?
        .json;
    if session.format == Format::Json {
        return Ok(Done::text(json + "\n"));
    }
    let overview: UpgradeOverview = serde_json::from_str(&json)
        .map_err(|error| Failure::error(format!("unreadable response: {error}")))?;
    let mut text = one_line(overview.status.summary.as_bytes()) + "\n";
    if !overview.members.is_empty() {
        let titles = ["MEMBER", "ID", "VERSION", "COMMIT", "SUPPORTS"];
        text += &format!("\n{}", columns(titles, overview.members.iter().map(row)));
    }
    Ok(Done::text(text))
}

async fn ask(client: &Client, command: UpgradeCommand) -> Result<UpgradeResponse, ClientError> {
    match command {
        UpgradeCommand::Status => client.upgrade_status(UpgradeRequest {}).await,
        UpgradeCommand::Hold => client.upgrade_hold(UpgradeRequest {}).await,
        UpgradeCommand::Finish => client.upgrade_finish(UpgradeRequest {}).await,
    }
}

fn row(member: &MemberBuild) -> [String; 5] {
    let level = member.supported_level.map(|it| format!("level {it}"));
    let cells = [
        Some(member.name.as_str()),
        Some(member.id.as_str()),
        member.version.as_deref(),
        member.commit.as_deref(),
        Some(level.as_deref().unwrap_or("no response")),
    ];
    cells.map(|cell| one_line(cell.unwrap_or("-").as_bytes()))
}
