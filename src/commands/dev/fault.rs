//! What `POST /dev/fault` can do to a member or a link, and the event that reports it.

use super::places::name;
use quorate_diagnosis::events::Event;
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
struct Asked {
    fault: String,
    #[serde(default)]
    member: String,
    #[serde(default)]
    other: String,
}

impl Fault {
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
            "cut" => Self::Cut(member()?),
            "heal" => Self::Heal(member()?),
            "toggle-link" => match (member()?, find(&asked.other)?) {
                (a, b) if a == b => return Err("a link needs two different members".to_owned()),
                (a, b) => Self::ToggleLink(a, b),
            },
            "heal-all" => Self::HealAll,
            other => {
                let known =
                    "kill, restart, pause, resume, damage, cut, heal, toggle-link or heal-all";
                return Err(format!("unknown fault {other:?}: use {known}"));
            }
        })
    }

    /// The event that reports this fault, without a timestamp. `is_cut` is the new state of a toggled link.
    pub(super) fn event(self, is_cut: bool) -> Event {
        let event = |kind, text, detail: &str, mark| Event {
            t: 0,
            kind,
            text,
            detail: detail.to_owned(),
            mark,
        };
        let fault = |member, what: &str, detail| {
            let name = name(member);
            let mark = format!("{name} {what}");
            event("fault", format!("{name} was {what}"), detail, mark)
        };
        let healed = |text, detail| event("healed", text, detail, String::new());
        let link = |a, b| format!("The link between {} and {}", name(a), name(b));
        match self {
            Self::Kill(n) => fault(n, "killed", "SIGKILL, without a clean shutdown."),
            Self::Restart(n) => healed(format!("{} was restarted", name(n)), "It kept its data."),
            Self::Pause(n) => fault(
                n,
                "paused",
                "SIGSTOP: its connections stay open, but it doesn't respond.",
            ),
            Self::Resume(n) => healed(
                format!("{} was resumed", name(n)),
                "SIGCONT: it picks up where it left off.",
            ),
            Self::Damage(n) => fault(
                n,
                "damaged",
                "It was killed, a bit of its log was flipped, and it was started again.",
            ),
            Self::Cut(n) => fault(
                n,
                "cut off",
                "Clients can still reach it, but the other members can't.",
            ),
            Self::Heal(n) => healed(format!("{} was reconnected", name(n)), ""),
            Self::ToggleLink(a, b) if is_cut => event(
                "fault",
                format!("{} was cut", link(a, b)),
                "Their links to other members are not affected.",
                format!("{}–{} cut", name(a), name(b)),
            ),
            Self::ToggleLink(a, b) => healed(format!("{} was restored", link(a, b)), ""),
            Self::HealAll => healed("All members are running and connected".to_owned(), ""),
        }
    }
}
