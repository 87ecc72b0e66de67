//! The member list: finds a member by its name, and lists the members even if the cluster has no quorum.

use super::outcome::Failure;
use super::print::Names;
use super::session::Session;
use super::{go, terminal};
use quorate_base::types::NameTag;
use quorate_client::{Client, ClientError};
use quorate_proto::etcdserverpb::{Member, MemberListRequest, MemberListResponse};

const CURRENT: MemberListRequest = MemberListRequest { linearizable: true };
/// One member's own list, which needs no quorum.
pub(super) const LOCAL: MemberListRequest = MemberListRequest {
    linearizable: false,
};

/// The current members. If there is no quorum and stdout is a terminal, returns one member's own list along with the
/// error.
///
/// The command must still fail then, because scripts use it to wait for a quorum.
pub(super) async fn list(
    session: &Session,
    client: &Client,
) -> Result<(MemberListResponse, Option<ClientError>), ClientError> {
    let error = match client.member_list(CURRENT).await {
        Ok(response) => return Ok((response, None)),
        Err(error) if error.is_passing() && session.dial_log.is_connected() => error,
        Err(error) => return Err(error),
    };
    if !terminal::is_stdout() {
        session.advise("with --consistency s, `member list` needs no quorum.");
        return Err(error);
    }
    let Ok(response) = client.member_list(LOCAL).await else {
        return Err(error);
    };
    session.advise("this list comes from a single member, and can be out of date.");
    Ok((response, Some(error)))
}

/// Fetches the members' names and roles if the output will show them. If that fails, it shows only IDs.
pub(super) async fn learn_names(session: &Session, client: &Client) {
    if session.is_friendly()
        && let Ok(response) = client.member_roles(LOCAL).await
    {
        let members = response.list.unwrap_or_default().members;
        session.names.replace(Names(members, response.replicas));
    }
}

/// The member that an argument refers to. As in etcdctl, a hex number is an ID. But if no member has that ID and one
/// has that name, such as `db1`, it is a name. `invalid` turns Go's parse error into etcdctl's message.
pub(super) async fn find(
    session: &Session,
    typed: &str,
    invalid: fn(String) -> String,
) -> Result<u64, Failure> {
    let why = match go::parse_hexadecimal(typed) {
        Ok(id) => {
            let listed = session.client().await?.member_list(LOCAL).await;
            let members = listed.map(|it| it.members).unwrap_or_default();
            let meant = match named(&members, typed)[..] {
                [named] if members.iter().all(|it| it.id != id) => named,
                _ => id,
            };
            session.names.replace(Names(members, Vec::new()));
            return Ok(meant);
        }
        // A script's unset variable must not match a member that has no name yet.
        Err(why) if typed.is_empty() => return Err(Failure::bad_arguments(invalid(why))),
        Err(why) => why,
    };
    let names = Names(
        session.client().await?.member_list(CURRENT).await?.members,
        Vec::new(),
    );
    let text = match named(&names.0, typed)[..] {
        [id] => {
            session.names.replace(names);
            return Ok(id);
        }
        [] if terminal::is_stderr() => format!("no member is named {typed:?}"),
        [] => invalid(why),
        _ => format!("several members are named {typed:?}, so use an ID"),
    };
    let all = Vec::from_iter(names.0.iter().map(|it| names.label(it.id)));
    session.advise(format!("the members are {}.", all.join(", ")));
    Err(Failure::bad_arguments(text))
}

/// A member that has never started has no name in the list, but its ID can show the name that it was added with.
fn named(members: &[Member], name: &str) -> Vec<u64> {
    let found = members.iter().filter(|member| match member.name.as_str() {
        "" => NameTag::of(name).added_to(member.id) == member.id,
        own => own == name,
    });
    found.map(|member| member.id).collect()
}
