//! gRPC channels over a simulated network.

use anyhow::Result;
use hyper_util::rt::TokioIo;
use lab_runs::dial;
use quorate::env::Network;
use std::io;
use std::sync::Arc;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// Routes all further gRPC channels of this process through `network`.
pub(super) fn connect_through(network: Arc<dyn Network>) -> Result<()> {
    dial::through(Box::new(move |endpoint| over(&network, endpoint)))
}

fn over(network: &Arc<dyn Network>, endpoint: &Endpoint) -> Channel {
    let network = Arc::clone(network);
    endpoint.connect_with_connector_lazy(service_fn(move |uri: Uri| {
        let network = Arc::clone(&network);
        async move {
            let address = address(&uri)?;
            Ok::<_, io::Error>(TokioIo::new(network.connect(&address).await?))
        }
    }))
}

/// `host:port`, as [`Network`] expects it.
fn address(uri: &Uri) -> io::Result<String> {
    let host = uri.host().ok_or(io::ErrorKind::InvalidInput)?;
    Ok(format!("{host}:{}", uri.port_u16().unwrap_or(80)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lab_runs::workload::client::failure;
    use quorate::env::network_memory::MemoryNetwork;
    use quorate_proto::etcdserverpb::StatusRequest;
    use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
    use std::time::Duration;

    #[test]
    fn addresses_have_ports() {
        let read = |uri: &str| address(&uri.parse().unwrap()).unwrap();
        assert_eq!(read("http://10.0.0.1:2379"), "10.0.0.1:2379");
        assert_eq!(read("http://member"), "member:80");
    }

    /// As over TCP, a connection refused by a dead member must be distinguishable from a lost response.
    #[tokio::test]
    async fn refused_connection_is_reported_as_not_reached() {
        let network: Arc<dyn Network> = Arc::new(MemoryNetwork::default());
        let endpoint =
            Endpoint::from_static("http://nobody:2379").connect_timeout(Duration::from_secs(1));
        let mut client = MaintenanceClient::new(over(&network, &endpoint));
        let status = client.status(StatusRequest {}).await.unwrap_err();
        let outcome = format!("{:?}", failure(&status));
        assert!(outcome.contains("not reached"), "{outcome}");
    }

    #[tokio::test]
    async fn a_call_goes_through_the_network() {
        let memory = MemoryNetwork::default();
        let mut listener = memory.listen("member:2379").await.unwrap();
        let network: Arc<dyn Network> = Arc::new(memory);
        let channel = over(&network, &Endpoint::from_static("http://member:2379"));
        let asked = tokio::spawn(async move {
            MaintenanceClient::new(channel)
                .status(StatusRequest {})
                .await
        });
        let stream = listener.accept().await.unwrap();
        assert!(stream.peer().starts_with("memory:"));
        drop(stream);
        assert!(asked.await.unwrap().is_err());
    }
}
