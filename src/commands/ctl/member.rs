//! `member add|remove|update|promote|demote|swap|list`.

use super::options::MemberCommand;
use super::outcome::{Done, Failure};
use super::print::{Answer, Format};
use super::session::Session;
use super::{kv, roster, terminal};
use quorate_base::config::has_possible_host;
use quorate_base::shell;
use quorate_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberPromoteRequest, MemberPromoteResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use quorate_proto::quorate::{DemoteRequest, SwapRequest};
use std::slice;

pub(super) async fn run(session: &Session, command: &MemberCommand) -> Result<Done, Failure> {
    match command {
        MemberCommand::Add {
            arguments,
            peer_urls,
            learner,
            replica,
        } => add(session, arguments, peer_urls, *learner, *replica).await,
        MemberCommand::Remove { arguments } => {
            let id = member(session, arguments).await?;
            session.must_print(&Answer::MemberRemove(MemberRemoveResponse::default(), id))?;
            let request = MemberRemoveRequest { id };
            let response = session.client().await?.member_remove(request).await?;
            session.print(&Answer::MemberRemove(response, id))
        }
        MemberCommand::Update {
            arguments,
            peer_urls,
        } => {
            let id = member(session, arguments).await?;
            let peer_ur_ls = urls(peer_urls)?;
            session.must_print(&Answer::MemberUpdate(MemberUpdateResponse::default(), id))?;
            let request = MemberUpdateRequest { id, peer_ur_ls };
            let response = session.client().await?.member_update(request).await?;
            session.print(&Answer::MemberUpdate(response, id))
        }
        MemberCommand::Promote { arguments } => {
            let id = member(session, arguments).await?;
            session.must_print(&Answer::MemberPromote(MemberPromoteResponse::default(), id))?;
            let request = MemberPromoteRequest { id };
            let response = session.client().await?.member_promote(request).await?;
            session.print(&Answer::MemberPromote(response, id))
        }
        MemberCommand::Demote { member: typed } => {
            let id = member(session, slice::from_ref(typed)).await?;
            session.must_print(&Answer::changed(None, ""))?;
            let response = session
                .client()
                .await?
                .member_demote(DemoteRequest { id })
                .await?;
            let name = session.names.borrow().label(id);
            session.print(&Answer::changed(
                response.header,
                format!("Member {name} is a replica"),
            ))
        }
        MemberCommand::Swap { old, new } => {
            let old = member(session, slice::from_ref(old)).await?;
            let new = member(session, slice::from_ref(new)).await?;
            session.must_print(&Answer::changed(None, ""))?;
            let response = session
                .client()
                .await?
                .member_swap(SwapRequest { old, new })
                .await?;
            let [old, new] = [old, new].map(|it| session.names.borrow().label(it));
            let sentence = format!("Member {new} is a voter, and {old} is a replica");
            session.print(&Answer::changed(response.header, sentence))
        }
        MemberCommand::List { consistency, .. } => {
            let is_local = kv::is_serializable(consistency)?;
            let client = session.client().await?;
            let (response, error) = match is_local {
                true => (client.member_list(roster::LOCAL).await?, None),
                false => roster::list(session, client).await?,
            };
            if response.members.iter().any(|it| it.is_learner) {
                roster::learn_names(session, client).await;
            }
            Ok(Done {
                failure: error.map(Failure::from),
                ..session.print(&Answer::Members(response))?
            })
        }
    }
}

async fn add(
    session: &Session,
    arguments: &[String],
    peer_urls: &str,
    is_learner: bool,
    is_replica: bool,
) -> Result<Done, Failure> {
    let name = match arguments {
        [name] => name,
        [] => return Err(Failure::bad_arguments("member name not provided")),
        _ => {
            let mut text = "too many arguments".to_owned();
            for url in arguments {
                if url.to_lowercase().starts_with("http") {
                    text.push_str(&format!(", did you mean --peer-urls={}", shell::word(url)));
                }
            }
            return Err(Failure::bad_arguments(text));
        }
    };
    let peer_ur_ls = urls(peer_urls)?;
    session.must_print(&Answer::MemberAdd(MemberAddResponse::default()))?;
    let client = session.client().await?;
    let request = MemberAddRequest {
        peer_ur_ls,
        is_learner,
    };
    let response = client.member_add_named(name, request, is_replica).await?;
    let id = response.member.as_ref().map_or(0, |member| member.id);
    // Use the member list from this response. Another request could hang, because the cluster may have no quorum until
    // the new member starts.
    let members = response.members.clone();
    let mut done = session.print(&Answer::MemberAdd(response))?;
    if session.format == Format::Simple {
        let variables = variables(name, peer_urls, id, &members);
        done.stdout.extend_from_slice(variables.as_bytes());
    }
    Ok(done)
}

/// The environment variables to start the new member with.
fn variables(name: &str, peer_urls: &str, id: u64, members: &[Member]) -> String {
    let of = |member: &Member| {
        let known = if member.id == id { name } else { &member.name };
        let peers = member.peer_ur_ls.iter();
        peers
            .map(|url| format!("{known}={url}"))
            .collect::<Vec<_>>()
    };
    let cluster: Vec<String> = members.iter().flat_map(of).collect();
    // Keep each value on one line and quote it, because people filter these lines with grep and pass them to a shell.
    let quote = |text: &str| shell::double_quoted(&terminal::one_line(text.as_bytes()));
    format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        quote(name),
        quote(&cluster.join(",")),
        quote(peer_urls)
    )
}

/// The ID of the member that the only argument refers to.
async fn member(session: &Session, arguments: &[String]) -> Result<u64, Failure> {
    let [typed] = arguments else {
        return Err(Failure::bad_arguments("member ID is not provided"));
    };
    let invalid = |why| format!("bad member ID arg ({why}), expecting ID in Hex");
    roster::find(session, typed, invalid).await
}

/// Validates peer URLs before sending them, as etcd's client does.
fn urls(text: &str) -> Result<Vec<String>, Failure> {
    if text.is_empty() {
        return Err(Failure::bad_arguments("member peer urls not provided"));
    }
    let urls: Vec<String> = text.split(',').map(str::to_owned).collect();
    for url in &urls {
        let url = url.trim();
        let is_known = |scheme| matches!(scheme, "http" | "https" | "unix" | "unixs");
        let (scheme, rest) = match url.split_once("://") {
            Some((scheme, rest)) if is_known(scheme) => (scheme, rest),
            _ => {
                let expected = "URL scheme must be http, https, unix, or unixs";
                return Err(Failure::error(format!("{expected}: {url}")));
            }
        };
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        if scheme.starts_with("http") && !has_port(host) {
            let expected = "URL address does not have the form \"host:port\"";
            return Err(Failure::error(format!("{expected}: {url}")));
        }
        if !has_possible_host(url) {
            return Err(Failure::error(format!("URL has an invalid host: {url:?}")));
        }
        if !path.is_empty() || rest.ends_with('/') {
            return Err(Failure::error(format!(
                "URL must not contain a path: {url}"
            )));
        }
    }
    Ok(urls)
}

fn has_port(host: &str) -> bool {
    host.rsplit_once(':').is_some_and(|(host, port)| {
        !port.contains(']') && (!host.contains(':') || host.ends_with(']'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_validated_like_etcds_client() {
        for good in ["http://h:1", "https://[::1]:2380", "http://a:1,http://b:2"] {
            assert!(urls(good).is_ok(), "{good}");
        }
        for (bad, text) in [
            ("bad", "URL scheme must be http, https, unix, or unixs: bad"),
            (
                "http://h",
                "URL address does not have the form \"host:port\": http://h",
            ),
            ("http://h:1/x", "URL must not contain a path: http://h:1/x"),
            ("", "member peer urls not provided"),
        ] {
            assert_eq!(urls(bad).unwrap_err().text, text);
        }
    }

    #[test]
    fn member_add_prints_the_initial_cluster_variables() {
        let member = |id, name: &str, url: &str| Member {
            id,
            name: name.to_owned(),
            peer_ur_ls: vec![url.to_owned()],
            ..Member::default()
        };
        let members = [member(1, "", "http://b:1"), member(2, "a", "http://a:1")];
        assert_eq!(
            variables("b", "http://b:1", 1, &members),
            "\nETCD_NAME=\"b\"\nETCD_INITIAL_CLUSTER=\"b=http://b:1,a=http://a:1\"\n\
             ETCD_INITIAL_ADVERTISE_PEER_URLS=\"http://b:1\"\n\
             ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
        );
    }
}
