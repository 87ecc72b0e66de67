//! Adds `Content-MD5` to uploads, and signs requests again after a change. object_store has no hook before it signs.

use anyhow::{Context, bail};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::Method;
use http::header::{AUTHORIZATION, HeaderValue};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::CredentialProvider;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::azure::{AzureAuthorizer, AzureCredential};
use object_store::client::HttpRequest;
use std::sync::Weak;

const CONTENT_MD5: &str = "content-md5";
/// Other tasks get a turn after this many bytes are hashed.
const HASHED_BYTES_PER_TURN: usize = 64 << 10;

/// The source of a client's credentials. The references are weak, because the source itself holds an HTTP client.
pub(crate) enum Signer {
    S3(Weak<dyn CredentialProvider<Credential = AwsCredential>>),
    Azure(Weak<dyn CredentialProvider<Credential = AzureCredential>>),
}

fn authorization(request: &HttpRequest) -> &str {
    let value = request.headers().get(AUTHORIZATION);
    value.and_then(|it| it.to_str().ok()).unwrap_or_default()
}

/// The region and the service that an AWS request is signed for.
pub(super) fn aws_scope(request: &HttpRequest) -> Option<(&str, &str)> {
    let credential = authorization(request).rsplit_once("/aws4_request")?.0;
    let (rest, service) = credential.rsplit_once('/')?;
    Some((rest.rsplit_once('/')?.1, service))
}

/// Adds the checksum that a bucket with Object Lock demands of objects and parts. Returns whether it did.
pub(super) async fn add_checksum(request: &mut HttpRequest) -> anyhow::Result<bool> {
    // The directory buckets of S3 Express don't support MD5.
    let is_express = aws_scope(request).is_some_and(|it| it.1 != "s3");
    if request.method() != Method::PUT || is_express || request.headers().contains_key(CONTENT_MD5)
    {
        return Ok(false);
    }
    let (mut body, mut hash) = (request.body().clone(), Md5::new());
    while let Some(frame) = body.frame().await {
        let bytes = frame?.into_data().unwrap_or_default();
        for chunk in bytes.chunks(HASHED_BYTES_PER_TURN) {
            hash.update(chunk);
            if chunk.len() == HASHED_BYTES_PER_TURN {
                tokio::task::yield_now().await;
            }
        }
    }
    let value = HeaderValue::try_from(BASE64_STANDARD.encode(hash.finalize()))?;
    request.headers_mut().insert(CONTENT_MD5, value);
    Ok(true)
}

impl Signer {
    /// Replaces the signature, which covers the query and `Content-MD5`. A request that has only a token needs none.
    pub(super) async fn sign_again(&self, request: &mut HttpRequest) -> anyhow::Result<()> {
        const CLOSED: &str = "the bucket's client is closed";
        match self {
            Self::S3(source) => {
                let region = match aws_scope(request) {
                    None => return Ok(()),
                    Some((region, "s3")) => region.to_owned(),
                    Some((_, service)) => bail!("cannot sign a request for {service}"),
                };
                let source = source.upgrade().context(CLOSED)?;
                let credential = source.get_credential().await?;
                let digest = payload_digest(request);
                AwsAuthorizer::new(&credential, "s3", &region)
                    .with_sign_payload(digest.is_some())
                    .try_authorize(request, digest.as_deref())?;
            }
            Self::Azure(source) => {
                let signature = authorization(request).strip_prefix("SharedKey ");
                let Some((account, _)) = signature.and_then(|it| it.split_once(':')) else {
                    return Ok(());
                };
                let account = account.to_owned();
                let source = source.upgrade().context(CLOSED)?;
                let credential = source.get_credential().await?;
                request.headers_mut().remove(AUTHORIZATION);
                AzureAuthorizer::new(&credential, &account).try_authorize(request)?;
            }
        }
        Ok(())
    }
}

/// The body's SHA-256 from the first signature, or `None` if the body is unsigned.
fn payload_digest(request: &HttpRequest) -> Option<Vec<u8>> {
    let hex = request
        .headers()
        .get("x-amz-content-sha256")?
        .to_str()
        .ok()?;
    let byte = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    (0..hex.len()).step_by(2).map(byte).collect()
}
