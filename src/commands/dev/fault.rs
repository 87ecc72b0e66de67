//! What `POST /dev/fault` can do to a member or a link.

use serde::Deserialize;

/// Stands for the current leader in a request.
pub(super) const LEADER: &str = "leader";

/// A fault to inject, or its repair. Members are identified by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill(usize),
    Restart(usize),
    Pause(usize),
    Resume(usize),
    /// Kills a member, damages its log, and starts it again.
    Damage(usize),
    /// Kills a member for good, and deletes its data.
    Destroy(usize),
    /// Cuts all of a member's links, in both directions.
    Cut(usize),
    Heal(usize),
    /// Cuts the link between two members, or restores it if it is cut.
    ToggleLink(usize, usize),
    HealAll,
}

/// The request body. Members are given by ID, by name, or as [`LEADER`].
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Asked {
    pub(super) fault: String,
    #[serde(default)]
    pub(super) member: String,
    #[serde(default)]
    pub(super) other: String,
}

impl Fault {
    /// The members that it names.
    pub(super) fn members(self) -> Vec<usize> {
        match self {
            Self::Kill(member)
            | Self::Restart(member)
            | Self::Pause(member)
            | Self::Resume(member)
            | Self::Damage(member)
            | Self::Destroy(member)
            | Self::Cut(member)
            | Self::Heal(member) => vec![member],
            Self::ToggleLink(a, b) => vec![a, b],
            Self::HealAll => Vec::new(),
        }
    }

    /// Whether a request needs to know the leader.
    pub(super) fn names_leader(body: &[u8]) -> bool {
        serde_json::from_slice(body).is_ok_and(|asked: Asked| {
            asked.fault != "heal-all" && (asked.member == LEADER || asked.other == LEADER)
        })
    }

    /// Reads the body of a request. `find` looks a member up by name or ID. The error is a message for the client.
    pub(super) fn read(body: &[u8], find: impl Fn(&str) -> Option<usize>) -> Result<Self, String> {
        let asked: Asked = serde_json::from_slice(body)
            .map_err(|error| format!("invalid request body: {error}"))?;
        let find = |word: &str| {
            find(word).ok_or_else(|| {
                format!(
                    "unknown member {word:?}: use a name such as n1, a member ID, or {LEADER:?}"
                )
            })
        };
        let member = || find(&asked.member);
        Ok(match asked.fault.as_str() {
            "kill" => Self::Kill(member()?),
            "restart" => Self::Restart(member()?),
            "pause" => Self::Pause(member()?),
            "resume" => Self::Resume(member()?),
            "damage" => Self::Damage(member()?),
            "destroy" => Self::Destroy(member()?),
            "cut" => Self::Cut(member()?),
            "heal" => Self::Heal(member()?),
            "toggle-link" => match (member()?, find(&asked.other)?) {
                (a, b) if a == b => return Err("a link needs two different members".to_owned()),
                (a, b) => Self::ToggleLink(a, b),
            },
            "heal-all" => Self::HealAll,
            other => {
                let known = "kill, restart, pause, resume, damage, destroy, cut, heal, toggle-link or heal-all";
                return Err(format!(
                    "unknown fault {other:?}: use {known}, or a name from the laboratory, such as isolate-leader"
                ));
            }
        })
    }
}
