//! Knobs: internal constants that the simulation varies from run to run, and from member to member.
//!
//! Like [coverage marks](crate::mark), they need the cargo feature `canaries`. A release always has the usual value.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Knob {
    /// The feature level that the member reports. A lower one makes the cluster behave as it does during an upgrade.
    FeatureLevel,
    /// The size of a segment of the Raft log. A short run never fills one of the usual size.
    SegmentBytes,
    /// How many bytes of changes a batch collects in memory before it writes them to RocksDB as one step. A simulation
    /// has too few keys to reach the usual limit.
    StepBytes,
    /// If nonzero, RocksDB is flushed after each step of a batch. This lets a simulation test recovery from a
    /// half-written batch, because only flushed steps survive a crash.
    FlushesStep,
}

#[cfg(not(feature = "canaries"))]
impl Knob {
    #[inline]
    pub fn or<T>(self, usual: T) -> T {
        usual
    }
}

#[cfg(feature = "canaries")]
pub use turned::turn_with;

#[cfg(feature = "canaries")]
mod turned {
    use super::Knob;
    use std::sync::OnceLock;

    static SETTING: OnceLock<fn(Knob) -> Option<u32>> = OnceLock::new();

    /// Sets the function that knows each knob's value. The first one stays.
    pub fn turn_with(setting: fn(Knob) -> Option<u32>) {
        SETTING.get_or_init(|| setting);
    }

    impl Knob {
        pub fn or<T: From<u32>>(self, usual: T) -> T {
            let turned = SETTING.get().and_then(|setting| setting(self));
            turned.map_or(usual, T::from)
        }
    }
}
