//! Verifies the other end of an open connection again whenever the CAs or the revocation lists change, even if the
//! connection is idle. It makes no difference which end dialed.

use super::certificate::{Certificate, Purpose};
use super::chain::Chain;
use super::failure;
use super::live::Live;
use super::live_trust::LiveTrust;
use super::trust::Trust;
use futures_util::task::AtomicWaker;
use rustls::Error;
use rustls::pki_types::{CertificateDer, UnixTime};
use std::io;
use std::sync::Arc;
use std::task::Waker;

pub(super) struct Admission {
    trust: Arc<Live<Trust>>,
    reader: Arc<AtomicWaker>,
    /// The version of the trust that last accepted the chain, or `None` once one has rejected it.
    version: Option<u64>,
    presented: Vec<CertificateDer<'static>>,
    purpose: Purpose,
    /// When the connection was opened.
    since: UnixTime,
    /// The kind of connection and the other end's address, for the log.
    end: (&'static str, String),
    _held: Box<dyn Send + Sync>,
}

impl Admission {
    /// Verifies the chain once more, because a resumed session skips that in its handshake.
    pub(super) fn new(
        trust: &LiveTrust,
        presented: &[CertificateDer<'static>],
        purpose: Purpose,
        since: UnixTime,
        (endpoint, address): (&'static str, &str),
    ) -> io::Result<(Self, Arc<Chain>)> {
        let admission = Self {
            trust: trust.live.clone(),
            reader: trust.live.listen(),
            version: Some(trust.live.version()),
            presented: presented.to_vec(),
            purpose,
            since,
            end: (endpoint, address.to_owned()),
            _held: Box::new(()),
        };
        let chain = admission.check().map_err(|error| failure::of(&error))?;
        Ok((admission, chain))
    }

    /// Keeps `held` for as long as the connection is open.
    pub(super) fn holding(self, held: impl Send + Sync + 'static) -> Self {
        Self {
            _held: Box::new(held),
            ..self
        }
    }

    /// A certificate that expires later doesn't close the connection, which may be all that keeps a quorum. The present
    /// time counts too, because a CA certificate that was renewed since then isn't valid for the earlier one.
    fn check(&self) -> Result<Arc<Chain>, Error> {
        let (Some(trust), Some((leaf, others))) =
            (self.trust.latest(), self.presented.split_first())
        else {
            return Err(Error::NoCertificatesPresented);
        };
        let at = |time| trust.check(leaf, others, time, self.purpose);
        at(self.since).or_else(|_| at(UnixTime::now()))
    }

    pub(super) fn wake_on_change(&self, waker: &Waker) {
        self.reader.register(waker);
    }

    /// Fails with `PermissionDenied` if the other end's certificate is no longer trusted.
    pub(super) fn confirm(&mut self) -> io::Result<()> {
        let version = self.trust.version();
        if self.version.is_some_and(|it| it != version) {
            let checked = self.check().map_err(|error| failure::of(&error));
            self.version = checked.is_ok().then_some(version);
            if let Err(error) = checked {
                let leaf = self
                    .presented
                    .first()
                    .and_then(|it| Certificate::read(it).ok());
                tracing::warn!(
                    endpoint = self.end.0,
                    "remote-addr" = self.end.1,
                    "common-name" = leaf.and_then(|it| it.common_name).unwrap_or_default(),
                    %error,
                    "closed connection whose certificate is no longer trusted"
                );
            }
        }
        let why = "the certificate is no longer trusted";
        match self.version {
            Some(_) => Ok(()),
            None => Err(io::Error::new(io::ErrorKind::PermissionDenied, why)),
        }
    }
}
