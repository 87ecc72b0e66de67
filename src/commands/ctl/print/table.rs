//! Tables with borders, for the responses that are tabular.
//!
//! Making `comfy-table` print exactly what etcdctl prints would take as much code as this.

use super::answer::{Answer, EndpointHash, EndpointHealth, EndpointStatus};
use crate::go;
use quorate_base::types::HexId;
use quorate_proto::etcdserverpb::Member;

pub(super) struct Borders {
    pub(super) horizontal: &'static str,
    pub(super) vertical: char,
    /// The left, inner and right joints of the top, middle and bottom lines.
    pub(super) joints: [[&'static str; 3]; 3],
}

const ASCII: Borders = Borders {
    horizontal: "-",
    vertical: '|',
    joints: [["+"; 3]; 3],
};

pub(super) fn render(answer: &Answer) -> Option<String> {
    match answer {
        Answer::Members(response) => Some(draw(
            [
                "ID",
                "STATUS",
                "NAME",
                "PEER ADDRS",
                "CLIENT ADDRS",
                "IS LEARNER",
            ],
            response.members.iter().map(member_row).collect(),
        )),
        Answer::EndpointStatus(all) => Some(draw(
            [
                "ENDPOINT",
                "ID",
                "VERSION",
                "DB SIZE",
                "IS LEADER",
                "IS LEARNER",
                "RAFT TERM",
                "RAFT INDEX",
                "RAFT APPLIED INDEX",
                "ERRORS",
            ],
            all.iter().map(status_row).collect(),
        )),
        Answer::EndpointHealth(all) => Some(health(&ASCII, all)),
        Answer::EndpointHash(all) => Some(draw(
            ["ENDPOINT", "HASH"],
            all.iter().map(hash_row).collect(),
        )),
        Answer::Range(..)
        | Answer::Put(_)
        | Answer::Delete(_)
        | Answer::Txn(_)
        | Answer::Watch(_)
        | Answer::LeaseGrant(_)
        | Answer::LeaseRevoke(..)
        | Answer::LeaseKeepAlive(_)
        | Answer::LeaseTimeToLive(..)
        | Answer::Leases(_)
        | Answer::MemberAdd(_)
        | Answer::MemberRemove(..)
        | Answer::MemberUpdate(..)
        | Answer::MemberPromote(..)
        | Answer::Alarms(_)
        | Answer::Downgrade(..)
        | Answer::MoveLeader(..)
        | Answer::AuthStatus(_)
        | Answer::User(..)
        | Answer::Users(_)
        | Answer::Role(..)
        | Answer::Roles(_)
        | Answer::Changed(..) => None,
    }
}

pub(super) fn health(borders: &Borders, all: &[EndpointHealth]) -> String {
    let rows = all.iter().map(|health| {
        [
            health.endpoint.clone(),
            health.error.is_none().to_string(),
            go::duration(health.took),
            health.error.clone().unwrap_or_default(),
        ]
    });
    draw_with(
        borders,
        ["ENDPOINT", "HEALTH", "TOOK", "ERROR"],
        rows.collect(),
    )
}

/// A member's table row. The simple format also uses this function, `status_row` and `hash_row`.
pub(super) fn member_row(member: &Member) -> [String; 6] {
    let state = if member.name.is_empty() {
        "unstarted"
    } else {
        "started"
    };
    [
        HexId(member.id).to_string(),
        state.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

pub(super) fn status_row(of: &EndpointStatus) -> [String; 10] {
    let status = &of.status;
    let member = status.header.as_ref().map_or(0, |header| header.member_id);
    [
        of.endpoint.clone(),
        HexId(member).to_string(),
        status.version.clone(),
        go::size(status.db_size),
        (status.leader == member).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
    ]
}

pub(super) fn hash_row(of: &EndpointHash) -> [String; 2] {
    [of.endpoint.clone(), of.hash.hash.to_string()]
}

/// Draws a table with centered titles and right-aligned cells.
pub(crate) fn draw<const COLUMNS: usize>(
    titles: [&str; COLUMNS],
    rows: Vec<[String; COLUMNS]>,
) -> String {
    draw_with(&ASCII, titles, rows)
}

#[allow(
    clippy::needless_pass_by_value,
    reason = "callers have nothing else to do with the rows"
)]
pub(super) fn draw_with<const COLUMNS: usize>(
    borders: &Borders,
    titles: [&str; COLUMNS],
    rows: Vec<[String; COLUMNS]>,
) -> String {
    let length = |text: &str| text.chars().count();
    let widths: [usize; COLUMNS] = std::array::from_fn(|column| {
        let cells = rows
            .iter()
            .map(|row| length(&row[column]))
            .max()
            .unwrap_or(0);
        cells.max(length(titles[column]))
    });
    let [mut text, middle, bottom] = borders.joints.map(|[left, inner, right]| {
        let lines = widths.map(|width| borders.horizontal.repeat(width + 2));
        format!("{left}{}{right}\n", lines.join(inner))
    });
    let bar = borders.vertical;
    text.push(bar);
    for (title, width) in titles.iter().zip(widths) {
        let gap = width - length(title);
        let left = gap / 2;
        let (before, behind) = (" ".repeat(left), " ".repeat(gap - left));
        text.push_str(&format!(" {before}{title}{behind} {bar}"));
    }
    text.push('\n');
    text.push_str(&middle);
    for row in &rows {
        text.push(bar);
        for (cell, width) in row.iter().zip(widths) {
            let gap = " ".repeat(width - length(cell));
            text.push_str(&format!(" {gap}{cell} {bar}"));
        }
        text.push('\n');
    }
    text.push_str(&bottom);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_matches_etcdctl() {
        let row = |endpoint: &str, health: &str, took: &str, error: &str| {
            [endpoint, health, took, error].map(str::to_owned)
        };
        let rows = vec![
            row("127.0.0.1:21979", "true", "2.034031ms", ""),
            row(
                "127.0.0.1:1",
                "false",
                "1.001215503s",
                "context deadline exceeded",
            ),
        ];
        let expected = "\
+-----------------+--------+--------------+---------------------------+
|    ENDPOINT     | HEALTH |     TOOK     |           ERROR           |
+-----------------+--------+--------------+---------------------------+
| 127.0.0.1:21979 |   true |   2.034031ms |                           |
|     127.0.0.1:1 |  false | 1.001215503s | context deadline exceeded |
+-----------------+--------+--------------+---------------------------+
";
        assert_eq!(
            draw(["ENDPOINT", "HEALTH", "TOOK", "ERROR"], rows),
            expected
        );
    }
}
