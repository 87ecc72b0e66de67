//! TLS error messages in Go's wording, because users and etcd's own tests search for it.

use rustls::{AlertDescription, CertificateError, Error};
use std::io;

/// Part of every error about a certificate that isn't valid yet.
pub const NOT_VALID_YET: &str = "its start date is in the future";

pub(super) fn of(error: &Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, describe(error))
}

/// The error for an unexpectedly closed connection. It replaces rustls's message, which links to the rustls manual.
pub(super) fn closed() -> io::Error {
    let message = "the other end closed the connection; check its log for the reason";
    io::Error::new(io::ErrorKind::UnexpectedEof, message)
}

fn describe(error: &Error) -> String {
    match error {
        Error::AlertReceived(alert) => format!("remote error: tls: {}", describe_alert(*alert)),
        Error::InvalidMessage(_) => {
            "tls: first record does not look like a TLS handshake".to_owned()
        }
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::InvalidCertificate(why) => {
            format!(
                "tls: failed to verify certificate: {}",
                describe_certificate_error(why)
            )
        }
        other => format!("tls: {other}"),
    }
}

fn describe_certificate_error(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => {
            "x509: certificate signed by unknown authority".to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "x509: certificate has expired or is not yet valid".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            format!("x509: certificate has expired or is not yet valid: {NOT_VALID_YET}")
        }
        CertificateError::BadSignature => {
"x509: invalid signature (a different CA with the same name, or an RSA key under 2048 bits)".to_owned()
}
        CertificateError::InvalidPurpose => {
            "x509: certificate specifies an incompatible key usage".to_owned()
        }
        CertificateError::Revoked => "certificate is revoked".to_owned(),
        // This variant doesn't say which name was rejected. Only our own check against the allowed names returns it.
        CertificateError::NotValidForName => "client certificate authentication failed".to_owned(),
        other => format!("x509: {other}"),
    }
}

fn describe_alert(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::CloseNotify => "close notify",
        AlertDescription::UnexpectedMessage => "unexpected message",
        AlertDescription::BadRecordMac => "bad record MAC",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::IllegalParameter => "illegal parameter",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UserCanceled => "user canceled",
        AlertDescription::UnrecognisedName => "unrecognized name",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        _ => "unknown alert",
    }
}
