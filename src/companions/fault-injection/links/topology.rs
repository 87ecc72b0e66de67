//! Which links are cut, as data with a text form.
//!
//! A topology is a set of cut directions. `(a, b)` drops the bytes that a sends to b, no matter which of them dialled. Nodes are
//! numbered from 1.
//!
//! ```text
//! "1|2,3"        two sides; unlisted nodes form one more side, so "1" isolates node 1
//! "1,2,3|3,4,5"  a node on two sides is a bridge, and talks to both
//! "1>2,3"        one way: drops what 1 sends to 2 and 3; separate several with ';': "1>2;2>3"
//! ```

use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::fmt;

/// The directions that are cut.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    cut: BTreeSet<(usize, usize)>,
}

impl Topology {
    /// No link is cut.
    pub fn healed() -> Self {
        Self::default()
    }

    /// Parses the text form for a cluster of `nodes` nodes.
    pub fn parse(text: &str, nodes: usize) -> Result<Self> {
        ensure!(
            !text.trim().is_empty(),
            "an empty partition; to undo one: heal"
        );
        if !text.contains('>') {
            let sides = text
                .split('|')
                .map(|side| list(side, nodes))
                .collect::<Result<Vec<_>>>()?;
            return Ok(Self::sides(&sides, nodes));
        }
        let mut topology = Self::healed();
        for clause in text.split(';') {
            let (from, to) = clause.split_once('>').context("a clause without '>'")?;
            for from in list(from, nodes)? {
                for to in list(to, nodes)? {
                    ensure!(from != to, "node {from} cannot be cut off from itself");
                    topology = topology.and_one_way(from, to);
                }
            }
        }
        Ok(topology)
    }

    /// Two nodes can communicate if they share a side. Unlisted nodes form a side of their own.
    pub fn sides(sides: &[Vec<usize>], nodes: usize) -> Self {
        let rest: Vec<usize> = (1..=nodes)
            .filter(|node| !sides.iter().any(|side| side.contains(node)))
            .collect();
        let mut topology = Self::healed();
        for a in 1..=nodes {
            for b in 1..=nodes {
                let together = sides
                    .iter()
                    .chain(std::iter::once(&rest))
                    .any(|side| side.contains(&a) && side.contains(&b));
                if a != b && !together {
                    topology.cut.insert((a, b));
                }
            }
        }
        topology
    }

    /// `node` can neither send nor receive.
    pub fn isolated(node: usize, nodes: usize) -> Self {
        Self::sides(&[vec![node]], nodes)
    }

    /// `node` can send but not receive.
    pub fn deaf(node: usize, nodes: usize) -> Self {
        (1..=nodes)
            .filter(|other| *other != node)
            .fold(Self::healed(), |topology, other| {
                topology.and_one_way(other, node)
            })
    }

    /// `node` can receive but not send.
    pub fn mute(node: usize, nodes: usize) -> Self {
        (1..=nodes)
            .filter(|other| *other != node)
            .fold(Self::healed(), |topology, other| {
                topology.and_one_way(node, other)
            })
    }

    /// The link between `a` and `b` is down in both directions. In a cluster of three, both still reach the third
    /// member, as in Cloudflare's 2020 outage.
    pub fn link_down(a: usize, b: usize) -> Self {
        Self::healed().and_one_way(a, b).and_one_way(b, a)
    }

    /// The directions (from, to) that are cut.
    pub fn cuts(&self) -> impl Iterator<Item = (usize, usize)> {
        self.cut.iter().copied()
    }

    /// Also cuts the direction from `from` to `to`.
    #[must_use]
    pub fn and_one_way(mut self, from: usize, to: usize) -> Self {
        assert_ne!(from, to, "a node cannot be cut off from itself");
        self.cut.insert((from, to));
        self
    }

    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.contains(&(from, to))
    }

    pub fn is_healed(&self) -> bool {
        self.cut.is_empty()
    }
}

impl fmt::Display for Topology {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_healed() {
            return formatter.write_str("no link is cut");
        }
        let mut separator = "";
        for (a, b) in &self.cut {
            let both = self.is_cut(*b, *a);
            if both && b < a {
                continue;
            }
            write!(
                formatter,
                "{separator}{a}{}{b}",
                if both { "--x--" } else { "--x->" }
            )?;
            separator = "  ";
        }
        Ok(())
    }
}

fn list(text: &str, nodes: usize) -> Result<Vec<usize>> {
    text.split(',')
        .map(|word| node_number(word, nodes))
        .collect()
}

pub fn node_number(word: &str, nodes: usize) -> Result<usize> {
    let node = word.trim().parse();
    let node = node.with_context(|| format!("{word:?} is not a node number"))?;
    ensure!(
        (1..=nodes).contains(&node),
        "there is no node {node}: nodes are 1 to {nodes}"
    );
    Ok(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cuts(text: &str, nodes: usize) -> Vec<(usize, usize)> {
        Topology::parse(text, nodes)
            .unwrap()
            .cut
            .into_iter()
            .collect()
    }

    #[test]
    fn partition_blocks_both_directions_between_its_sides() {
        assert_eq!(cuts("1|2,3", 3), [(1, 2), (1, 3), (2, 1), (3, 1)]);
        assert_eq!(Topology::parse("1", 3).unwrap(), Topology::isolated(1, 3));
    }

    #[test]
    fn node_on_two_sides_of_a_partition_reaches_both() {
        let bridge = Topology::parse("1,2,3|3,4,5", 5).unwrap();
        assert!(bridge.is_cut(1, 4));
        assert!(bridge.is_cut(5, 2));
        for other in [1, 2, 4, 5] {
            assert!(!bridge.is_cut(3, other));
            assert!(!bridge.is_cut(other, 3));
        }
    }

    #[test]
    fn one_way_partition_blocks_only_the_given_direction() {
        assert_eq!(cuts("1>2,3", 3), [(1, 2), (1, 3)]);
        assert_eq!(Topology::parse("1>2,3", 3).unwrap(), Topology::mute(1, 3));
        assert_eq!(Topology::parse("2>1;3>1", 3).unwrap(), Topology::deaf(1, 3));
    }

    #[test]
    fn invalid_partition_syntax_is_rejected() {
        for text in ["", "4|1", "x", "1|", "0", "1>", "1>1"] {
            assert!(Topology::parse(text, 3).is_err(), "{text:?}");
        }
    }

    #[test]
    fn display_lists_the_cut_links() {
        assert_eq!(Topology::link_down(1, 3).to_string(), "1--x--3");
        assert_eq!(Topology::mute(2, 3).to_string(), "2--x->1  2--x->3");
    }
}
