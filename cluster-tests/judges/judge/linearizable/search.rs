//! The search for a valid order of calls.
//!
//! This is Wing and Gong's algorithm with Lowe's memoization, structured like Porcupine's `checkSingle`. All calls and
//! returns are in one list, in time order, which is scanned from the front. A call can be placed next if the model, in
//! its current state, gives the recorded response. The call and its return are then removed, and the scan restarts.
//! Reaching a return means that its call should have been placed already, so the search undoes the last placement and
//! tries the next candidate. It succeeds when no returns are left.
//!
//! Calls without a response have no return in the list. They can be placed anywhere after they were sent, or not at
//! all. Three rules prune them. A call that would change nothing is never placed. Identical calls (*twins*) are placed
//! in the order in which they were sent, because the earlier one fits wherever a later one does. And a call without a
//! response is never placed directly before a call that *hides* it by overwriting the state unobserved, because the
//! order is also valid without it.
//!
//! The search is fast because it remembers each (set of placed calls, state) and never explores one twice. The set is
//! stored as the XOR of a random 128-bit number per call instead of as a bitset, so a step costs the same for a hundred
//! calls as for a hundred thousand. A collision would wrongly prune a branch. For a million remembered sets, the odds
//! of a collision are below one in 10^26.

use rustc_hash::FxHashSet;

/// The state of the object. The model defines what each number means.
pub type State = u32;

/// When a call was sent and when its response arrived, or `u64::MAX` if it never did.
pub type Span = (u64, u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Legal,
    /// The history isn't linearizable. Holds the longest valid order, and the call that can't be placed after it.
    Illegal {
        longest: Vec<usize>,
        stuck: usize,
    },
    OverBudget,
}

/// The calls, by index, and the model to check them against.
#[derive(Clone, Copy)]
pub struct Calls<'a> {
    pub spans: &'a [Span],
    /// For each call without a response, the previous identical call. An empty slice turns off this pruning rule.
    pub twins: &'a [Option<usize>],
    /// For each call, whether it overwrites the state without observing it. An empty slice turns off this pruning rule.
    pub hides: &'a [bool],
    pub initial: State,
    /// The state after a call, or `None` if the call can't run in the given state.
    pub apply: &'a dyn Fn(usize, State) -> Option<State>,
}

/// Searches for an order that the model accepts. Each application of a call costs one unit of `budget`.
pub fn search(calls: Calls<'_>, budget: &mut u64) -> Outcome {
    let mut best = None;
    match run(calls, budget, None, &mut best) {
        Verdict::Legal => Outcome::Legal,
        Verdict::OverBudget => Outcome::OverBudget,
        Verdict::Stuck(_) => {
            // Run the search again, and copy the order when it reaches the best depth. Copying it at every improvement
            // during the first search would take quadratic time.
            let mut enough = u64::MAX;
            let (depth, stuck) = best.unwrap_or_default();
            let target = Some(depth);
            let longest = match run(calls, &mut enough, target, &mut None) {
                Verdict::Stuck(order) => order,
                Verdict::Legal | Verdict::OverBudget => Vec::new(),
            };
            Outcome::Illegal { longest, stuck }
        }
    }
}

enum Verdict {
    Legal,
    Stuck(Vec<usize>),
    OverBudget,
}

fn run(
    calls: Calls<'_>,
    budget: &mut u64,
    target: Option<usize>,
    best: &mut Option<(usize, usize)>,
) -> Verdict {
    let Calls {
        spans,
        twins,
        hides,
        initial,
        apply,
    } = calls;
    let mut list = List::new(spans);
    let mut state = initial;
    let mut placed = (0_u64, 0_u64);
    let mut seen: FxHashSet<(u64, u64, State)> = FxHashSet::default();
    let mut order: Vec<(usize, State)> = Vec::new();
    let mut is_placed = vec![false; spans.len()];
    let first_of_twins = |call: usize, is_placed: &[bool]| {
        let before = twins.get(call).copied().flatten();
        before.is_none_or(|twin| is_placed.get(twin).copied().unwrap_or(true))
    };
    let answered = |call: usize| spans.get(call).is_some_and(|span| span.1 != u64::MAX);
    let mut left = (0..spans.len()).filter(|call| answered(*call)).count();
    let total = left;
    let mut at = list.first();
    while left > 0 {
        let Some(node) = at else {
            // This can't happen. While `left` is above 0, the list holds a return, and the scan stops there before it
            // reaches the end.
            return Verdict::Stuck(Vec::new());
        };
        if let Node::Call(call) = list.node(node) {
            let is_hidden = |last: &(usize, State)| !answered(last.0);
            let hides = hides.get(call).copied().unwrap_or(false);
            if !first_of_twins(call, &is_placed) || (hides && order.last().is_some_and(is_hidden)) {
                at = list.after(node);
                continue;
            }
            if *budget == 0 {
                return Verdict::OverBudget;
            }
            *budget -= 1;
            let next = apply(call, state).filter(|next| *next != state || answered(call));
            if let Some(next) = next {
                let token = token(call);
                let with = (placed.0 ^ token.0, placed.1 ^ token.1);
                if seen.insert((with.0, with.1, next)) {
                    order.push((call, state));
                    state = next;
                    placed = with;
                    mark(&mut is_placed, call, true);
                    list.lift(call);
                    left -= usize::from(answered(call));
                    at = list.first();
                    continue;
                }
            }
            at = list.after(node);
            continue;
        }
        let Node::Return(stuck) = list.node(node) else {
            return Verdict::Stuck(Vec::new());
        };
        let depth = total - left;
        if best.is_none_or(|(most, _)| depth > most) {
            *best = Some((depth, stuck));
        }
        if target == Some(depth) {
            return Verdict::Stuck(order.into_iter().map(|(call, _)| call).collect());
        }
        let Some((call, before)) = order.pop() else {
            return Verdict::Stuck(Vec::new());
        };
        state = before;
        let token = token(call);
        placed = (placed.0 ^ token.0, placed.1 ^ token.1);
        left += usize::from(answered(call));
        mark(&mut is_placed, call, false);
        list.unlift(call);
        at = list.after(list.call(call));
    }
    Verdict::Legal
}

fn mark(is_placed: &mut [bool], call: usize, placed: bool) {
    if let Some(it) = is_placed.get_mut(call) {
        *it = placed;
    }
}

/// A call's pseudorandom 128-bit number, in two halves. It is deterministic, so that the verdict is too.
fn token(call: usize) -> (u64, u64) {
    let number = call as u64 * 2;
    (scramble(number), scramble(number + 1))
}

/// The `splitmix64` mixing function.
fn scramble(number: u64) -> u64 {
    let mut mixed = (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[derive(Clone, Copy)]
enum Node {
    Call(usize),
    Return(usize),
    End,
}

/// A doubly linked list of calls and returns in time order. Node 0 is the sentinel.
struct List {
    nodes: Vec<Node>,
    next: Vec<usize>,
    before: Vec<usize>,
    /// For each call, its node and the node of its return, or 0 if it has none.
    places: Vec<(usize, usize)>,
}

impl List {
    fn new(spans: &[Span]) -> Self {
        // At equal times a call sorts before a return, because the operations may have overlapped.
        let mut events: Vec<(u64, bool, usize)> = Vec::with_capacity(spans.len() * 2);
        for (call, (asked, answered)) in spans.iter().enumerate() {
            events.push((*asked, false, call));
            if *answered != u64::MAX {
                events.push(((*answered).max(*asked), true, call));
            }
        }
        events.sort_unstable();
        let mut nodes = vec![Node::End];
        let mut places = vec![(0, 0); spans.len()];
        for (_, is_return, call) in events {
            let place = nodes.len();
            if let Some(places) = places.get_mut(call) {
                if is_return {
                    places.1 = place;
                } else {
                    places.0 = place;
                }
            }
            nodes.push(if is_return {
                Node::Return(call)
            } else {
                Node::Call(call)
            });
        }
        let count = nodes.len();
        Self {
            nodes,
            next: (0..count).map(|node| (node + 1) % count).collect(),
            before: (0..count).map(|node| (node + count - 1) % count).collect(),
            places,
        }
    }

    fn node(&self, node: usize) -> Node {
        self.nodes.get(node).copied().unwrap_or(Node::End)
    }

    fn first(&self) -> Option<usize> {
        self.after(0)
    }

    fn after(&self, node: usize) -> Option<usize> {
        self.next.get(node).copied().filter(|next| *next != 0)
    }

    fn call(&self, call: usize) -> usize {
        self.places.get(call).map_or(0, |places| places.0)
    }

    fn lift(&mut self, call: usize) {
        let (asked, answered) = self.places.get(call).copied().unwrap_or_default();
        self.out(asked);
        if answered != 0 {
            self.out(answered);
        }
    }

    /// Puts the most recently removed call back into the list. Its nodes still point to their old neighbors (Knuth's
    /// dancing links).
    fn unlift(&mut self, call: usize) {
        let (asked, answered) = self.places.get(call).copied().unwrap_or_default();
        if answered != 0 {
            self.back(answered);
        }
        self.back(asked);
    }

    fn out(&mut self, node: usize) {
        let (next, before) = self.neighbours(node);
        self.link(before, next);
    }

    fn back(&mut self, node: usize) {
        let (next, before) = self.neighbours(node);
        self.link(before, node);
        self.link(node, next);
    }

    fn neighbours(&self, node: usize) -> (usize, usize) {
        let next = self.next.get(node).copied().unwrap_or(0);
        (next, self.before.get(node).copied().unwrap_or(0))
    }

    fn link(&mut self, one: usize, other: usize) {
        if let Some(next) = self.next.get_mut(one) {
            *next = other;
        }
        if let Some(before) = self.before.get_mut(other) {
            *before = one;
        }
    }
}
