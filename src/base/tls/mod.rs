//! TLS on top of the streams that `env` provides.
//!
//! Higher layers see only a network whose addresses can start with `tls://` ([`ClientTls::over`]), and a listener that
//! returns connections after their handshake ([`SecureListener`]). The result is an ordinary stream that knows the
//! identity of the other end. None of this code runs unless an address uses TLS, so a simulated network never needs it.
//!
//! | file | what |
//! |---|---|
//! | [`client`] [`server`] [`listener`] | the client and server sides |
//! | [`handshake`] [`hello`] [`session`] | the handshake, and encryption afterward |
//! | [`trust`] [`certificate`] [`revocation`] | verifying and parsing certificates |
//! | [`caller_address`] | checks a peer's address against its certificate |
//! | [`admitted`] | who has connected with a certificate |
//! | [`automatic`] | self-signed certificates |
//! | [`live`] [`files`] | loads the files, and reloads them when they change |
//! | [`pem`] | PEM as editors, shells and OpenSSL save it |
//! | [`protocol`] [`failure`] | versions and ciphers; error messages in Go's wording |

mod admitted;
mod automatic;
mod caller_address;
mod certificate;
mod client;
mod failure;
mod files;
mod handshake;
mod hello;
#[cfg(test)]
mod hello_tests;
mod listener;
mod live;
pub mod pem;
mod protocol;
mod revocation;
mod server;
mod session;
mod trust;

pub use admitted::{Holder, Usage};
pub use automatic::OwnCertificate;
pub use client::{ClientTls, ClientTlsSettings};
#[doc(hidden)]
pub use failure::NOT_VALID_YET;
pub use files::Expiries;
pub use files::common_name;
pub use listener::SecureListener;
pub use server::{Callers, ServerTls};
