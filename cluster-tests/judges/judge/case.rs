//! The judges' input: a recording, and the log reconstructed from it.

use super::log::Log;
use crate::record::operation::Operation;
use crate::record::recording::Recording;
use crate::record::timeline::Window;
use crate::workload::Workload;

/// A recording and its reconstructed log, which is built once and shared by the judges.
#[derive(Debug)]
pub struct Case<'a> {
    pub recording: &'a Recording,
    pub log: Log<'a>,
}

impl<'a> Case<'a> {
    pub fn new(recording: &'a Recording) -> Self {
        Self {
            recording,
            log: Log::gather(recording),
        }
    }

    /// The operations of one workload, with their numbers in the recording.
    pub fn of(&self, workload: Workload) -> impl Iterator<Item = (usize, &'a Operation)> {
        let operations = self.recording.operations.iter().enumerate();
        operations.filter(move |(_, operation)| operation.workload == workload.name())
    }

    /// Whether the workload was requested or recorded any operations.
    pub fn ran(&self, workload: Workload) -> bool {
        let name = workload.name();
        let mut asked = self.recording.about.workloads.iter();
        asked.any(|asked| asked == name) || self.of(workload).next().is_some()
    }

    /// The time windows of the faults that were injected. Skipped faults are left out.
    pub fn windows(&self) -> impl Iterator<Item = &'a Window> {
        let windows = self.recording.windows.iter();
        windows.filter(|window| window.skipped.is_none())
    }

    pub fn operation(&self, number: usize) -> Option<&'a Operation> {
        self.recording.operations.get(number)
    }

    /// Sorts operation numbers by invocation time and removes duplicates.
    pub fn in_order(&self, mut numbers: Vec<usize>) -> Vec<usize> {
        numbers.sort_unstable_by_key(|number| {
            let operation = self.operation(*number);
            (operation.map(|operation| operation.invoked), *number)
        });
        numbers.dedup();
        numbers
    }
}
