//! Channels over TLS, for a cluster that the laboratory did not start.

use crate::dial::Dialler;
use anyhow::{Context as _, Result, ensure};
use hyper::Uri;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Trusts `authority`, or else this machine's CAs. `identity` is a client certificate and its key.
pub fn dialler(authority: Option<&Path>, identity: Option<(&Path, &Path)>) -> Result<Dialler> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match authority {
        Some(file) => certificates(file)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    ensure!(
        !roots.is_empty(),
        "found no usable CA certificate; name one with --cacert"
    );
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = builder.with_root_certificates(roots);
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => {
            let secret = PrivateKeyDer::from_pem_file(key)
                .with_context(|| format!("cannot read a private key from {}", key.display()))?;
            builder
                .with_client_auth_cert(certificates(certificate)?, secret)
                .with_context(|| {
                    format!(
                        "cannot use {} with {}",
                        certificate.display(),
                        key.display()
                    )
                })?
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    Ok(Box::new(move |endpoint| {
        if endpoint.uri().scheme_str() != Some("https") {
            return endpoint.connect_lazy();
        }
        let connector = connector.clone();
        let service = tower::service_fn(move |uri| connect(connector.clone(), uri));
        endpoint.connect_with_connector_lazy(service)
    }))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let what = || format!("cannot read certificate {}", file.display());
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let certificates = read.with_context(what)?;
    ensure!(
        !certificates.is_empty(),
        "{}: no certificate in the file",
        what()
    );
    Ok(certificates)
}

async fn connect(connector: TlsConnector, uri: Uri) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(443))).await?;
    stream.set_nodelay(true)?;
    Ok(TokioIo::new(connector.connect(name, stream).await?))
}
