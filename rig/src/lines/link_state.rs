//! What every link does at a moment: the state of the network as a value.
//!
//! A fault does not touch a proxy or a packet filter; it says what the state of the
//! links is, and what carries the bytes makes it so. What is not in the map is a clear link. The same value
//! drives the proxies ([`super::proxy`]), and the laboratory's packet filter and simulation.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// How a link is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cut {
    /// Bytes vanish: the sender sees a silent peer.
    Drop,
    /// Connections are reset, new ones refused: the sender knows at once.
    Reset,
    /// What is open goes on, nothing new is opened.
    NewOnly,
}

/// What the way from one member to another does to the bytes on it, on connections in both directions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct LinkState {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut: Option<Cut>,
    /// Milliseconds that everything takes.
    #[serde(skip_serializing_if = "is_zero")]
    pub delay_ms: u64,
    /// Up to so many milliseconds more, drawn for each piece; order is kept, as TCP keeps it.
    #[serde(skip_serializing_if = "is_zero")]
    pub jitter_ms: u64,
    /// Of a thousand packets so many are lost. TCP sends them again, so what an application sees of it
    /// is a stall.
    #[serde(skip_serializing_if = "is_zero")]
    pub loss_per_mille: u64,
    /// Bytes a second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u64>,
    /// What is sent in one piece larger than this many bytes never arrives, nor does anything after
    /// it: a path whose MTU is smaller than both ends believe.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub largest: Option<usize>,
    /// Of a thousand messages (a request, or its answer) so many arrive twice. Only who carries whole
    /// messages can do it: TCP hides what it received twice, or out of order.
    #[serde(skip_serializing_if = "is_zero")]
    pub duplicate_per_mille: u64,
    /// Of a thousand messages so many are overtaken by those that were sent later.
    #[serde(skip_serializing_if = "is_zero")]
    pub reorder_per_mille: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl LinkState {
    pub fn cut(how: Cut) -> Self {
        Self {
            cut: Some(how),
            ..Self::default()
        }
    }

    pub fn is_clear(&self) -> bool {
        *self == Self::default()
    }

    /// Whether it is about messages: who carries bytes or packets cannot do it.
    pub fn is_of_messages(&self) -> bool {
        self.duplicate_per_mille > 0 || self.reorder_per_mille > 0
    }

    /// Two faults on one link: the worse of each.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        /// The smaller of two bounds, where there are any.
        fn tighter<T: Ord>(a: Option<T>, b: Option<T>) -> Option<T> {
            match (a, b) {
                (Some(a), Some(b)) => Some(a.min(b)),
                (a, b) => a.or(b),
            }
        }
        Self {
            // The first of the variants swallows what the others would let through.
            cut: tighter(self.cut, other.cut),
            delay_ms: self.delay_ms.max(other.delay_ms),
            jitter_ms: self.jitter_ms.max(other.jitter_ms),
            loss_per_mille: self.loss_per_mille.max(other.loss_per_mille),
            rate: tighter(self.rate, other.rate),
            largest: tighter(self.largest, other.largest),
            duplicate_per_mille: self.duplicate_per_mille.max(other.duplicate_per_mille),
            reorder_per_mille: self.reorder_per_mille.max(other.reorder_per_mille),
        }
    }
}

/// The quality of every directed way (from, to) that is not clear. Nodes count from 1.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkStates {
    ways: BTreeMap<(usize, usize), LinkState>,
}

impl LinkStates {
    pub fn clear() -> Self {
        Self::default()
    }

    /// These ways cut, the others clear.
    pub fn cut(ways: impl IntoIterator<Item = (usize, usize)>, how: Cut) -> Self {
        let mut links = Self::clear();
        for (from, to) in ways {
            links.worsen(from, to, &LinkState::cut(how));
        }
        links
    }

    /// The way from `from` to `to` becomes worse by `quality`.
    pub fn worsen(&mut self, from: usize, to: usize, quality: &LinkState) {
        let way = self.ways.entry((from, to)).or_default();
        *way = way.and(quality);
    }

    /// Both at once.
    #[must_use]
    pub fn and(mut self, other: &Self) -> Self {
        for ((from, to), quality) in &other.ways {
            self.worsen(*from, *to, quality);
        }
        self
    }

    pub fn way(&self, from: usize, to: usize) -> LinkState {
        self.ways.get(&(from, to)).cloned().unwrap_or_default()
    }

    pub fn is_clear(&self) -> bool {
        self.ways().next().is_none()
    }

    /// What is not clear.
    pub fn ways(&self) -> impl Iterator<Item = (usize, usize, &LinkState)> {
        let ways = self.ways.iter().filter(|(_, quality)| !quality.is_clear());
        ways.map(|((from, to), quality)| (*from, *to, quality))
    }

    /// Whether nothing passes from `from` to `to`.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        matches!(self.way(from, to).cut, Some(Cut::Drop | Cut::Reset))
    }
}

impl fmt::Display for LinkState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = Vec::new();
        match self.cut {
            None => {}
            Some(Cut::Drop) => words.push("dropped".to_owned()),
            Some(Cut::Reset) => words.push("reset".to_owned()),
            Some(Cut::NewOnly) => words.push("nothing new".to_owned()),
        }
        match (self.delay_ms, self.jitter_ms) {
            (0, 0) => {}
            (delay, 0) => words.push(format!("{delay} ms")),
            (delay, jitter) => words.push(format!("{delay} to {} ms", delay + jitter)),
        }
        if self.loss_per_mille > 0 {
            let (percent, tenths) = (self.loss_per_mille / 10, self.loss_per_mille % 10);
            words.push(format!("{percent}.{tenths}% lost"));
        }
        if let Some(rate) = self.rate {
            words.push(format!("{rate} bytes/s"));
        }
        if let Some(largest) = self.largest {
            words.push(format!("nothing over {largest} bytes"));
        }
        for (per_mille, what) in [
            (self.duplicate_per_mille, "twice"),
            (self.reorder_per_mille, "overtaken"),
        ] {
            if per_mille > 0 {
                words.push(format!("{}.{}% {what}", per_mille / 10, per_mille % 10));
            }
        }
        formatter.write_str(&words.join(", "))
    }
}

impl fmt::Display for LinkStates {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_clear() {
            return formatter.write_str("every link is clear");
        }
        let mut separator = "";
        for (from, to, quality) in self.ways() {
            let both = self.way(to, from) == *quality;
            if both && to < from {
                continue;
            }
            formatter.write_str(separator)?;
            separator = "  ";
            let cut = *quality == LinkState::cut(Cut::Drop);
            match (cut, both) {
                (true, true) => write!(formatter, "{from}--x--{to}")?,
                (true, false) => write!(formatter, "{from}--x->{to}")?,
                (false, true) => write!(formatter, "{from}<->{to} ({quality})")?,
                (false, false) => write!(formatter, "{from}-->{to} ({quality})")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_can_be_read_aloud() {
        assert_eq!(LinkStates::clear().to_string(), "every link is clear");
        let mut links = LinkStates::cut([(1, 2), (2, 1)], Cut::Drop);
        let lossy = LinkState {
            delay_ms: 20,
            jitter_ms: 30,
            loss_per_mille: 25,
            ..LinkState::default()
        };
        links.worsen(2, 3, &lossy);
        links.worsen(3, 2, &lossy);
        links.worsen(3, 1, &LinkState::cut(Cut::Reset));
        assert_eq!(
            links.to_string(),
            "1--x--2  2<->3 (20 to 50 ms, 2.5% lost)  3-->1 (reset)"
        );
    }

    #[test]
    fn two_faults_on_one_way_are_the_worse_of_each() {
        let slow = LinkState {
            delay_ms: 20,
            rate: Some(1000),
            ..LinkState::default()
        };
        let slower = LinkState {
            delay_ms: 5,
            rate: Some(10),
            cut: Some(Cut::NewOnly),
            ..LinkState::default()
        };
        let both = slow.and(&slower);
        assert_eq!((both.delay_ms, both.rate), (20, Some(10)));
        assert_eq!(both.and(&LinkState::cut(Cut::Drop)).cut, Some(Cut::Drop));
    }

    #[test]
    fn what_is_cut_is_cut_one_way() {
        let links = LinkStates::cut([(1, 2), (1, 3)], Cut::Drop);
        assert!(links.is_cut(1, 2) && links.is_cut(1, 3));
        assert!(!links.is_cut(2, 1));
        assert!(links.way(2, 1).is_clear());
    }
}
