//! Counters, durations, and the page that Prometheus reads.
//!
//! There is no registry. Each module owns its [`Counter`]s and [`Durations`], and the code that builds the [`Page`]
//! reads them. So two members in one process don't share metrics, most gauges are computed only during a scrape, and an
//! event costs one relaxed addition, with no lock, lookup or allocation. Metrics libraries need values to be pushed
//! into a registry or wrapped as collectors, and writing the format directly takes less code than either.

mod counter;
mod durations;
mod gauge;
mod latencies;
mod page;

pub use counter::Counter;
pub use durations::{Buckets, Durations};
pub use gauge::{Gauge, GaugeGuard};
pub use latencies::{Latencies, percentile};
pub use page::{Kind, Page};
