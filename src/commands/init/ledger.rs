//! The record of every certificate that was issued. A folder has only the newest one, but those that a renewal replaced
//! still work, and must be revoked with it.

use crate::authority::Issued;
use crate::folder::{exists, read};
use anyhow::{Context, Result};
use chrono::{DateTime, Utc};
use std::path::Path;

#[derive(Default)]
pub(crate) struct Ledger(pub(crate) Vec<Issued>);

impl Ledger {
    /// It has one line of JSON for each certificate. `None` if there is no such file.
    pub(crate) fn read(path: &Path) -> Result<Option<Self>> {
        if !exists(path) {
            return Ok(None);
        }
        let text = read(path)?;
        let all = serde_json::Deserializer::from_str(&text).into_iter();
        let all = all.collect::<Result<_, _>>();
        let damaged = || {
            format!(
                "cannot read {}: restore it from your copy of the folder",
                path.display()
            )
        };
        Ok(Some(Self(all.with_context(damaged)?)))
    }

    pub(crate) fn text(&self) -> Result<String> {
        let lines = self
            .0
            .iter()
            .map(|it| Ok(serde_json::to_string(it)? + "\n"));
        lines.collect()
    }

    pub(crate) fn add(&mut self, issued: Issued) {
        if !self.0.iter().any(|it| it.serial == issued.serial) {
            self.0.push(issued);
        }
    }

    /// Returns the owners of the chosen certificates that weren't revoked before, each once.
    pub(crate) fn revoke(
        &mut self,
        now: DateTime<Utc>,
        is_chosen: impl Fn(&Issued) -> bool,
    ) -> Result<Vec<String>> {
        let now = now
            .timestamp()
            .try_into()
            .context("the system clock is not set")?;
        let mut owners = Vec::new();
        for it in self
            .0
            .iter_mut()
            .filter(|it| it.revoked_at.is_none() && is_chosen(it))
        {
            it.revoked_at = Some(now);
            owners.push(it.owner.clone());
        }
        owners.sort();
        owners.dedup();
        Ok(owners)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read_whole() {
        let path = Path::new("../../../tests/data/ledger-1/issued");
        let ledger = Ledger::read(path).unwrap().unwrap();
        assert_eq!(ledger.text().unwrap(), read(path).unwrap());
        let revoked = ledger.0.iter().filter(|it| it.revoked_at.is_some());
        assert_eq!(Vec::from_iter(revoked.map(|it| &it.owner)), ["clients/app"]);
    }
}
