//! Lookups that outlive their callers.
//!
//! A member gives up on a connection after two election timeouts, which is much less than a lookup can take. Its next
//! attempt joins the same lookup, or finds its result.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// Addresses are kept this many times as long as their lookup took. So with fast name servers, a changed address applies
/// almost at once.
const LIFETIME_FACTOR: u32 = 10;
const LIFETIME_MAX: Duration = Duration::from_secs(15);

/// The addresses of a host, or why there are none.
pub(super) type LookupResult = Result<Vec<IpAddr>, String>;
/// The result of a lookup, or `None` while it is running.
type Lookup = watch::Receiver<Option<LookupResult>>;

/// The running and the recent lookups, by host.
pub(super) struct SharedLookups {
    runtime: Handle,
    lookups: Arc<Mutex<HashMap<String, Lookup>>>,
}

impl SharedLookups {
    pub(super) fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            lookups: Arc::default(),
        }
    }

    /// Runs `lookup`, unless there already is one for this host.
    pub(super) async fn get(
        &self,
        host: &str,
        lookup: impl Future<Output = LookupResult> + Send + 'static,
    ) -> LookupResult {
        let mut result = {
            let mut lookups = self.lookups.lock();
            let entry = lookups.entry(host.to_owned());
            entry.or_insert_with(|| self.start(host, lookup)).clone()
        };
        let found = result.wait_for(Option::is_some).await;
        let found = found.ok().and_then(|found| found.clone());
        found.unwrap_or_else(|| Err("the lookup was canceled".to_owned()))
    }

    fn start(
        &self,
        host: &str,
        lookup: impl Future<Output = LookupResult> + Send + 'static,
    ) -> Lookup {
        let (sender, receiver) = watch::channel(None);
        let (lookups, host) = (self.lookups.clone(), host.to_owned());
        self.runtime.spawn(async move {
            let start = Instant::now();
            let found = lookup.await;
            let is_kept = found.is_ok();
            sender.send_replace(Some(found));
            if is_kept {
                sleep(LIFETIME_MAX.min(start.elapsed() * LIFETIME_FACTOR)).await;
            }
            lookups.lock().remove(&host);
        });
        receiver
    }
}
