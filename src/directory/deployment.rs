//! Whether a member is managed by an operator or by Kubernetes. Each method is one decision that depends on this.

use quorate_base::config::{Config, StatefulSet};

#[derive(Clone, Copy)]
pub enum Deployment<'a> {
    /// An operator lists the members, and starts, moves and removes each one.
    ByHand,
    /// The cluster follows this set. Its pods come and go in any order, and nobody runs commands on them.
    Pod(&'a StatefulSet),
}

impl<'a> Deployment<'a> {
    pub fn of(config: &'a Config) -> Self {
        config.stateful_set.as_ref().map_or(Self::ByHand, Self::Pod)
    }

    pub fn stateful_set(self) -> Option<&'a StatefulSet> {
        match self {
            Self::ByHand => None,
            Self::Pod(set) => Some(set),
        }
    }

    /// Whether `--initial-cluster` lists the members. It doesn't for pods, which can be added or removed at any moment.
    pub fn has_fixed_list(self) -> bool {
        matches!(self, Self::ByHand)
    }

    /// Whether all initial members must be there to found a cluster.
    pub fn founds_together(self) -> bool {
        matches!(self, Self::Pod(_))
    }

    /// Whether a removed member puts its data aside at its next start, and joins again.
    pub fn clears_removed_data(self) -> bool {
        matches!(self, Self::Pod(_))
    }

    /// Whether a sole member registers its new peer URL without `member update`.
    pub fn registers_own_url(self) -> bool {
        matches!(self, Self::Pod(_))
    }

    /// Picks the advice that fits this kind of deployment.
    pub fn advice<T>(self, by_hand: T, pod: T) -> T {
        match self {
            Self::ByHand => by_hand,
            Self::Pod(_) => pod,
        }
    }
}

/// The setting that adds `code` to `--keep-own-data`. It keeps the existing codes, because a member can need several.
pub fn keep_own_setting(config: &Config, code: String) -> String {
    let mut codes = config.keep_own_data.clone();
    codes.push(code);
    let setting = Deployment::of(config).advice("--keep-own-data", "QUORATE_KEEP_OWN_DATA");
    format!("{setting}={}", codes.join(","))
}
