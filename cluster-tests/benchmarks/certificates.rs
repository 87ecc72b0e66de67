//! Certificates for mutual TLS, between members and with their clients. `quorate init` makes them for both stores.

use anyhow::{Context as _, Result, ensure};
use lab_runs::cluster::local::Spec;
use lab_runs::cluster::program::Program;
use quorate_base::config::CertificateFiles;
use quorate_base::tls::ClientTlsSettings;
use std::process::Command;

/// Writes the certificates, adds the members' flags to `spec`, and returns the settings for a client.
pub(super) fn issue(spec: &mut Spec) -> Result<ClientTlsSettings> {
    std::fs::create_dir_all(&spec.dir).context("make the directory")?;
    let dir = spec.dir.canonicalize()?.join("certificates");
    // All members listen on one IP address, so they share one certificate. It also names 127.0.0.1, because their
    // outgoing connections come from there.
    let hosts = format!("all={},127.0.0.1", spec.layout.client_socket(1).ip());
    let output = Command::new(Program::Quorate.binary()?)
        .args(["init", &hosts, "--dir"])
        .arg(&dir)
        .output()
        .context("start quorate init")?;
    ensure!(
        output.status.success(),
        "quorate init: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let (member, client) = (dir.join("members/all"), dir.join("clients/root"));
    let member = member.display();
    for (prefix, name, ca) in [("", "server", "client"), ("peer-", "peer", "peer")] {
        spec.flags.extend([
            format!("--{prefix}cert-file={member}/{name}.crt"),
            format!("--{prefix}key-file={member}/{name}.key"),
            format!("--{prefix}trusted-ca-file={member}/{ca}-ca.crt"),
            format!("--{prefix}client-cert-auth"),
        ]);
    }
    Ok(ClientTlsSettings {
        trusted_ca_file: Some(client.join("client-ca.crt")),
        certificate: Some(CertificateFiles {
            cert: client.join("client.crt"),
            key: client.join("client.key"),
        }),
        ..ClientTlsSettings::default()
    })
}
