//! Opens connections to a peer.
//!
//! A caller must learn quickly that there is no connection, so that it can try elsewhere. But with a slow name server
//! or link, every attempt can take longer than the caller waits. So one attempt continues after its caller has given
//! up, and a later caller gets its connection. Each caller also starts a fresh attempt, which connects sooner after a
//! partition.

use futures_util::future::{FusedFuture, FutureExt};
use quorate_base::env::tasks::TaskSet;
use quorate_base::env::{ConnectionTraffic, Network, Stream, Traffic};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind::TimedOut};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// The timeout for a connection attempt that continues after its caller has given up. It covers two name servers that
/// each take their full five seconds.
const SLOW_CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The peer closes a connection that is still unused after this long.
pub const GREETING_TIMEOUT: Duration = Duration::from_secs(10);

/// A direct dial gets the connect timeout divided by this as a head start, before a reversed connection is requested.
const HEAD_START_SHARE: u32 = 4;

/// An attempt's result, and when it ended.
type Attempt = (io::Result<Stream>, Instant);

/// The unfinished attempts for one connection, by address index. Dropping this cancels them.
#[derive(Default)]
pub(super) struct Attempts {
    direct: ByAddress,
    reversed: ByAddress,
}

type ByAddress = BTreeMap<usize, TaskSet<Attempt>>;

#[derive(Clone)]
pub(crate) struct Dialler {
    network: Arc<dyn Network>,
    /// Asks the peer to [open the connection](super::reversal).
    reversed: Option<Arc<dyn Network>>,
    /// Every `host:port` at which the peer might respond.
    addresses: Arc<[String]>,
    /// The address to try first: the one after the address that last accepted a connection. Dialing again means that
    /// the last connection has ended, or that it reached a proxy with no peer behind it.
    next: Arc<AtomicUsize>,
    /// How long a caller waits for each address.
    connect_timeout: Duration,
    traffic: Arc<Traffic>,
}

impl Dialler {
    pub(super) fn new(
        network: Arc<dyn Network>,
        addresses: Vec<String>,
        connect_timeout: Duration,
        traffic: &Arc<Traffic>,
    ) -> Self {
        Self {
            network,
            reversed: None,
            addresses: addresses.into(),
            next: Arc::default(),
            connect_timeout,
            traffic: traffic.clone(),
        }
    }

    pub(super) fn or_reversed(self, network: Arc<dyn Network>) -> Self {
        Self {
            reversed: Some(network),
            ..self
        }
    }

    /// A dialler for the reversed connections that the peer requests. It counts no traffic, because the peer port does.
    pub(super) fn for_orders(&self) -> Self {
        Self {
            reversed: None,
            traffic: Arc::default(),
            ..self.clone()
        }
    }

    /// Waits even for a slow connection. For callers that have no alternative.
    pub(crate) async fn dial(&self) -> io::Result<Stream> {
        let (begun, mut attempts) = (Instant::now(), Attempts::default());
        loop {
            let round = Instant::now();
            match self.dial_briefly(&mut attempts).await {
                Err(_)
                    if round.elapsed() >= self.connect_timeout
                        && begun.elapsed() < SLOW_CONNECT_TIMEOUT => {}
                result => return result,
            }
        }
    }

    /// Waits for at most the connect timeout per address, and leaves unfinished attempts for the next call.
    pub(super) async fn dial_briefly(&self, attempts: &mut Attempts) -> io::Result<Stream> {
        let dialled = Box::pin(self.dial_either_way(attempts)).await;
        dialled.inspect(|_| *attempts = Attempts::default())
    }

    /// Dials directly, and after a head start also requests a reversed connection. If both fail, returns the direct
    /// error.
    async fn dial_either_way(&self, attempts: &mut Attempts) -> io::Result<Stream> {
        let mut direct = pin!(self.dial_over(&self.network, &mut attempts.direct));
        let Some(network) = &self.reversed else {
            return direct.await;
        };
        let until = Instant::now() + self.connect_timeout;
        let mut reversed = pin!(self.dial_over(network, &mut attempts.reversed).fuse());
        let dialled = match timeout(self.connect_timeout / HEAD_START_SHARE, &mut direct).await {
            Ok(dialled) => dialled,
            Err(_) => tokio::select! {
                biased;
                dialled = direct => dialled,
                Ok(stream) = &mut reversed => Ok(stream),
            },
        };
        match dialled {
            Err(_)
                if !reversed.is_terminated()
                    && let Ok(Ok(stream)) = timeout_at(until, &mut reversed).await =>
            {
                Ok(stream)
            }
            dialled => dialled,
        }
    }

    async fn dial_over(
        &self,
        network: &Arc<dyn Network>,
        attempts: &mut ByAddress,
    ) -> io::Result<Stream> {
        let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
        let addresses = self.addresses.iter().enumerate();
        let next = self.next.load(Ordering::Relaxed);
        for (at, address) in addresses.cycle().skip(next).take(self.addresses.len()) {
            let connected = self.connect(network, address, attempts.entry(at).or_default());
            match timeout(self.connect_timeout, connected).await {
                Ok(Ok(stream)) => {
                    self.next.store(at + 1, Ordering::Relaxed);
                    let traffic = ConnectionTraffic::of(self.traffic.clone());
                    return Ok(stream.counted(Arc::new(traffic)));
                }
                Ok(Err(error)) => failure = error,
                Err(_) => failure = TimedOut.into(),
            }
        }
        Err(failure)
    }

    async fn connect(
        &self,
        network: &Arc<dyn Network>,
        address: &str,
        attempts: &mut TaskSet<Attempt>,
    ) -> io::Result<Stream> {
        while let Some(attempt) = attempts.try_join_next() {
            if let Ok((Ok(stream), ended)) = attempt
                && ended.elapsed() < GREETING_TIMEOUT / 2
            {
                return Ok(stream);
            }
        }
        let limit = match attempts.is_empty() {
            true => SLOW_CONNECT_TIMEOUT.max(self.connect_timeout),
            false => self.connect_timeout,
        };
        let (network, address) = (network.clone(), address.to_owned());
        attempts.spawn(async move {
            let result = timeout(limit, network.connect(&address)).await;
            let result = result.unwrap_or_else(|_| Err(TimedOut.into()));
            (result, Instant::now())
        });
        while let Some(attempt) = attempts.join_next().await {
            match attempt?.0 {
                // The attempt that timed out might be an earlier caller's.
                Err(error) if error.kind() == TimedOut => {}
                result => return result,
            }
        }
        Err(TimedOut.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::BoxFuture;
    use quorate_base::env::Listener;
    use quorate_base::env::network_memory::MemoryNetwork;

    const TIMEOUT: Duration = Duration::from_millis(600);

    fn dialler(network: impl Network, addresses: &[&str]) -> Dialler {
        let addresses = addresses.iter().map(|it| (*it).to_owned()).collect();
        Dialler::new(Arc::new(network), addresses, TIMEOUT, &Arc::default())
    }

    #[tokio::test]
    async fn a_peer_is_dialled_at_all_its_addresses() {
        let network = MemoryNetwork::default();
        let dialler = dialler(network.clone(), &["here:1", "there:1"]);
        assert!(dialler.dial().await.is_err());
        let mut there = network.listen("there:1").await.unwrap();
        let _first = dialler.dial().await.unwrap();
        there.accept().await.unwrap();
        // The next connection tries the other address first.
        let mut here = network.listen("here:1").await.unwrap();
        let _second = dialler.dial().await.unwrap();
        here.accept().await.unwrap();
    }

    /// Every connection takes seven seconds to open.
    struct Slow(MemoryNetwork);

    impl Network for Slow {
        fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
            Box::pin(async move {
                tokio::time::sleep(Duration::from_secs(7)).await;
                self.0.connect(address).await
            })
        }

        fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
            self.0.listen(address)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connection_that_opens_after_its_caller_gave_up_is_used_by_a_later_one() {
        let network = MemoryNetwork::default();
        let _listener = network.listen("peer:1").await.unwrap();
        let dialler = dialler(Slow(network), &["peer:1"]);
        let mut attempts = Attempts::default();
        for _ in 0..11 {
            let error = dialler.dial_briefly(&mut attempts).await.err().unwrap();
            assert_eq!(error.kind(), TimedOut);
        }
        assert!(dialler.dial_briefly(&mut attempts).await.is_ok());
        assert!(dialler.dial().await.is_ok());
    }
}
