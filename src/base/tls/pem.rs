//! PEM as editors, shells and OpenSSL save it.

use super::certificate::{ANY_USAGE, CLIENT_USAGE, SERVER_USAGE};
use encoding_rs::UTF_8;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::Error;
use std::path::Path;
use x509_cert::der::asn1::{AnyRef, ObjectIdentifier};
use x509_cert::der::{self, Decode, Reader, SliceReader, Tag, Tagged};

/// The result of concatenating two files if the first has no final line break.
const JOINED: &str = "----------BEGIN ";

/// Rewrites a file into the strict form that the PEM parser expects.
pub fn normalize(file: &[u8]) -> Vec<u8> {
    ascii(file)
        .replace(JOINED, "-----\n-----BEGIN ")
        .replace(" TRUSTED CERTIFICATE-----", " CERTIFICATE-----")
        .into_bytes()
}

/// Replaces the parser's messages, which show lines as lists of numbers.
pub(super) fn malformed(path: &Path, error: &Error) -> anyhow::Error {
    let cause = match error {
        Error::MissingSectionEnd { .. } => "an END line is missing",
        Error::IllegalSectionStart { .. } => "a BEGIN line is malformed",
        Error::Base64Decode(_) => "a block is not valid base64",
        _ => "a block cannot be read",
    };
    let path = path.display();
    anyhow::anyhow!("{path} is not PEM: {cause}; replace the file with an intact copy")
}

pub(super) fn has_joined_blocks(file: &[u8]) -> bool {
    ascii(file).contains(JOINED)
}

/// Drops all characters that aren't ASCII, because PEM has none. They come from copying a web page, or from joining
/// files, which can leave a byte order mark in the middle.
fn ascii(file: &[u8]) -> String {
    let mut text = UTF_8.decode(file).0.into_owned();
    text.retain(|it| matches!(it, '\u{1}'..='\u{7f}'));
    text
}

/// Removes the settings that follow the certificate in OpenSSL's `TRUSTED CERTIFICATE`. Returns
/// `None` if they rule out TLS: bundles use the same format to list *distrusted* CAs.
pub(super) fn apply_trust_settings(
    block: CertificateDer<'static>,
) -> Option<CertificateDer<'static>> {
    let Ok(certificate) = SliceReader::new(&block).and_then(|mut reader| reader.tlv_bytes()) else {
        // Return a malformed certificate unchanged. The code that uses it reports the error.
        return Some(block);
    };
    let settings = block.get(certificate.len()..)?;
    (settings.is_empty() || allow_tls(settings).ok()?).then(|| certificate.to_vec().into())
}

/// Whether OpenSSL's trust settings allow TLS. Their format is
/// `SEQUENCE { trust SEQUENCE OF OID, reject [0] SEQUENCE OF OID, ... }`, and each field is optional.
fn allow_tls(settings: &[u8]) -> der::Result<bool> {
    let mut fields = SliceReader::new(AnyRef::from_der(settings)?.value())?;
    let mut is_allowed = true;
    while !fields.is_finished() {
        let field = AnyRef::decode(&mut fields)?;
        match field.tag() {
            Tag::Sequence => is_allowed &= lists_tls(field)?,
            Tag::ContextSpecific { number, .. } if number.value() == 0 => {
                is_allowed &= !lists_tls(field)?;
            }
            _ => {}
        }
    }
    Ok(is_allowed)
}

fn lists_tls(usages: AnyRef<'_>) -> der::Result<bool> {
    let usages: Vec<ObjectIdentifier> = AnyRef::new(Tag::Sequence, usages.value())?.decode_as()?;
    Ok([ANY_USAGE, CLIENT_USAGE, SERVER_USAGE]
        .iter()
        .any(|usage| usages.contains(usage)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn trust_settings_never_change_the_certificate(
            fields in prop::collection::vec(prop::sample::select(&[0_u8, 1, 2, 6, 0x30, 0xa0, 0xff][..]), 0..8),
        ) {
            let certificate = [0x30, 1, 7];
            let header = [0x30, u8::try_from(fields.len()).unwrap()];
            let block = [&certificate[..], &header, &fields].concat();
            prop_assert!(normalize(&block).is_ascii());
            prop_assert!(apply_trust_settings(block.into()).is_none_or(|kept| *kept == certificate));
        }
    }
}
