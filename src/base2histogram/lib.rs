//! Histograms that record nothing.
//!
//! openraft records histograms of its own work, which only its `runtime-stats` feature can show, and the published
//! crate keeps 26 MB of tables in memory for them. This replacement has the API that openraft calls and stores nothing.
//! `[patch.crates-io]` applies only within this repository, so a build from the output of `cargo package` uses the
//! published crate and 26 MB more memory.

use std::fmt::{Display, Formatter, Result};
use std::marker::PhantomData;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Self(PhantomData)
    }

    pub fn record(&mut self, _value: u64) {}

    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl Display for PercentileStats {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Result {
        formatter.write_str("not recorded")
    }
}

#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    pub fn new() -> Self {
        Self
    }

    #[must_use]
    pub fn add<T>(self, _name: impl Into<String>, _histogram: Histogram<T>) -> Self {
        self
    }
}

impl Display for AsciiChart {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> Result {
        formatter.write_str("not recorded")
    }
}
