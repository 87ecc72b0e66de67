//! A run as a file: its schedule with its settings. Unlike a seed, it keeps its meaning when the generator changes.
//!
//! The schedule's fields are at the top level, so real processes can replay the file too.

use super::world::Setup;
use anyhow::{Context as _, Result};
use lab_judges::schedule::{self, Schedule};
use lab_judges::workload::Workload;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// Everything that a seed draws besides its schedule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Settings {
    pub workloads: Vec<Workload>,
    /// Operations per second.
    pub rate: u32,
    #[serde(flatten)]
    pub setup: Setup,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SavedRun {
    /// The bug that the run has found, in a sentence.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub about: String,
    /// Set until that bug is fixed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open: Option<OpenFailure>,
    /// `None` for a recording's `schedule.json`. The settings are then drawn from its seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Settings>,
    #[serde(flatten)]
    pub schedule: Schedule,
}

/// How to recognize a known failure in another run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenFailure {
    /// The run had a fault whose description contains this.
    pub needs: String,
    /// The failure's message contains one of these.
    pub says: Vec<String>,
}

impl SavedRun {
    pub fn read(file: &Path) -> Result<Self> {
        let mut run: Self = schedule::file::read(file)?;
        run.schedule = run.schedule.in_order();
        Ok(run)
    }

    pub fn write(&self, file: &Path) -> Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        std::fs::write(file, text).with_context(|| format!("write {}", file.display()))
    }
}
