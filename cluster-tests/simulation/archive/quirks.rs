//! The ways in which real object stores misbehave, besides losing requests and responses.

use rand::RngExt;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use std::fmt;

/// One bucket's quirks. Stalls and short downloads end when the faults are healed. The others belong to the store's
/// software or its access policy, so they stay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Quirks {
    /// Some requests and responses hang for seconds, and are then lost.
    pub(super) stalls: bool,
    /// Some downloads end halfway, with or without an error.
    pub(super) cuts_downloads: bool,
    /// Some listings end early, with no sign that they are incomplete.
    pub(super) cuts_listings: bool,
    pub(super) refuses_overwrites: bool,
    /// A missing object gets 403 instead of 404.
    pub(super) hides_missing: bool,
}

impl Quirks {
    pub(super) fn draw(random: &mut StdRng) -> Self {
        let mut has = || random.random_ratio(2, 5);
        Self {
            stalls: has(),
            cuts_downloads: has(),
            cuts_listings: has(),
            refuses_overwrites: has(),
            hides_missing: has(),
        }
    }
}

/// Continues a sentence that starts with "the bucket".
impl fmt::Display for Quirks {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = [
            (self.stalls, "stalls"),
            (self.cuts_downloads, "cuts downloads short"),
            (self.cuts_listings, "cuts listings short"),
            (self.refuses_overwrites, "refuses overwrites"),
            (self.hides_missing, "answers 403 for missing objects"),
        ];
        let mut own = all.iter().filter(|(has, _)| *has);
        own.try_for_each(|(_, quirk)| write!(formatter, ", {quirk}"))
    }
}
