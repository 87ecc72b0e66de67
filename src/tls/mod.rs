//! Floor 1: TLS, between `env`'s streams and whoever reads and writes them.
//!
//! Nothing above knows it: a network whose addresses may begin with `tls:` ([`ClientTls::over`]), and a listener that hands
//! on those with whom it agreed ([`SecureListener`]). What remains of a connection is a stream that knows who is at its
//! other end. Where no address asks for TLS, nothing here runs: so it is with a simulated network.
//!
//! | file | what |
//! |---|---|
//! | [`client`] [`server`] [`listener`] | the side that connects, and the one that is connected to |
//! | [`handshake`] [`session`] | how both ends agree, and what goes through afterwards |
//! | [`trust`] [`certificate`] [`revocation`] | whose certificates are believed, and what one says |
//! | [`caller_address`] | whether a peer calls from where its certificate is for |
//! | [`automatic`] | certificates that a member makes itself |
//! | [`live`] [`files`] | what is made of files, and made anew when they change |
//! | [`pem`] | PEM as editors, shells and OpenSSL save it |
//! | [`protocol`] [`failure`] | versions and ciphers; Go's words for what went wrong |

mod automatic;
mod caller_address;
mod certificate;
mod client;
mod failure;
mod files;
mod handshake;
mod listener;
mod live;
pub(crate) mod pem;
mod protocol;
mod revocation;
mod server;
mod session;
mod trust;

pub use automatic::own_certificate;
pub(crate) use certificate::common_name;
pub use client::{ClientTls, ClientTlsSettings};
pub use listener::SecureListener;
pub use server::{Callers, ServerTls};
