//! The objects that a command needed and couldn't read. They make it fail, after it has printed the rest.

use super::text::{arguments, printable};
use crate::kubernetes::Location;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// How many objects the error names for each reason.
const NAMES_MAX: usize = 5;

/// The objects by reason. A reason completes "it is …".
#[derive(Default)]
pub(super) struct Unread(Mutex<BTreeMap<String, BTreeSet<Location>>>);

impl Unread {
    pub(super) fn add(&self, location: &Location, why: String) {
        let mut reasons = self.0.lock();
        reasons.entry(why).or_default().insert(location.clone());
    }

    /// A line for each reason.
    pub(super) fn lines(&self) -> Vec<String> {
        let line = |(why, locations): (&String, &BTreeSet<Location>)| {
            let names: Vec<_> = locations.iter().take(NAMES_MAX).map(arguments).collect();
            let more = match locations.len() - names.len() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            printable(&format!("{}{more}: {why}", names.join(", ")))
        };
        self.0.lock().iter().map(line).collect()
    }
}
