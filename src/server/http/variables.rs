//! `/debug/vars`: the variables of etcd's `expvar` page that apply here. Go's memory statistics are omitted.

use super::response;
use crate::api::HttpBody;
use http::{Response, StatusCode};
use quorate_base::env::process;
use quorate_base::types::HexId;
use quorate_node::Node;
use quorate_raft::Role;
use serde_json::{Map, Value, json};

pub(super) fn page(node: &Node) -> Response<HttpBody> {
    let mut variables = vec![("cmdline", json!(without_secrets(process::command_line())))];
    if let Ok(usage) = process::usage() {
        variables.push(("file_descriptor_limit", json!(usage.open_files_max)));
    }
    variables.push(("raft.status", raft_status(node)));
    let lines = variables
        .iter()
        .map(|(name, value)| format!("\"{name}\": {value}"));
    let lines: Vec<String> = lines.collect();
    let text = format!("{{\n{}\n}}\n", lines.join(",\n"));
    response::whole(StatusCode::OK, response::JSON_UTF8, text)
}

/// Flags whose values must be hidden from readers of this page.
const SECRETS: [&str; 4] = [
    "discovery-password",
    "discovery-token",
    "discovery-user",
    "initial-cluster-token",
];

fn without_secrets(arguments: Vec<String>) -> Vec<String> {
    let is_secret =
        |flag: &str| flag.starts_with('-') && SECRETS.contains(&flag.trim_start_matches('-'));
    let mut hides_next = false;
    let shown = arguments.into_iter().map(|argument| {
        let hides = std::mem::replace(&mut hides_next, is_secret(&argument));
        match argument.split_once('=') {
            _ if hides => "...".to_owned(),
            Some((flag, _)) if is_secret(flag) => format!("{flag}=..."),
            _ => argument,
        }
    });
    shown.collect()
}

fn raft_status(node: &Node) -> Value {
    let status = node.replica.raft_status();
    let hex = |id| HexId(id).to_string();
    let state = match status.role {
        Role::Leader => "StateLeader",
        Role::Candidate => "StateCandidate",
        Role::Follower | Role::Learner | Role::Stopped => "StateFollower",
    };
    let progress = status.matched.iter().map(|(id, at)| {
        let matched = at.map_or(0, |at| at.index);
        (hex(*id), json!({ "match": matched }))
    });
    json!({
        "id": hex(node.replica.identity.member_id),
        "term": status.term,
        "vote": hex(status.saved_vote.node),
        "commit": status.committed.map_or(0, |at| at.index),
        "lead": hex(status.leader.unwrap_or(0)),
        "raftState": state,
        "applied": status.applied.map_or(0, |at| at.index),
        "progress": progress.collect::<Map<String, Value>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_passwords_are_hidden() {
        let shown = |line: &str| without_secrets(line.split(' ').map(str::to_owned).collect());
        let line = "quorate serve --name=a --discovery-user=u:s3cret -discovery-password s3cret --pre-vote";
        let hidden =
            "quorate serve --name=a --discovery-user=... -discovery-password ... --pre-vote";
        assert_eq!(shown(line).join(" "), hidden);
    }
}
