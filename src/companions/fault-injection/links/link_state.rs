//! The state of every link at one moment, as a value.
//!
//! A fault doesn't configure a proxy or a packet filter directly. It only describes the link states, and the transport
//! enforces them. A link that is not in the map has no faults. The same value drives the proxies ([`super::proxy`]),
//! and the laboratory's packet filter and simulation.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// How a link is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cut {
    /// Bytes are dropped, so the sender sees a silent peer.
    Drop,
    /// Open connections are reset and new ones are refused, so the sender notices immediately.
    Reset,
    /// A firewall blocks `from` from reaching the peer port of `to`. Every connection that `from` dials, open or new,
    /// is silent in both directions. Connections that `to` dials still work.
    Closed,
    /// Open connections keep working, and new ones hang.
    NewOnly,
    /// Open connections keep working, and new ones fail immediately, as they do after a certificate has expired.
    NewRefused,
}

/// The faults on the link from one member to another. They apply to all bytes in that direction, whichever side dialed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct LinkState {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut: Option<Cut>,
    /// The fixed latency in milliseconds.
    #[serde(skip_serializing_if = "is_zero")]
    pub delay_ms: u64,
    /// The maximum random extra latency in milliseconds, drawn for each chunk. Order is preserved, as in TCP.
    #[serde(skip_serializing_if = "is_zero")]
    pub jitter_ms: u64,
    /// Lost packets per thousand. TCP retransmits them, so the application sees a stall.
    #[serde(skip_serializing_if = "is_zero")]
    pub loss_per_mille: u64,
    /// The bandwidth in bytes per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u64>,
    /// A chunk larger than this many bytes never arrives, nor does anything after it. This models a path whose MTU is
    /// smaller than both ends assume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub largest: Option<usize>,
    /// Duplicated messages (requests or responses) per thousand. Only a transport of whole messages can do this,
    /// because TCP hides duplicates and reordering.
    #[serde(skip_serializing_if = "is_zero")]
    pub duplicate_per_mille: u64,
    /// Messages per thousand that are overtaken by later ones.
    #[serde(skip_serializing_if = "is_zero")]
    pub reorder_per_mille: u64,
    /// How long `from` waits for its name server before it can dial `to`. Only the simulation does this, because a
    /// proxy sees a connection only after the lookup.
    #[serde(skip_serializing_if = "is_zero")]
    pub lookup_ms: u64,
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

    /// Whether it duplicates or reorders messages, which a transport of bytes or packets cannot do.
    pub fn needs_whole_messages(&self) -> bool {
        self.duplicate_per_mille > 0 || self.reorder_per_mille > 0
    }

    /// Combines two faults on one link, taking the worse value of each field.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        /// The smaller of two optional bounds.
        fn tighter<T: Ord>(a: Option<T>, b: Option<T>) -> Option<T> {
            match (a, b) {
                (Some(a), Some(b)) => Some(a.min(b)),
                (a, b) => a.or(b),
            }
        }
        Self {
            // The variants are ordered by precedence: an earlier one blocks what a later one would let through.
            cut: tighter(self.cut, other.cut),
            delay_ms: self.delay_ms.max(other.delay_ms),
            jitter_ms: self.jitter_ms.max(other.jitter_ms),
            loss_per_mille: self.loss_per_mille.max(other.loss_per_mille),
            rate: tighter(self.rate, other.rate),
            largest: tighter(self.largest, other.largest),
            duplicate_per_mille: self.duplicate_per_mille.max(other.duplicate_per_mille),
            reorder_per_mille: self.reorder_per_mille.max(other.reorder_per_mille),
            lookup_ms: self.lookup_ms.max(other.lookup_ms),
        }
    }
}

/// The state of every directed link (from, to) that has a fault. Nodes are numbered from 1.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkStates {
    faulty_links: BTreeMap<(usize, usize), LinkState>,
}

impl LinkStates {
    pub fn clear() -> Self {
        Self::default()
    }

    /// Blocks these directed links, and leaves all other links healthy.
    pub fn cut(faulty_links: impl IntoIterator<Item = (usize, usize)>, how: Cut) -> Self {
        let mut links = Self::clear();
        for (from, to) in faulty_links {
            links.worsen(from, to, &LinkState::cut(how));
        }
        links
    }

    /// Adds the faults in `quality` to the link from `from` to `to`.
    pub fn worsen(&mut self, from: usize, to: usize, quality: &LinkState) {
        let link = self.faulty_links.entry((from, to)).or_default();
        *link = link.and(quality);
    }

    /// Combines the faults of `self` and `other`.
    #[must_use]
    pub fn and(mut self, other: &Self) -> Self {
        for ((from, to), quality) in &other.faulty_links {
            self.worsen(*from, *to, quality);
        }
        self
    }

    pub fn link(&self, from: usize, to: usize) -> LinkState {
        self.faulty_links
            .get(&(from, to))
            .cloned()
            .unwrap_or_default()
    }

    /// The link's effect on one connection, which `dialler` (one of its two ends) opened. The result is never
    /// [`Cut::Closed`]: a closed port either drops this connection's bytes or doesn't affect it.
    pub fn link_for_connection(&self, from: usize, to: usize, dialler: usize) -> LinkState {
        let dialled = if dialler == from { to } else { from };
        let mut link = self.link(from, to);
        let port = self.faulty_links.get(&(dialler, dialled));
        if port.is_some_and(|port| port.cut == Some(Cut::Closed)) {
            link.cut = Some(Cut::Drop);
        } else if link.cut == Some(Cut::Closed) {
            link.cut = None;
        }
        link
    }

    pub fn is_clear(&self) -> bool {
        self.faulty_links().next().is_none()
    }

    /// The directed links that have a fault.
    pub fn faulty_links(&self) -> impl Iterator<Item = (usize, usize, &LinkState)> {
        let faulty_links = self
            .faulty_links
            .iter()
            .filter(|(_, quality)| !quality.is_clear());
        faulty_links.map(|((from, to), quality)| (*from, *to, quality))
    }

    /// Whether nothing passes from `from` to `to`.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        matches!(self.link(from, to).cut, Some(Cut::Drop | Cut::Reset))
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
            Some(Cut::Closed) => words.push("port closed".to_owned()),
            Some(Cut::NewRefused) => words.push("new connections refused".to_owned()),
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
        if self.lookup_ms > 0 {
            words.push(format!("lookups take {} ms", self.lookup_ms));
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
        for (from, to, quality) in self.faulty_links() {
            let both = self.link(to, from) == *quality;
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
    fn display_summarizes_the_faulty_links() {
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
    fn combined_faults_take_the_worse_value_of_each_field() {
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
    fn blocked_link_does_not_affect_the_reverse_direction() {
        let links = LinkStates::cut([(1, 2), (1, 3)], Cut::Drop);
        assert!(links.is_cut(1, 2) && links.is_cut(1, 3));
        assert!(!links.is_cut(2, 1));
        assert!(links.link(2, 1).is_clear());
    }
}
