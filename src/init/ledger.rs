//! The record of every certificate that was issued. A folder has only the newest one, but those that a renewal replaced
//! still work, and must be revoked with it.

use crate::authority::{CLOCK_SLACK, fingerprint};
use crate::folder::{exists, read};
use anyhow::{Context, Result};
use chrono::{DateTime, TimeDelta, Utc};
use serde::{Deserialize, Serialize};
use std::path::Path;
use x509_cert::Certificate;
use x509_cert::der::{DecodePem, Encode};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Issued {
    /// Its folder, such as `clients/app`.
    pub(crate) owner: String,
    /// The CA's name.
    pub(crate) issuer: String,
    pub(crate) serial: Vec<u8>,
    /// The fingerprint of its public key.
    pub(crate) key: String,
    pub(crate) days: u16,
    /// In seconds since 1970, like the next field.
    pub(crate) expires_at: i64,
    pub(crate) revoked_at: Option<u32>,
}

impl Issued {
    pub(crate) fn parse(owner: &str, pem: &str) -> Result<Self> {
        let certificate = Certificate::from_pem(pem.trim())?;
        let body = certificate.tbs_certificate();
        let [from, until] =
            [body.validity().not_before, body.validity().not_after].map(|it| it.to_unix_duration());
        let period = TimeDelta::from_std(until.saturating_sub(from))? - CLOCK_SLACK;
        Ok(Self {
            owner: owner.to_owned(),
            issuer: body.issuer().to_string().replacen("CN=", "", 1),
            serial: body.serial_number().as_bytes().to_vec(),
            key: fingerprint(&body.subject_public_key_info().to_der()?),
            days: period.num_days().max(1).try_into()?,
            expires_at: until.as_secs().try_into()?,
            revoked_at: None,
        })
    }
}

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
