//! Reaching the endpoints: DNS discovery if the flags request it, and TLS if the flags or an endpoint require it.

use crate::admin_folder;
use crate::options::Global;
use crate::outcome::{Failure, complain};
use quorate_base::config::CertificateFiles;
use quorate_base::env::local_members::ADMIN_SOCKET;
use quorate_base::env::network::without_security;
use quorate_base::env::network_dns::{look_up_ahead, services};
use quorate_base::env::{Env, Network, Stream};
use quorate_base::tls::{ClientTls, ClientTlsSettings};
use quorate_client as client;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// The SRV services that etcd's clients look up, each with its URL scheme.
const SERVICES: [(&str, &str); 2] = [("etcd-client-ssl", "https"), ("etcd-client", "http")];

/// With `--discovery-srv`, replaces the endpoints with those in the domain's SRV records.
pub(crate) async fn discover(global: &mut Global) -> Result<(), Failure> {
    if global.discovery_srv.is_empty() {
        return Ok(());
    }
    let domain = &global.discovery_srv;
    let suffix = match global.discovery_srv_name.as_str() {
        "" => String::new(),
        name => format!("-{name}"),
    };
    let mut found = Vec::new();
    let mut errors = Vec::new();
    for (service, scheme) in SERVICES {
        let name = format!("_{service}{suffix}._tcp.{domain}");
        match services(&name, global.nameserver).await {
            Ok(hosts) if hosts.is_empty() => errors.push(format!("{name} has no SRV records")),
            Ok(hosts) => found.extend(
                hosts
                    .iter()
                    .map(|host| format!("{scheme}://{}", host.address())),
            ),
            Err(error) => errors.push(format!("cannot look up {name}: {error}")),
        }
    }
    if !global.insecure_discovery {
        let (secure, others) = found
            .into_iter()
            .partition(|endpoint| endpoint.starts_with("https:"));
        found = secure;
        for endpoint in others {
            complain(&format!(
                "ignoring discovered insecure endpoint {endpoint:?}"
            ));
            errors.push(format!("{endpoint} is not secure"));
        }
    }
    if found.is_empty() {
        return Err(Failure::error(errors.join("; ")));
    }
    global.endpoints = found;
    Ok(())
}

/// Resolves the host names in advance, so that a slow name server doesn't use up the command's timeouts.
pub(crate) async fn look_up_endpoints(global: &Global) {
    let host = |endpoint: &String| {
        let address = client::address(endpoint).ok()?;
        let place = without_security(&address).unwrap_or(&address);
        let is_name = !place.starts_with("unix:") && place.parse::<SocketAddr>().is_err();
        let (host, _) = place.rsplit_once(':').filter(|_| is_name)?;
        Some(host.to_owned())
    };
    let hosts: Vec<_> = global.endpoints.iter().filter_map(host).collect();
    look_up_ahead(&hosts).await;
}

/// A network that uses the TLS settings from the flags for every endpoint with a secure scheme.
pub(crate) fn secured(env: &Env, global: &Global) -> Result<Arc<dyn Network>, Failure> {
    let settings = settings(env, global)?;
    let has_files = settings.trusted_ca_file.is_some() || settings.certificate.is_some();
    let worker = env.threads.worker("tls");
    let tls = ClientTls::new(
        settings,
        worker.map_err(|error| Failure::error(error.to_string()))?,
    );
    if has_files && !are_admin_sockets(&global.endpoints) {
        // Check the files even if no endpoint needs them, because the user expects them to work.
        tls.check()
            .map_err(|error| Failure::bad_arguments(format!("{error:#}")))?;
    }
    Ok(tls.over(env.network.clone()))
}

/// Connects to an endpoint for HTTP/1, which TLS negotiates differently from gRPC.
pub(crate) async fn connect_http1(
    env: &Env,
    global: &Global,
    endpoint: &str,
) -> anyhow::Result<Stream> {
    let settings = settings(env, global).map_err(|it| anyhow::Error::msg(it.text))?;
    let tls = ClientTls::for_http1(settings, env.threads.worker("tls")?);
    let address = client::address(&with_scheme(global, endpoint)).map_err(anyhow::Error::msg)?;
    Ok(tls.over(env.network.clone()).connect(&address).await?)
}

/// Adds a scheme to an endpoint that has none. It uses TLS if any TLS flag is set.
pub(crate) fn with_scheme(global: &Global, endpoint: &str) -> String {
    let files = [&global.cacert, &global.cert, &global.key];
    let is_secure = !global.insecure_transport
        || global.insecure_skip_tls_verify
        || files.into_iter().any(Option::is_some)
        || is_name_checked(global);
    client::with_scheme(endpoint, is_secure)
}

/// Whether all endpoints are members' admin sockets, which use neither TLS nor logins.
pub(crate) fn are_admin_sockets(endpoints: &[String]) -> bool {
    endpoints.iter().all(|endpoint| {
        let address = client::address(endpoint).unwrap_or_default();
        let path = address.strip_prefix("unix:").map(std::path::absolute);
        path.is_some_and(|path| path.is_ok_and(|it| it.ends_with(ADMIN_SOCKET)))
    })
}

/// Whether discovered servers must present a certificate for the discovery domain.
fn is_name_checked(global: &Global) -> bool {
    !global.discovery_srv.is_empty() && !global.insecure_discovery
}

fn settings(env: &Env, global: &Global) -> Result<ClientTlsSettings, Failure> {
    let file = |flag: &str, value: &Option<String>| match value.as_deref() {
        None => Ok(None),
        Some("") => Err(Failure::bad_arguments(format!(
            "empty string is passed to --{flag} option"
        ))),
        Some(path) => Ok(Some(PathBuf::from(path))),
    };
    let cert = file("cert", &global.cert)?;
    let key = file("key", &global.key)?;
    let trusted_ca_file = file("cacert", &global.cacert)?;
    let certificate = CertificateFiles::of_flags(cert, key).map_err(Failure::bad_arguments)?;
    Ok(ClientTlsSettings {
        crl_file: trusted_ca_file
            .as_ref()
            .and_then(|it| admin_folder::list_for_commands(env, it)),
        trusted_ca_file,
        certificate,
        skips_verification: global.insecure_skip_tls_verify,
        server_name: is_name_checked(global).then(|| global.discovery_srv.clone()),
        ..ClientTlsSettings::default()
    })
}
