//! A queue whose flows get equal shares of the cost, by deficit round robin. A flow can consist of smaller flows, which
//! share its part in the same way.
//!
//! A flow that was idle and asks for little goes first, as in FQ-CoDel. Such flows get at most half in the long run, so
//! that no flow starves.

use std::collections::{BTreeMap, VecDeque};
use xxhash_rust::xxh3::xxh3_64;

/// The cost that a flow can spend in one turn.
pub const QUANTUM: usize = 32 << 10;
/// The flow whose items are never shed.
pub const PROTECTED: u64 = u64::MAX;

/// A user, an address and a connection.
pub type Flow = [u64; 3];

pub fn flow(user: &str, remote: &str) -> Flow {
    let address = remote.rsplit_once(':').map_or(remote, |(host, _)| host);
    // The shift keeps clients out of the protected flow.
    [user, address, remote].map(|it| xxh3_64(it.as_bytes()) >> 1)
}

pub struct FairQueue<T> {
    /// Only the innermost flows have items, each with its cost.
    items: VecDeque<(usize, T)>,
    /// The inner flows. None is empty, and each is listed in either `fresh` or `busy`.
    flows: BTreeMap<u64, Self>,
    fresh: VecDeque<u64>,
    busy: VecDeque<u64>,
    /// The cost served to `fresh` flows minus the cost served to `busy` ones. It never drops below 0.
    fresh_lead: usize,
    /// This flow's debt: the cost that it has been served beyond the quanta of its earlier turns.
    spent: usize,
    cost: usize,
    len: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            items: VecDeque::new(),
            flows: BTreeMap::new(),
            fresh: VecDeque::new(),
            busy: VecDeque::new(),
            fresh_lead: 0,
            spent: 0,
            cost: 0,
            len: 0,
        }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn cost(&self) -> usize {
        self.cost
    }

    /// Whether the flow at `path` has any items.
    pub fn contains(&self, path: &[u64]) -> bool {
        path.iter()
            .try_fold(self, |queue, id| queue.flows.get(id))
            .is_some()
    }

    pub fn has_several_in_each_flow(&self) -> bool {
        self.len > 1 && self.flows.values().all(Self::has_several_in_each_flow)
    }

    /// `path` names the flow, outermost first. A path must not be a prefix of another one that is in use, as `[1]` is
    /// of `[1, 2]`.
    pub fn push(&mut self, path: &[u64], cost: usize, item: T) {
        (self.cost, self.len) = (self.cost + cost, self.len + 1);
        let Some((id, inner)) = path.split_first() else {
            return self.items.push_back((cost, item));
        };
        let flow = self.flows.entry(*id).or_default();
        match flow.len {
            0 if cost <= QUANTUM => self.fresh.push_back(*id),
            0 => {
                // Charge a large item in advance, because a flow is removed when it becomes empty, and its debt is then
                // forgotten.
                flow.spent = cost;
                self.busy.push_back(*id);
            }
            _ => {}
        }
        flow.push(inner, cost, item);
    }

    /// Takes the next item and its cost, unless that exceeds `cost_max`.
    pub fn pop(&mut self, cost_max: usize) -> Option<(usize, T)> {
        self.pop_if(&|cost, _| cost <= cost_max)
    }

    pub fn pop_if(&mut self, fits: &impl Fn(usize, &T) -> bool) -> Option<(usize, T)> {
        let (cost, item) = match self.items.front() {
            Some((cost, item)) if !fits(*cost, item) => return None,
            Some(_) => self.items.pop_front()?,
            None => self.pop_from_flows(fits)?,
        };
        (self.cost, self.len) = (self.cost - cost, self.len - 1);
        Some((cost, item))
    }

    fn pop_from_flows(&mut self, fits: &impl Fn(usize, &T) -> bool) -> Option<(usize, T)> {
        loop {
            if self.busy.is_empty() {
                self.fresh_lead = 0;
            }
            let is_fresh = !self.fresh.is_empty() && self.fresh_lead < QUANTUM;
            let round = if is_fresh {
                &mut self.fresh
            } else {
                &mut self.busy
            };
            let id = *round.front()?;
            let flow = self.flows.get_mut(&id)?;
            if flow.spent >= QUANTUM {
                flow.spent -= QUANTUM;
                round.pop_front();
                self.busy.push_back(id);
                continue;
            }
            let (cost, item) = flow.pop_if(fits)?;
            flow.spent += cost;
            if flow.len == 0 {
                round.pop_front();
                self.flows.remove(&id);
            } else if is_fresh && flow.spent >= QUANTUM {
                // Move the flow to the busy round now. Otherwise only the flows that are already busy would get turns
                // there, and pay off their debts, while this flow's debt stays.
                round.pop_front();
                self.busy.push_back(id);
            }
            self.fresh_lead = match is_fresh {
                true => self.fresh_lead + cost,
                false => self.fresh_lead.saturating_sub(cost),
            };
            return Some((cost, item));
        }
    }

    /// Adds a cost that was unknown when the item was queued. Only flows that still have items pay it.
    pub fn charge(&mut self, path: &[u64], cost: usize) {
        if let Some((id, inner)) = path.split_first()
            && let Some(flow) = self.flows.get_mut(id)
        {
            flow.spent += cost;
            flow.charge(inner, cost);
        }
    }

    /// The `size` without the protected flow.
    pub fn sheddable(&self, size: fn(&Self) -> usize) -> usize {
        size(self) - self.flows.get(&PROTECTED).map_or(0, size)
    }

    /// Removes the newest item of a flow whose `size` is at least the average of all unprotected flows. Prefers the
    /// flow at `path`, if it qualifies.
    pub fn shed(&mut self, path: &[u64], size: fn(&Self) -> usize) -> Option<(usize, T)> {
        let (cost, item) = match path.split_first() {
            None => self.items.pop_back()?,
            Some((preferred, inner)) => {
                let count = self.flows.len() - usize::from(self.flows.contains_key(&PROTECTED));
                let share = self.sheddable(size).div_ceil(count.max(1));
                let mut flows = self
                    .flows
                    .get_key_value(preferred)
                    .into_iter()
                    .chain(&self.flows);
                let id = *flows
                    .find(|(id, flow)| **id != PROTECTED && size(flow) >= share)?
                    .0;
                let flow = self.flows.get_mut(&id)?;
                let shed = flow.shed(inner, size)?;
                if flow.len == 0 {
                    self.flows.remove(&id);
                    self.fresh.retain(|it| *it != id);
                    self.busy.retain(|it| *it != id);
                }
                shed
            }
        };
        (self.cost, self.len) = (self.cost - cost, self.len - 1);
        Some((cost, item))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each client has a path, a cost per call, and a number of calls that it keeps queued. Returns their percentages.
    fn shares(clients: &[([u64; 2], usize, usize)]) -> Vec<usize> {
        const PERCENT: usize = 300_000;
        let (mut queue, mut served) = (FairQueue::default(), vec![0; clients.len()]);
        for (number, (path, cost, calls)) in clients.iter().enumerate() {
            (0..*calls).for_each(|_| queue.push(path, *cost, number));
        }
        while served.iter().sum::<usize>() < 100 * PERCENT {
            let (cost, number) = queue.pop(usize::MAX).unwrap();
            served[number] += cost;
            queue.push(&clients[number].0, cost, number);
        }
        served
            .iter()
            .map(|it| (it + PERCENT / 2) / PERCENT)
            .collect()
    }

    #[test]
    fn larger_calls_more_calls_and_more_connections_gain_nothing() {
        assert_eq!(
            shares(&[([1, 1], 100_000, 50), ([2, 1], 2000, 2)]),
            [50, 50]
        );
        assert_eq!(
            shares(&[([1, 1], 2000, 500), ([1, 2], 2000, 5), ([2, 1], 2000, 5)]),
            [25, 25, 50]
        );
    }

    #[test]
    fn flows_that_are_always_fresh_do_not_starve_a_busy_one() {
        assert_eq!(
            shares(&[([1, 1], 2000, 1), ([2, 1], 2000, 1), ([3, 1], 30_000, 9)]),
            [25, 25, 50]
        );
    }

    #[test]
    fn quiet_flow_goes_first_and_the_flood_is_shed() {
        let mut queue = FairQueue::default();
        (0..200).for_each(|call| queue.push(&[1, call % 16], 200_000, "flood"));
        for _ in 0..100 {
            assert_eq!(queue.pop(QUANTUM), None);
            queue.push(&[1, 99], 300, "quiet");
            assert_eq!(queue.shed(&[1, 99], FairQueue::cost).unwrap().1, "flood");
            assert_eq!(queue.pop(QUANTUM).unwrap().1, "quiet");
            assert_eq!(queue.pop(usize::MAX).unwrap().1, "flood");
        }
        assert_eq!((queue.len(), queue.cost(), queue.flows.len()), (0, 0, 0));
    }

    #[test]
    fn flow_that_was_charged_afterward_waits() {
        let mut queue = FairQueue::default();
        for id in [1, 2, 2, 2] {
            queue.push(&[id], QUANTUM, id);
        }
        queue.charge(&[1], 9 * QUANTUM);
        assert_eq!(
            [(); 4].map(|()| queue.pop(usize::MAX).unwrap().1),
            [2, 2, 2, 1]
        );
    }
}
