//! `upgrade status|hold|finish`.

use super::extension::explain;
use super::options::UpgradeCommand;
use super::outcome::{Done, Failure};
use super::print::Format;
use super::session::Session;
use super::terminal::{columns, one_line};
use quorate_client::Client;
use quorate_node::{MemberBuild, UpgradeOverview};
use quorate_proto::quorate::UpgradeRequest;

pub(super) async fn run(session: &Session, command: UpgradeCommand) -> Result<Done, Failure> {
    if matches!(session.format, Format::Fields | Format::Protobuf) {
        return Err(Failure::bad_feature("upgrade prints only text or -w json"));
    }
    let json = ask_newest(session, command).await?;
    if session.format == Format::Json {
        return Ok(Done::text(json + "\n"));
    }
    let overview = parse(&json)?;
    let mut text = one_line(overview.status.summary.as_bytes()) + "\n";
    if !overview.members.is_empty() {
        let titles = ["MEMBER", "ID", "VERSION", "COMMIT", "SUPPORTS"];
        text += &format!("\n{}", columns(titles, overview.members.iter().map(row)));
    }
    Ok(Done::text(text))
}

/// Sends the command to a member of the newest release in the cluster. A member of the previous release doesn't know the
/// next feature level, so it would report that the upgrade is complete.
async fn ask_newest(session: &Session, command: UpgradeCommand) -> Result<String, Failure> {
    let client = session.client().await?;
    let first = ask(session, client, UpgradeCommand::Status).await?;
    let members = parse(&first)?.members;
    let levels = || members.iter().filter_map(|it| it.supported_level);
    let newest = levels().max();
    let is_mixed = levels().min() != newest;
    let mut silent = String::new();
    if is_mixed {
        // `client` can reach another member with each call, so use one client for each endpoint.
        for endpoint in &session.global.endpoints {
            let client = session.client_of(endpoint)?;
            let Ok(status) = ask(session, &client, UpgradeCommand::Status).await else {
                silent += &format!("; {endpoint} did not respond");
                continue;
            };
            if Some(parse(&status)?.status.supported_level) >= newest {
                return match command {
                    UpgradeCommand::Status => Ok(status),
                    _ => ask(session, &client, command).await,
                };
            }
        }
    }
    match command {
        UpgradeCommand::Status => Ok(first),
        _ if is_mixed => Err(Failure::error(format!(
            "every endpoint that responded runs the previous release: add an upgraded member's own address to --endpoints{silent}"
        ))),
        _ => ask(session, client, command).await,
    }
}

/// Returns the response's JSON.
async fn ask(
    session: &Session,
    client: &Client,
    command: UpgradeCommand,
) -> Result<String, Failure> {
    let response = match command {
        UpgradeCommand::Status => client.upgrade_status(UpgradeRequest {}).await,
        UpgradeCommand::Hold => client.upgrade_hold(UpgradeRequest {}).await,
        UpgradeCommand::Finish => client.upgrade_finish(UpgradeRequest {}).await,
    };
    Ok(response.map_err(|it| explain(session, "upgrade", it))?.json)
}

fn parse(json: &str) -> Result<UpgradeOverview, Failure> {
    serde_json::from_str(json)
        .map_err(|error| Failure::error(format!("unreadable response: {error}")))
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
