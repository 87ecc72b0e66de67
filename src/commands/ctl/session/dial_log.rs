//! Records what happened at each endpoint, to explain why a command failed.

use crate::outcome::complain;
use crate::{go, terminal};
use parking_lot::Mutex;
use quorate_base::env::network::{BoxFuture, without_security};
use quorate_base::env::{Listener, Network, Stream};
use quorate_client::{Observer, Tap};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The client's error for a timeout.
const TIMED_OUT: &str = "context deadline exceeded";
pub(super) const MAYBE_NO_QUORUM: &str = "The cluster may have lost its quorum";
const CHECK_CERTIFICATE: &str =
    "Is your certificate valid, and signed by a CA in the member's --trusted-ca-file?";

enum Outcome {
    /// Dialled, but no response yet.
    Pending,
    Connected,
    Failed(io::ErrorKind, String),
}

/// A network that records the latest outcome for each address.
pub(crate) struct LoggingNetwork {
    network: Arc<dyn Network>,
    dial_log: DialLog,
}

#[derive(Clone, Default)]
pub(crate) struct DialLog(Arc<Mutex<Records>>);

/// All collections are keyed by address.
#[derive(Default)]
struct Records {
    outcomes: BTreeMap<String, Outcome>,
    /// Why each member last said that it is unavailable.
    reasons: BTreeMap<String, String>,
    /// The addresses whose latest connection has received something, which shows that TLS has accepted it.
    accepted: BTreeSet<String>,
    /// The failed connections that the user has been told about. `None` if they are only reported at the end.
    announced: Option<BTreeSet<String>>,
}

impl LoggingNetwork {
    pub(crate) fn new(network: Arc<dyn Network>, dial_log: DialLog) -> Self {
        Self { network, dial_log }
    }
}

impl Network for LoggingNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            self.dial_log.record(address, Outcome::Pending);
            let stream = self.network.connect(address).await;
            let outcome = match &stream {
                Ok(_) => Outcome::Connected,
                Err(error) => Outcome::Failed(error.kind(), go::system_error(error)),
            };
            if let Outcome::Failed(_, why) = &outcome {
                self.dial_log.announce(address, why);
            }
            self.dial_log.record(address, outcome);
            let stream = stream?;
            self.dial_log.0.lock().accepted.remove(address);
            let peer = stream.peer().to_owned();
            let observer = StreamLog {
                address: address.to_owned(),
                dial_log: self.dial_log.clone(),
                has_received: false,
            };
            Ok(Stream::new(Tap { stream, observer }, peer))
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.network.listen(address)
    }
}

/// Records why a stream ended. Recording only the dial isn't enough: with TLS 1.3, a member's rejection of a client
/// certificate arrives after the handshake.
struct StreamLog {
    address: String,
    dial_log: DialLog,
    has_received: bool,
}

impl Observer for StreamLog {
    fn read(&mut self, bytes: Result<usize, &io::Error>) {
        match bytes {
            Ok(1..) if !std::mem::replace(&mut self.has_received, true) => {
                self.dial_log.0.lock().accepted.insert(self.address.clone());
            }
            // A peer that closes the connection sends a reset if it has unread data. That is a matter of timing, and
            // says nothing more than a clean close does.
            Err(error) if error.kind() != io::ErrorKind::ConnectionReset => {
                let outcome = Outcome::Failed(error.kind(), go::system_error(error));
                self.dial_log.record(&self.address, outcome);
            }
            _ => {}
        }
    }

    /// Only the member's TLS alert explains why the connection failed.
    fn write_failed(&mut self, error: &io::Error) {
        if error.kind() == io::ErrorKind::InvalidData {
            self.read(Err(error));
        }
    }
}

/// An address as the user would write it.
fn endpoint(address: &str) -> String {
    match without_security(address).map(|place| (place, place.strip_prefix("unix:"))) {
        Some((_, Some(path))) => format!("unixs://{path}"),
        Some((place, None)) => format!("https://{place}"),
        None => address.to_owned(),
    }
}

impl DialLog {
    /// Why a call to this address got no result, if the connection or the member said so.
    pub(crate) fn cause(&self, address: &str) -> Option<String> {
        let records = self.0.lock();
        let place = |address: &str| without_security(address).unwrap_or(address).to_owned();
        match records
            .outcomes
            .iter()
            .find(|(known, _)| place(known) == place(address))?
        {
            (_, Outcome::Failed(_, why)) => Some(why.clone()),
            (known, _) => records.reasons.get(known).cloned(),
        }
    }

    /// Clears the outcomes, for a command that has already reported them itself.
    pub(crate) fn forget_outcomes(&self) {
        self.0.lock().outcomes.clear();
    }

    /// Forgets the problems of earlier commands. From now on, failed connections are reported immediately on a terminal.
    pub(crate) fn begin_command(&self) {
        let mut records = self.0.lock();
        records
            .outcomes
            .retain(|_, it| matches!(it, Outcome::Connected));
        records.reasons.clear();
        records.announced = terminal::is_stderr().then(BTreeSet::new);
    }

    /// Stops announcing failed connections.
    pub(crate) fn be_quiet(&self) {
        self.0.lock().announced = None;
    }

    fn announce(&self, address: &str, why: &str) {
        let is_new = self
            .0
            .lock()
            .announced
            .as_mut()
            .is_some_and(|it| it.insert(address.to_owned()));
        if is_new {
            complain(&format!("{}: {why}. Still trying...", endpoint(address)));
        }
    }

    pub(super) fn record_reason(&self, address: &str, reason: &str) {
        // Don't record a member's timeout, because it explains no more than the client's own timeout.
        if !reason.contains("timed out") && !reason.contains(TIMED_OUT) {
            self.0
                .lock()
                .reasons
                .insert(address.to_owned(), reason.to_owned());
        }
    }

    /// Whether any endpoint has accepted a connection.
    pub(crate) fn is_connected(&self) -> bool {
        self.0
            .lock()
            .outcomes
            .values()
            .any(|it| matches!(it, Outcome::Connected))
    }

    fn record(&self, address: &str, outcome: Outcome) {
        let outcomes = &mut self.0.lock().outcomes;
        let replaces_earlier = match (&outcome, outcomes.get(address)) {
            // Keep an earlier outcome, which is more informative than a pending attempt.
            (Outcome::Pending, Some(_)) => false,
            // Don't overwrite a certificate rejection. The next attempt also connects, but its connection can be reset
            // before the TLS alert is read, which would hide the cause.
            (
                Outcome::Connected | Outcome::Failed(io::ErrorKind::ConnectionReset, _),
                Some(Outcome::Failed(io::ErrorKind::InvalidData, _)),
            ) => false,
            _ => true,
        };
        if replaces_earlier {
            outcomes.insert(address.to_owned(), outcome);
        }
    }

    /// One line for each endpoint that had a problem: what happened, and what to try.
    pub(crate) fn explain(&self, failure: &str, has_certificate: bool) -> String {
        let records = self.0.lock();
        let mut text = String::new();
        let mut is_any_reached = false;
        let is_any_connected =
            (records.outcomes.iter()).any(|(_, it)| matches!(it, Outcome::Connected));
        for (address, outcome) in &records.outcomes {
            let is_secure = without_security(address);
            let reason = records
                .reasons
                .get(address)
                .filter(|_| hides_reason(failure));
            let was_accepted = records.accepted.contains(address);
            let address = endpoint(address);
            let what = match outcome {
                Outcome::Connected if let Some(reason) = reason => {
                    is_any_reached = true;
                    reason.trim_start_matches("quorate: ").to_owned()
                }
                Outcome::Connected if failure.contains(TIMED_OUT) => {
                    let scheme = match is_secure {
                        Some(_) => "",
                        None => ". If the port uses TLS, connect with https://",
                    };
                    format!("connected, but the request timed out. {MAYBE_NO_QUORUM}{scheme}")
                }
                Outcome::Connected
                    if failure.contains("transport error") && is_secure.is_none() =>
                {
                    "closed the connection. If the port uses TLS, connect with https://".to_owned()
                }
                Outcome::Connected if failure.contains("transport error") && was_accepted => {
                    is_any_reached = true;
                    "the connection was lost. The member may have stopped or restarted".to_owned()
                }
                Outcome::Connected if failure.contains("transport error") && has_certificate => {
                    format!("closed the connection. {CHECK_CERTIFICATE}")
                }
                // The cause has to be guessed, because the connection can close before the member's TLS alert is read.
                Outcome::Connected if failure.contains("transport error") => {
                    "closed the connection, probably because it requires a client certificate. \
                     Pass yours with --cert and --key"
                        .to_owned()
                }
                Outcome::Connected => {
                    is_any_reached = true;
                    continue;
                }
                // The command ended for another reason, while this dial had only just begun.
                Outcome::Pending if is_any_connected && !hides_reason(failure) => continue,
                Outcome::Pending => {
                    "no response. Check that the machine is up and no firewall blocks the port"
                        .to_owned()
                }
                Outcome::Failed(io::ErrorKind::ConnectionRefused, why) => {
                    format!("{why}. Is a member running there, and is this its client port?")
                }
                Outcome::Failed(_, why) if why.contains("unknown authority") => {
                    format!("{why}. Pass the CA that signed it with --cacert")
                }
                Outcome::Failed(_, why) if why.contains("unknown certificate authority") => {
                    format!("{why}. {CHECK_CERTIFICATE}")
                }
                Outcome::Failed(_, why)
                    if !has_certificate && why.contains("certificate required") =>
                {
                    format!("{why}. Pass yours with --cert and --key")
                }
                Outcome::Failed(_, why) => why.clone(),
            };
            text.push_str(&format!("{address}: {what}\n"));
        }
        if !text.is_empty() && !is_any_reached {
            text.push_str("To use other endpoints, set --endpoints or ETCDCTL_ENDPOINTS.\n");
        }
        text
    }
}

/// Whether this error is generic enough to hide a member's real reason. That includes the empty text with which
/// `status` and `defrag` fail.
fn hides_reason(failure: &str) -> bool {
    failure.contains(TIMED_OUT)
        || matches!(
            failure,
            "" | "unhealthy cluster" | "watch is canceled by the server"
        )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::network_memory::MemoryNetwork;

    #[tokio::test]
    async fn failure_lists_each_endpoint_with_its_outcome() {
        let memory = MemoryNetwork::default();
        let _listener = memory.listen("silent:1").await.unwrap();
        let dial_log = DialLog::default();
        let network = LoggingNetwork::new(Arc::new(memory), dial_log.clone());
        assert_eq!(dial_log.explain(TIMED_OUT, false), "");
        assert!(network.connect("nobody:1").await.is_err());
        let text = dial_log.explain(TIMED_OUT, false);
        assert!(text.starts_with("nobody:1: connection refused. "), "{text}");
        assert!(text.contains("--endpoints"), "{text}");
        network.connect("silent:1").await.unwrap();
        let text = dial_log.explain(TIMED_OUT, false);
        assert!(text.contains("silent:1: connected, but"), "{text}");
        // One endpoint responded, so only the other one is reported.
        let text = dial_log.explain("etcdserver: key is not provided", false);
        assert_eq!(text.lines().count(), 1, "{text}");
    }

    #[test]
    fn timeout_is_explained_with_the_members_reason() {
        let dial_log = DialLog::default();
        dial_log.record("a:1", Outcome::Connected);
        dial_log.record_reason("a:1", "quorate: no quorum");
        dial_log.record_reason("a:1", "etcdserver: request timed out");
        assert_eq!(dial_log.explain(TIMED_OUT, false), "a:1: no quorum\n");
        assert_eq!(dial_log.explain("etcdserver: key not found", false), "");
        dial_log.begin_command();
        assert!(dial_log.explain(TIMED_OUT, false).contains(MAYBE_NO_QUORUM));
    }

    #[test]
    fn client_with_a_certificate_is_not_advised_to_pass_one() {
        let dial_log = DialLog::default();
        dial_log.record("tls://member:1", Outcome::Connected);
        assert!(
            dial_log
                .explain("transport error", false)
                .contains("--cert")
        );
        let text = dial_log.explain("transport error", true);
        assert!(text.contains(CHECK_CERTIFICATE), "{text}");
        dial_log.0.lock().accepted.insert("tls://member:1".into());
        let text = dial_log.explain("transport error", true);
        assert!(!text.contains("certificate"), "{text}");
    }
}
