//! Values in JSON.

use super::error::{ClientError, WriteError};
use super::fields::copy;
use super::prefix::Prefix;
use super::retry::Client;
use quorate_base::types::Revision;
use serde::Serialize;
use serde::de::DeserializeOwned;

impl Client {
    /// Like [`Self::get`], for a value in JSON. That includes counters.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, ClientError> {
        let pair = self.get(copy(key)).await?;
        (pair.map(|it| decode(&self.prefix, &it.key, &it.value))).transpose()
    }

    /// Like [`Self::set`], for a value in JSON.
    pub async fn set_json(
        &self,
        key: impl AsRef<[u8]>,
        value: &impl Serialize,
    ) -> Result<Revision, WriteError> {
        let value = encode(&self.prefix, key.as_ref(), value).map_err(WriteError::NotApplied)?;
        self.set(key, value).await
    }
}

/// The key is only for the error message.
pub(super) fn decode<T: DeserializeOwned>(
    prefix: &Prefix,
    key: &[u8],
    value: &[u8],
) -> Result<T, ClientError> {
    serde_json::from_slice(value).map_err(|why| ClientError::invalid_value(&prefix.show(key), why))
}

pub(super) fn encode(
    prefix: &Prefix,
    key: &[u8],
    value: &impl Serialize,
) -> Result<Vec<u8>, ClientError> {
    serde_json::to_vec(value).map_err(|why| ClientError::invalid_value(&prefix.show(key), why))
}
