//! The faults that hit the program instead of the cluster.
//!
//! | file | contents |
//! |---|---|
//! | this one | their names, and which of them a command line asks for |
//! | `habits` | what the program does |
//! | `pick` | the next fault, as a pure function of the seed and the habits |
//! | `striker` | injects them |

pub(super) mod habits;
mod pick;
pub(super) mod striker;
#[cfg(test)]
mod tests;

use super::transcript::StrikeKind;
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use lab_judges::schedule::written::{self, CALM_MS, LENGTH_MS, duration};
use lab_judges::schedule::{nemesis, seconds};
use std::fmt;
use std::time::Duration;

const FORM: &str = "write NAME [COPY] [at 5s] [for 10s]";

/// Each fault, and what it does.
const KINDS: [(StrikeKind, &str); 7] = [
    (StrikeKind::FreezeCopy, "a copy is frozen"),
    (StrikeKind::KillCopy, "a copy is killed, and restarted"),
    (StrikeKind::IsolateCopy, "a copy reaches no member"),
    (
        StrikeKind::FreezeHolder,
        "the holder of a lock is frozen until its lease has expired",
    ),
    (
        StrikeKind::LoseResponse,
        "a write is applied, and its response is lost",
    ),
    (StrikeKind::DelayWrite, "a write is delivered late"),
    (
        StrikeKind::CompactWatch,
        "a watcher is disconnected, and the changes that it missed are compacted",
    ),
];

/// The names and descriptions of the faults.
pub fn described() -> impl Iterator<Item = (String, String)> {
    let kinds = KINDS.iter();
    kinds.map(|(kind, what)| (kind.name().to_owned(), (*what).to_owned()))
}

fn kind_named(name: &str) -> Option<StrikeKind> {
    KINDS.iter().map(|it| it.0).find(|it| it.name() == name)
}

/// A fault that the user has written down.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Order {
    kind: StrikeKind,
    copy: Option<usize>,
    at_ms: u64,
    /// Whether it has no time of its own, and so waits for the order before it.
    follows: bool,
    length: Option<Duration>,
}

impl Order {
    fn read(kind: StrikeKind, text: &str, at_ms: u64, copies: usize) -> Result<Self> {
        let mut words = text.split_whitespace().skip(1).peekable();
        let copy = words.next_if(|it| it.bytes().all(|it| it.is_ascii_digit()));
        let mut order = Self {
            kind,
            copy: copy.map(str::parse).transpose()?,
            at_ms,
            follows: true,
            length: None,
        };
        if let Some(copy) = order.copy.filter(|it| !(1..=copies).contains(it)) {
            bail!("there is no copy {copy}: copies count from 1, and --copies is {copies}");
        }
        while let Some(word) = words.next() {
            let mut value = || {
                let value = words.next();
                duration(value.with_context(|| format!("a duration must follow {word:?}"))?)
            };
            match word {
                "at" if order.follows => {
                    (order.at_ms, order.follows) = (u64::try_from(value()?.as_millis())?, false);
                }
                "for" if order.length.is_none() => order.length = Some(value()?),
                _ => bail!("{word:?} is unexpected: {FORM}"),
            }
        }
        ensure!(
            order.length != Some(Duration::ZERO),
            "a fault must last for some time"
        );
        ensure!(
            order.length.is_none() || kind != StrikeKind::LoseResponse,
            "it loses one response, so it takes no \"for\". Repeat it to lose more"
        );
        Ok(order)
    }

    /// When it ends, as far as that is known beforehand.
    fn ends_ms(&self) -> u64 {
        let length = self.length.map(|it| u64::try_from(it.as_millis()));
        self.at_ms + length.and_then(Result::ok).unwrap_or(LENGTH_MS)
    }
}

/// The faults that hit the program in one run.
#[derive(Clone, Debug, Default)]
pub struct ProgramFaults {
    orders: Vec<Order>,
    /// The kinds that the run picks from.
    picked: Vec<StrikeKind>,
}

impl ProgramFaults {
    /// Takes the program's faults out of the values of `--fault` and `--nemesis`, and leaves the cluster's.
    ///
    /// `copies` is the value of `--copies`. With it and without `--fault`, the run picks from the program's faults that
    /// `--nemesis` names, or else from all of them.
    pub fn take(
        faults: &mut Vec<String>,
        nemeses: &mut Vec<String>,
        copies: Option<usize>,
    ) -> Result<Self> {
        let (is_calm, is_written) = (*nemeses == ["none"], !faults.is_empty());
        let mut picked = Vec::from_iter(nemeses.iter().filter_map(|it| kind_named(it)));
        nemeses.retain(|it| kind_named(it).is_none());
        if picked.is_empty() && copies.is_some() && !is_calm && !is_written {
            picked = KINDS.map(|it| it.0).to_vec();
        }
        let orders = take_orders(faults, copies.unwrap_or(1))?;
        let own = Self { orders, picked };
        if nemeses.is_empty() && !own.is_empty() {
            nemeses.push("none".to_owned());
        }
        Ok(own)
    }

    pub fn is_empty(&self) -> bool {
        self.orders.is_empty() && self.picked.is_empty()
    }

    /// Whether the run picks faults by itself.
    pub fn picks(&self) -> bool {
        !self.picked.is_empty()
    }

    /// About when the written faults and the calm after them are over.
    pub fn ends_ms(&self) -> u64 {
        let ends = self.orders.iter().map(|it| it.ends_ms() + CALM_MS);
        ends.max().unwrap_or(0)
    }
}

/// A fault without `at` follows the earlier ones, whether they hit the program or the cluster.
fn take_orders(faults: &mut Vec<String>, copies: usize) -> Result<Vec<Order>> {
    let (mut orders, mut healed_ms) = (Vec::new(), 0);
    for text in std::mem::take(faults) {
        let name = text.split_whitespace().next().unwrap_or_default();
        let (at_ms, context) = (healed_ms + CALM_MS, || format!("--fault {text:?}"));
        if let Some(kind) = kind_named(name) {
            let order = Order::read(kind, &text, at_ms, copies).with_context(context)?;
            healed_ms = healed_ms.max(order.ends_ms());
            orders.push(order);
            continue;
        }
        if let (Err(error), false) = (nemesis::injectable(name), name.is_empty()) {
            let names = KINDS.map(|it| it.0.name()).join(", ");
            return Err(anyhow!("{error}, {names}").context(context()));
        }
        // The size of the cluster is checked later.
        let alone = written::schedule(std::slice::from_ref(&text), 0, usize::MAX, 0)?;
        if text.split_whitespace().any(|it| it == "at") {
            healed_ms = healed_ms.max(alone.healed_ms());
            faults.push(text);
        } else {
            healed_ms += alone.healed_ms();
            faults.push(match orders.is_empty() {
                true => text,
                false => format!("{text} at {at_ms}ms"),
            });
        }
    }
    Ok(orders)
}

/// One line for each fault, to stand above the cluster's schedule.
impl fmt::Display for ProgramFaults {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for order in &self.orders {
            let what = KINDS.iter().find(|it| it.0 == order.kind);
            let (at, name) = (seconds(order.at_ms), order.kind.name());
            let what = what.map_or("", |it| it.1);
            writeln!(formatter, "{at:>6} s            {name}: {what}")?;
        }
        if self.picks() {
            let names = Vec::from_iter(self.picked.iter().map(|it| it.name())).join(", ");
            writeln!(formatter, "picked from what the program does: {names}")?;
        }
        Ok(())
    }
}
