//! The default format on a terminal, where it differs from what scripts get: headings, and members by name.

use super::answer::{Answer, EndpointStatus};
use crate::go;
use crate::terminal::{columns, word};
use quorate_base::types::HexId;
use quorate_proto::etcdserverpb::{AlarmMember, Member};

/// The members whose names are known, and the IDs of the replicas.
#[derive(Default)]
pub(crate) struct Names(pub(crate) Vec<Member>, pub(crate) Vec<u64>);

impl Names {
    /// Empty for a member that is unknown, or has never started.
    fn name(&self, id: u64) -> String {
        let member = self.0.iter().find(|it| it.id == id && !it.name.is_empty());
        member.map_or_else(String::new, |it| word(it.name.as_bytes()))
    }

    /// A member in a sentence, such as `n1 (8e9e05c52164694d)`.
    pub(crate) fn label(&self, id: u64) -> String {
        match self.name(id).as_str() {
            "" => HexId(id).to_string(),
            name => format!("{name} ({})", HexId(id)),
        }
    }

    /// Rewrites an alarm in a member's status, which has a decimal ID. Other errors stay as they are.
    fn error(&self, text: &str) -> String {
        let alarm = || {
            let (id, kind) = text.strip_prefix("memberID:")?.split_once("alarm:")?;
            Some(format!(
                "{} on {}",
                kind.trim(),
                self.label(id.trim().parse().ok()?)
            ))
        };
        alarm().unwrap_or_else(|| text.to_owned())
    }

    /// Returns `None` if the simple format is good as it is.
    pub(crate) fn render(&self, answer: &Answer) -> Option<String> {
        Some(match answer {
            Answer::Members(response) => {
                let mut rows =
                    Vec::from_iter(response.members.iter().map(|it| member_row(it, &self.1)));
                rows.sort();
                columns(["NAME", "ID", "ROLE", "PEER URLS", "CLIENT URLS"], rows)
            }
            Answer::EndpointStatus(all) => columns(
                [
                    "NAME", "ID", "ENDPOINT", "ROLE", "VERSION", "SIZE", "REVISION", "TERM",
                    "INDEX", "APPLIED", "ERRORS",
                ],
                all.iter().map(|it| self.status_row(it)),
            ),
            Answer::EndpointHash(all) => columns(
                ["NAME", "ENDPOINT", "HASH"],
                all.iter().map(|it| {
                    let name = self.name(it.hash.header.unwrap_or_default().member_id);
                    [name, it.endpoint.clone(), it.hash.hash.to_string()]
                }),
            ),
            Answer::Alarms(response) => {
                let row = |it: &AlarmMember| {
                    [
                        it.alarm().as_str_name().to_owned(),
                        self.label(it.member_id),
                    ]
                };
                // Only the result of `alarm disarm` has no header.
                let heading = response.header.map_or("DISARMED", |_| "ALARM");
                columns([heading, "MEMBER"], response.alarms.iter().map(row))
            }
            Answer::MemberRemove(_, id) => format!("Member {} removed\n", self.label(*id)),
            Answer::MemberUpdate(_, id) => format!("Member {} updated\n", self.label(*id)),
            Answer::MemberPromote(_, id) => format!("Member {} promoted\n", self.label(*id)),
            Answer::MoveLeader(_, from, to) => {
                let (from, to) = (self.label(*from), self.label(*to));
                format!("Leadership transferred from {from} to {to}\n")
            }
            _ => return None,
        })
    }

    fn status_row(&self, of: &EndpointStatus) -> [String; 11] {
        let (status, header) = (&of.status, of.status.header.unwrap_or_default());
        let role = match status.is_learner {
            true if self.1.contains(&header.member_id) => "replica",
            true => "learner",
            false if status.leader == header.member_id => "leader",
            false => "follower",
        };
        [
            self.name(header.member_id),
            HexId(header.member_id).to_string(),
            of.endpoint.clone(),
            role.to_owned(),
            status.version.clone(),
            go::size(status.db_size),
            header.revision.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            Vec::from_iter(status.errors.iter().map(|it| self.error(it))).join(", "),
        ]
    }
}

/// Leaves out etcdctl's "started", which people read as "running".
fn member_row(member: &Member, replicas: &[u64]) -> [String; 5] {
    let name = match member.name.as_str() {
        "" => "(never started)".to_owned(),
        name => word(name.as_bytes()),
    };
    let role = match member.is_learner {
        true if replicas.contains(&member.id) => "replica",
        true => "learner",
        false => "voter",
    };
    [
        name,
        HexId(member.id).to_string(),
        role.to_owned(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_in_a_status_name_their_member() {
        let names = Names(
            vec![Member {
                id: 255,
                name: "n1".to_owned(),
                ..Member::default()
            }],
            Vec::new(),
        );
        assert_eq!(
            names.error("memberID:255 alarm:NOSPACE "),
            "NOSPACE on n1 (ff)"
        );
        assert_eq!(names.error("memberID:16  alarm:CORRUPT"), "CORRUPT on 10");
        assert_eq!(names.error("no leader"), "no leader");
    }
}
