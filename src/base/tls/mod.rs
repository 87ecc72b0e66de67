//! TLS on top of the streams that `env` provides.
//!
//! Higher layers see only a network whose addresses can start with `tls://` ([`ClientTls::over`]), and a listener that
//! returns connections after their handshake ([`SecureListener`]). The result is an ordinary stream that knows the
//! identity of the other end. None of this code runs unless an address uses TLS, so a simulated network never needs it.
//!
//! | file | what |
//! |---|---|
//! | [`settings`] | which certificates an end presents and accepts |
//! | [`client`] [`server`] [`listener`] | the client and server sides |
//! | [`handshake`] [`hello`] [`session`] | the handshake, and encryption afterward |
//! | [`trust`] | the one function that decides whom we trust |
//! | [`verifiers`] [`admission`] | ask it during a handshake, and again whenever a file changes |
//! | [`authorities`] [`certificate`] [`chain`] | the CA file, one certificate, and a verified chain |
//! | [`revocation`] [`key_serial`] [`record`] [`kept`] | revocation lists, revoked keys, and the entries that a member keeps and backs up |
//! | [`caller_address`] | checks a peer's address against its certificate |
//! | [`admitted`] | who has connected with a certificate |
//! | [`automatic`] | self-signed certificates |
//! | [`live`] [`files`] [`live_trust`] [`credentials`] | loads the files, and reloads them when they change |
//! | [`pem`] | PEM as editors, shells and OpenSSL save it |
//! | [`protocol`] [`failure`] | versions and ciphers; error messages in Go's wording |

mod admission;
mod admitted;
mod authorities;
#[cfg(feature = "member")]
mod automatic;
mod caller_address;
mod certificate;
mod chain;
mod client;
mod credentials;
mod failure;
mod files;
mod handshake;
mod hello;
#[cfg(test)]
mod hello_tests;
mod kept;
pub mod key_serial;
mod listener;
mod live;
mod live_trust;
pub mod pem;
mod protocol;
mod record;
mod revocation;
mod server;
mod session;
mod settings;
mod trust;
mod verifiers;

pub use admitted::Usage;
#[cfg(feature = "member")]
pub use automatic::OwnCertificate;
pub use client::{ClientTls, ClientTlsSettings};
pub use credentials::Reliance;
#[doc(hidden)]
pub use failure::NOT_VALID_YET;
pub use files::Expiries;
pub use files::common_name;
pub use kept::KeptRevocations;
pub use listener::SecureListener;
pub use live_trust::{LiveTrust, read_revocations};
pub use record::RevocationRecord;
pub use revocation::{ListDigest, Revocations};
pub use server::{Caller, Callers, ServerTls};
pub use settings::{Allowed, CertificateFiles, TlsProtocol, TlsSettings, TlsVersions};
pub use trust::Succession;
