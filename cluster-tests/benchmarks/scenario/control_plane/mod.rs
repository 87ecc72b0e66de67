//! Row 29 in `goals.rs`: the largest Kubernetes cluster that a store carries. `docs/performance.md` has the method.
//!
//! | module | contents |
//! |---|---|
//! | [`requests`] | the objects, and the requests that an API server makes for them |
//! | [`api_server`] | one API server's connections |
//! | [`cache`] | an API server's watch cache, for which its gets wait |
//! | [`traffic`] | the open loop: which requests are due when |
//! | [`watchers`] | the watches, and the list that a restarted API server makes |
//! | [`limits`] | the latencies, and the limits that they must keep |
//! | [`trial`] | one run with a given number of nodes |

mod api_server;
mod cache;
mod limits;
mod requests;
mod traffic;
mod trial;
mod watchers;

use crate::figures::{Figures, Unit};
use crate::setup::Setup;
use anyhow::{Result, ensure};
use trial::Length;

/// The first size that the search tries. It is the same for both stores, so that their first runs are comparable.
const FIRST_NODES: u32 = 4000;
const NODES_MIN: u32 = 100;

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut passes = async |nodes, length| trial::run(setup, nodes, length, &mut figures).await;
    let length = match (setup.quick, setup.is_full_length) {
        (true, _) => Length::QUICK,
        (false, true) => Length::FULL,
        (false, false) => Length::SEARCH,
    };
    for size in &setup.sizes {
        if size.system.is_none_or(|it| it == setup.system) {
            passes(size.nodes.get(), length).await?;
        }
    }
    if setup.sizes.is_empty() {
        let mut nodes = search(async |nodes| passes(nodes, length).await).await?;
        // Reduce the size in growing steps. Each failed full-length run takes over ten minutes, and a store may sustain
        // far fewer nodes than it did in the short runs.
        let mut divisors = [10, 6, 4].into_iter();
        while !setup.quick && !passes(nodes, Length::FULL).await? {
            nodes -= nodes / divisors.next().unwrap_or(2);
            ensure!(nodes >= NODES_MIN, "no size passes at full length");
        }
        figures.add("control plane, nodes", Unit::Times, nodes.into());
    }
    Ok(figures)
}

/// Doubles the number of nodes until a run fails, and then bisects to within a tenth.
async fn search(mut passes: impl AsyncFnMut(u32) -> Result<bool>) -> Result<u32> {
    let (mut passed, mut failed) = (0, FIRST_NODES);
    while passes(failed).await? {
        (passed, failed) = (failed, failed * 2);
    }
    while failed - passed > passed / 10 {
        let nodes = passed.midpoint(failed);
        ensure!(nodes >= NODES_MIN, "even {failed} nodes are too many");
        match passes(nodes).await? {
            true => passed = nodes,
            false => failed = nodes,
        }
    }
    Ok(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn search_ends_within_a_tenth_below_the_capacity() {
        for capacity in [700, 4000, 27_000] {
            let found = search(async |nodes| Ok(nodes <= capacity)).await.unwrap();
            assert!((found..=found + found / 10).contains(&capacity), "{found}");
        }
        assert!(search(async |_| Ok(false)).await.is_err());
    }
}
