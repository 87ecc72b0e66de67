//! One end's own certificate and its trust, and the rustls configuration that is built from the two.

use super::certificate::Purpose;
use super::chain::Chain;
use super::files::{Expiries, Files};
use super::live::Live;
use super::live_trust::LiveTrust;
use super::protocol;
use super::settings::{CertificateFiles, TlsProtocol};
use super::trust::Trust;
use parking_lot::Mutex;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::sync::Arc;

/// The CAs on which a certificate depends.
#[derive(Clone, Debug, Default)]
pub struct Reliance {
    /// Their keys. Any one of them in a CA file is enough.
    pub authorities: Vec<Vec<u8>>,
    /// The name of the certificate's direct issuer, in DER.
    pub issuer_name: Vec<u8>,
}

impl Reliance {
    pub(super) fn new(chain: &Chain, trust: &Trust) -> Self {
        Self {
            authorities: trust
                .sufficient_for(chain)
                .into_iter()
                .map(Vec::from)
                .collect(),
            issuer_name: chain.issuer_name.clone(),
        }
    }
}

type Configure<C> =
    dyn Fn(Option<Arc<SingleCertAndKey>>, Option<Arc<Trust>>) -> anyhow::Result<C> + Send + Sync;

pub(super) struct Credentials<C> {
    own: Live<Option<Arc<CertifiedKey>>>,
    /// The role in which the own certificate is presented.
    purpose: Purpose,
    /// `None` if the other end isn't verified.
    pub(super) trust: Option<LiveTrust>,
    configure: Box<Configure<C>>,
    /// With the version that it was built from.
    config: Mutex<Option<(u64, Arc<C>)>>,
}

impl<C> Credentials<C> {
    /// `what` is a description for the log. Doesn't read the files yet.
    pub(super) fn new(
        what: &str,
        (pair, purpose): (Option<CertificateFiles>, Purpose),
        trust: Option<LiveTrust>,
        configure: impl Fn(Option<Arc<SingleCertAndKey>>, Option<Arc<Trust>>) -> anyhow::Result<C>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        let paths = Vec::from_iter(pair.iter().flat_map(|it| [it.cert.clone(), it.key.clone()]));
        let load = move |files: &Files| {
            let provider = protocol::provider(&TlsProtocol::default());
            let load = |pair| protocol::presented(files, pair, &provider).map(Arc::new);
            pair.as_ref().map(load).transpose()
        };
        Self {
            own: Live::new(what, paths, load),
            purpose,
            trust,
            configure: Box::new(configure),
            config: Mutex::default(),
        }
    }

    /// Changes whenever changed files have been loaded.
    pub(super) fn version(&self) -> u64 {
        self.own.version() + self.trust.as_ref().map_or(0, |it| it.live.version())
    }

    /// The configuration for the files' current contents. See [`Live::current`].
    pub(super) fn current(&self) -> anyhow::Result<Arc<C>> {
        self.own.current()?;
        if let Some(trust) = &self.trust {
            trust.live.current()?;
        }
        let mut config = self.config.lock();
        // The version is read first, so that a change in between causes another rebuild.
        let version = self.version();
        if let Some((_, config)) = config.as_ref().filter(|it| it.0 == version) {
            return Ok(config.clone());
        }
        let own = self
            .own_key()
            .map(|it| Arc::new(SingleCertAndKey::from(it)));
        let built = Arc::new((self.configure)(own, self.latest_trust())?);
        *config = Some((version, built.clone()));
        Ok(built)
    }

    fn own_key(&self) -> Option<Arc<CertifiedKey>> {
        self.own.latest()?.as_ref().clone()
    }

    fn latest_trust(&self) -> Option<Arc<Trust>> {
        self.trust.as_ref()?.latest()
    }

    fn own_chain(&self, trust: &Trust) -> Option<Arc<Chain>> {
        trust.trace(&self.own_key()?.cert, self.purpose)
    }

    pub(super) fn own_reliance(&self) -> Option<Reliance> {
        let trust = self.latest_trust()?;
        Some(Reliance::new(&*self.own_chain(&trust)?, &trust))
    }

    /// When the own certificate expires, and [the CAs](Trust::expiry). Empty before the first use. This can read the
    /// disk.
    pub(super) fn expiries(&self, others: &[&Chain], now: u64) -> Expiries {
        let mut expiries = self.own.expiries();
        if let Some(live) = self.trust.as_ref().filter(|it| it.latest().is_some())
            && let (Some(file), Ok(trust)) = (&live.ca_file, live.live.current())
            && let Some(expiry) = trust.expiry(self.own_chain(&trust).as_deref(), others, now)
        {
            let known = expiries.entry(file.display().to_string()).or_insert(expiry);
            *known = expiry.min(*known);
        }
        expiries
    }

    /// See [`Live::error_on_disk`].
    pub(super) fn error_on_disk(&self, unix_ms: u64) -> Option<String> {
        let of_trust = self
            .trust
            .as_ref()
            .and_then(|it| it.live.error_on_disk(unix_ms));
        self.own.error_on_disk(unix_ms).or(of_trust)
    }
}
