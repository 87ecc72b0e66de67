//! Reads a StatefulSet's size from the Kubernetes API, using the pod's service account.
//!
//! ```text
//! GET /apis/apps/v1/namespaces/NAMESPACE/statefulsets/NAME
//! Authorization: Bearer TOKEN
//! ```

use crate::start::fetch::fetch;
use anyhow::{Context, bail};
use http::header::{ACCEPT, AUTHORIZATION, HOST, HeaderValue};
use http::{Request, StatusCode};
use http_body_util::Empty;
use quorate_base::config::StatefulSet;
use quorate_base::env::network::secure_address;
use quorate_base::env::{Env, Network, settings_file};
use quorate_base::tls::{ClientTls, ClientTlsSettings};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for a request that is repeated if it fails.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Kubernetes doesn't store objects larger than this.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// How much of an error response is included in our error message.
const REASON_CHARS_MAX: usize = 300;
/// A larger replica count is assumed to be a typo.
const PODS_MAX: u32 = 100;
/// The annotation with the number of votes. It isn't on the pod template, because changing that restarts all pods.
const VOTES: &str = "quorate/voters";

/// The size of a set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Size {
    /// The ordinals of the desired pods.
    pub wanted: Range<u32>,
    /// The number of existing pods, including those that were scaled down.
    pub pods: u32,
    /// The number of votes, if the set has read replicas. Otherwise every pod has a vote.
    pub votes: Option<u32>,
}

#[derive(Deserialize)]
struct Object {
    #[serde(default)]
    metadata: Metadata,
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Default, Deserialize)]
struct Metadata {
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Spec {
    replicas: u32,
    #[serde(default)]
    ordinals: Ordinals,
}

#[derive(Default, Deserialize)]
struct Ordinals {
    #[serde(default)]
    start: u32,
}

#[derive(Default, Deserialize)]
struct Status {
    #[serde(default)]
    replicas: u32,
}

/// An error response from Kubernetes.
#[derive(Deserialize)]
struct Refusal {
    message: String,
}

impl Size {
    fn read(object: &[u8]) -> anyhow::Result<Self> {
        let object: Object =
            serde_json::from_slice(object).context("the response is not a StatefulSet")?;
        let Spec { replicas, ordinals } = object.spec;
        let end = ordinals.start.checked_add(replicas);
        let end = end.filter(|_| replicas <= PODS_MAX);
        let end = end.with_context(|| format!("{replicas} members are too many for a cluster"))?;
        let votes = object.metadata.annotations.get(VOTES);
        let votes = votes.map(|it| it.parse().map(NonZeroU32::get)).transpose();
        Ok(Self {
            votes: votes
                .with_context(|| format!("the annotation {VOTES} is not a positive number"))?,
            wanted: ordinals.start..end,
            pods: object.status.replicas.min(PODS_MAX),
        })
    }

    /// The pods that get a vote when they join. There are as many as there are votes.
    pub(super) fn voters(&self) -> Range<u32> {
        let end = self
            .wanted
            .start
            .saturating_add(self.votes.unwrap_or(u32::MAX));
        self.wanted.start..end.min(self.wanted.end)
    }

    /// The ordinals of all pods that might exist.
    pub(super) fn all(&self) -> Range<u32> {
        let end = self.wanted.start.saturating_add(self.pods);
        self.wanted.start..end.max(self.wanted.end)
    }
}

/// A client for reading the set's size.
pub(super) struct Kubernetes {
    set: StatefulSet,
    network: Arc<dyn Network>,
}

impl Kubernetes {
    pub(super) fn new(set: &StatefulSet, env: &Env) -> anyhow::Result<Self> {
        let settings = ClientTlsSettings {
            trusted_ca_file: Some(set.service_account.join("ca.crt")),
            ..ClientTlsSettings::default()
        };
        let worker = env.threads.worker("kubernetes");
        let worker = worker.context("cannot start a thread for Kubernetes requests")?;
        Ok(Self {
            set: set.clone(),
            network: ClientTls::for_http1(settings, worker).over(env.network.clone()),
        })
    }

    pub(super) async fn size(&self) -> anyhow::Result<Size> {
        self.size_within(REQUEST_TIMEOUT).await
    }

    pub(super) async fn size_within(&self, limit: Duration) -> anyhow::Result<Size> {
        let asked = timeout(limit, self.ask()).await;
        let asked = asked.unwrap_or_else(|_| bail!("no response for {limit:?}"));
        asked.with_context(|| {
            let StatefulSet {
                name, api_server, ..
            } = &self.set;
            format!("cannot query Kubernetes at {api_server} for the size of StatefulSet {name}")
        })
    }

    async fn ask(&self) -> anyhow::Result<Size> {
        // Read the files for every request, because the token is rotated every hour.
        let (namespace, token) = (self.credential("namespace")?, self.credential("token")?);
        let StatefulSet {
            name, api_server, ..
        } = &self.set;
        let mut authorization = HeaderValue::from_str(&format!("Bearer {token}"))?;
        authorization.set_sensitive(true);
        let place = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}");
        let request = Request::get(place)
            .header(HOST, api_server)
            .header(AUTHORIZATION, authorization)
            .header(ACCEPT, "application/json")
            .body(Empty::new())?;
        let stream = self.network.connect(&secure_address(api_server)).await?;
        // Use HTTP/1.1, because API servers can have HTTP/2 disabled.
        let mut response = fetch(stream, request).await?;
        let body = response.bytes(RESPONSE_BYTES_MAX).await?;
        match response.status {
            StatusCode::OK => Size::read(&body),
            status => bail!("{status}: {}", reason(&body)),
        }
    }

    fn credential(&self, name: &str) -> anyhow::Result<String> {
        let path = self.set.service_account.join(name);
        let shown = path.display();
        let bytes = settings_file::read(&path).with_context(|| format!("cannot read {shown}"))?;
        let text =
            String::from_utf8(bytes).with_context(|| format!("{shown} is not valid UTF-8"))?;
        Ok(text.trim().to_owned())
    }
}

fn reason(body: &[u8]) -> String {
    let refusal = serde_json::from_slice(body);
    let said = refusal.map_or_else(
        |_| String::from_utf8_lossy(body).into_owned(),
        |Refusal { message }| message,
    );
    said.chars().take(REASON_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn desired_pods_start_at_the_first_ordinal() {
        let read = |object: &str| Size::read(object.as_bytes());
        let size = |wanted, pods| Size {
            wanted,
            pods,
            votes: None,
        };
        let plain = r#"{"kind":"StatefulSet","spec":{"replicas":3},"status":{"replicas":5}}"#;
        assert_eq!(read(plain).unwrap(), size(0..3, 5));
        assert_eq!(read(plain).unwrap().all(), 0..5);
        let later = r#"{"spec":{"replicas":2,"ordinals":{"start":4}}}"#;
        assert_eq!(read(later).unwrap(), size(4..6, 0));
        assert_eq!(read(later).unwrap().all(), 4..6);
        let voters = |votes: &str| {
            let metadata = format!(r#""metadata":{{"annotations":{{"{VOTES}":"{votes}"}}}}"#);
            read(&format!(r#"{{{metadata},"spec":{{"replicas":5}}}}"#))
                .ok()
                .map(|it| it.voters())
        };
        assert_eq!(
            ["3", "7", "0", "x"].map(voters),
            [Some(0..3), Some(0..5), None, None]
        );
        for wrong in [
            "",
            "[]",
            r#"{"spec":{}}"#,
            r#"{"spec":{"replicas":-1}}"#,
            r#"{"spec":{"replicas":101}}"#,
            r#"{"spec":{"replicas":1,"ordinals":{"start":4294967295}}}"#,
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn kubernetes_error_message_is_extracted_and_truncated() {
        assert_eq!(
            reason(br#"{"kind":"Status","message":"forbidden"}"#),
            "forbidden"
        );
        assert_eq!(
            reason("ä".repeat(1000).as_bytes()),
            "ä".repeat(REASON_CHARS_MAX)
        );
    }
}
