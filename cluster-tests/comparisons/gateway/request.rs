//! One HTTP request, and the part of its response that must match byte for byte.

use crate::masked_after;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// JSON fields whose values differ between clusters, by request path. A value ends at its closing quote.
const MASKED: &[(&str, &[&str])] = &[
    ("", &["cluster_id", "member_id", "raft_term"]),
    ("member/list", &["ID", "name", "peerURLs", "clientURLs"]),
    ("maintenance/alarm", &["revision"]),
    (
        "maintenance/status",
        &[
            "leader",
            "dbSize",
            "dbSizeInUse",
            "raftIndex",
            "raftTerm",
            "raftAppliedIndex",
            "storageVersion",
        ],
    ),
    // The remaining TTL depends on timing.
    ("timetolive", &["TTL"]),
];

/// A POST.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpRequest {
    pub path: &'static str,
    pub body: &'static str,
    /// How many lines to read from a streaming response, which never ends on its own.
    pub lines: Option<usize>,
    /// Whether the body is valid for the path.
    pub is_valid: bool,
}

impl HttpRequest {
    /// Parses a path and a body, optionally preceded by a stream's line count or by `invalid`.
    pub fn parse(line: &'static str) -> Self {
        let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
        if first.starts_with('/') {
            return Self {
                path: first,
                body: rest,
                lines: None,
                is_valid: true,
            };
        }
        Self {
            lines: first.parse().ok(),
            is_valid: first != "invalid",
            ..Self::parse(rest)
        }
    }

    /// Sends the request on a new connection. Returns the status and the masked body.
    pub async fn send(self, address: &str) -> Result<String> {
        let asked = timeout(CLUSTER_TIMEOUT, self.exchange(address)).await;
        asked.context("no answer in time")?
    }

    async fn exchange(self, address: &str) -> Result<String> {
        let stream = TcpStream::connect(address).await.context("connect")?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let connection = tokio::spawn(connection);
        let request = hyper::Request::post(self.path)
            .header("host", address)
            .body(Full::new(Bytes::from_static(self.body.as_bytes())))?;
        let response = sender.send_request(request).await.context("ask")?;
        let (head, mut body) = response.into_parts();
        let mut text = Vec::new();
        while let Some(frame) = body.frame().await {
            if let Ok(data) = frame.context("read the answer")?.into_data() {
                text.extend_from_slice(&data);
            }
            let lines = text.iter().filter(|byte| **byte == b'\n').count();
            if self.lines.is_some_and(|wanted| lines >= wanted) {
                break;
            }
        }
        drop(sender);
        connection.abort();
        let text = String::from_utf8(text).context("the answer is no text")?;
        if head.status == 200 {
            let kind = head.headers.get("content-type");
            ensure!(
                kind.is_some_and(|kind| kind == "application/json"),
                "{}: content type {kind:?}",
                self.path
            );
            return Ok(format!("200 {}", masked(self.path, &text)));
        }
        // Compare only the code and the message, because the other fields vary between versions.
        let error: serde_json::Value = serde_json::from_str(&text)
            .with_context(|| format!("{}: {text:?} is no JSON", self.path))?;
        let status = head.status.as_u16();
        let words = error["message"].as_str().unwrap_or_default();
        Ok(format!("{status} code {}\n{words}", error["code"]))
    }
}

/// Removes spaces outside strings. Go's protobuf library deliberately varies the spaces after commas between builds, to
/// discourage comparing its output.
fn without_spaces(text: &str) -> String {
    let (mut in_string, mut escaped) = (false, false);
    let is_kept = |character: &char| {
        let kept = in_string || *character != ' ';
        in_string ^= *character == '"' && !escaped;
        escaped = in_string && *character == '\\' && !escaped;
        kept
    };
    text.chars().filter(is_kept).collect()
}

fn masked(path: &str, text: &str) -> String {
    let mut text = without_spaces(text);
    let masks = MASKED.iter().filter(|(part, _)| path.contains(part));
    for field in masks.flat_map(|(_, fields)| *fields) {
        for before in [format!("\"{field}\":\""), format!("\"{field}\":[\"")] {
            // Masking stops at a minus sign, so that a TTL of -1 stays visible. It means that the lease doesn't exist.
            text = masked_after(&text, &before, |character| !['"', '-'].contains(&character));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spaces_are_kept_only_inside_strings() {
        let text = r#"{"a": "b c\" d", "e" :[1, 2]}"#;
        assert_eq!(without_spaces(text), r#"{"a":"b c\" d","e":[1,2]}"#);
    }

    #[test]
    fn only_fields_that_vary_between_clusters_are_masked() {
        let gone = masked("/v3/lease/timetolive", r#"{"ID":"8", "TTL":"-1"}"#);
        assert_eq!(gone, r#"{"ID":"8","TTL":"*-1"}"#);
        let body = r#"{"header":{"member_id":"12","revision":"3"},"members":[{"ID":"12","peerURLs":["http://a"]}]}"#;
        assert_eq!(
            masked("/v3/cluster/member/list", body),
            r#"{"header":{"member_id":"*","revision":"3"},"members":[{"ID":"*","peerURLs":["*"]}]}"#
        );
    }
}
