//! Finds out how the API server on this node reaches its etcd.

use super::options::Sources;
use crate::config::inside_quotes;
use crate::ctl::go;
use crate::ctl::options::Global;
use crate::ctl::outcome::Failure;
use crate::env::{Env, settings_file};
use crate::kubernetes::encryption::Keys;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

const KUBEADM_MANIFEST: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
const CERTIFICATE_FLAGS: [&str; 3] = ["etcd-cafile", "etcd-certfile", "etcd-keyfile"];
const ENCRYPTION_FLAG: &str = "encryption-provider-config";

/// What it takes to understand the stored keys and values.
pub(super) struct Access {
    /// Ends in a slash.
    pub(super) prefix: String,
    pub(super) keys: Keys,
    /// The distribution whose certificates are used, if any.
    pub(super) distribution: Option<&'static str>,
}

/// An API server's flags, without their dashes.
type Flags = BTreeMap<String, String>;

/// Completes the connection flags that the user left out.
pub(super) fn find(global: &mut Global, sources: &Sources, env: &Env) -> Result<Access, Failure> {
    let root = &sources.host_root;
    let files = [&global.cacert, &global.cert, &global.key];
    let is_secure = |endpoint: &String| endpoint.starts_with("https:");
    let needs_certificates = sources.is_live()
        && files.into_iter().all(Option::is_none)
        && (global.has_default_endpoint() || global.endpoints.iter().any(is_secure));
    let (distribution, flags) = match api_server(root, env) {
        Ok(found) => found.unzip(),
        Err(error) if needs_certificates => return Err(error),
        Err(_) => (None, None),
    };
    let flags = flags.unwrap_or_default();
    let file = |flag| flags.get(flag).map(|path| below(root, path));
    if needs_certificates {
        [global.cacert, global.cert, global.key] =
            CERTIFICATE_FLAGS.map(|flag| Some(file(flag)?.to_string_lossy().into_owned()));
        if let Some(servers) = flags.get("etcd-servers")
            && global.has_default_endpoint()
        {
            global.endpoints = servers.split(',').map(str::to_owned).collect();
        }
    }
    let keys = match &sources.encryption_provider_config {
        Some(path) => read_keys(path)?,
        // Each object that needs a missing key says so.
        None => file(ENCRYPTION_FLAG)
            .and_then(|path| read_keys(&path).ok())
            .unwrap_or_default(),
    };
    let prefix = sources.etcd_prefix.as_ref().or(flags.get("etcd-prefix"));
    let prefix = prefix.map_or("registry", |prefix| prefix.trim_matches('/'));
    Ok(Access {
        prefix: format!("/{prefix}/").replace("//", "/"),
        keys,
        distribution: distribution.filter(|_| needs_certificates),
    })
}

fn read_keys(path: &Path) -> Result<Keys, Failure> {
    let file = settings_file::read(path).map_err(|error| unreadable(path, &error))?;
    Keys::read(&file).map_err(|why| {
        let path = path.display();
        Failure::error(format!("{path} is not an EncryptionConfiguration: {why}"))
    })
}

fn api_server(root: &Path, env: &Env) -> Result<Option<(&'static str, Flags)>, Failure> {
    let manifest = below(root, KUBEADM_MANIFEST);
    match settings_file::read(&manifest) {
        Ok(text) => return Ok(Some(("kubeadm", flags_in(&String::from_utf8_lossy(&text))))),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(unreadable(&manifest, &error)),
    }
    let rancher = |name| {
        let files = ["server-ca.crt", "client.crt", "client.key"];
        let server = format!("/var/lib/rancher/{name}/server");
        let encryption = format!("{server}/cred/encryption-config.json");
        (
            files.map(|file| format!("{server}/tls/etcd/{file}")),
            Some(encryption),
        )
    };
    // People move the manifest away to stop the API server.
    let kubeadm = [
        "etcd/ca.crt",
        "apiserver-etcd-client.crt",
        "apiserver-etcd-client.key",
    ];
    let kubeadm = (
        kubeadm.map(|file| format!("/etc/kubernetes/pki/{file}")),
        None,
    );
    for (name, (files, encryption)) in [
        ("kubeadm", kubeadm),
        ("k3s", rancher("k3s")),
        ("RKE2", rancher("rke2")),
    ] {
        let key = below(root, &files[2]);
        match env.disk.open_to_read(&key) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(unreadable(&key, &error)),
        }
        let mut flags =
            Flags::from_iter(CERTIFICATE_FLAGS.map(str::to_owned).into_iter().zip(files));
        flags.extend(encryption.map(|path| (ENCRYPTION_FLAG.to_owned(), path)));
        return Ok(Some((name, flags)));
    }
    Ok(None)
}

/// The flags in a pod's manifest, as kubeadm writes them: one list item for each.
fn flags_in(manifest: &str) -> Flags {
    let flag = |line: &str| {
        let item = line.split(" #").next()?.trim().strip_prefix('-')?.trim();
        let item = inside_quotes(item).unwrap_or(item);
        let (name, value) = item.strip_prefix("--")?.split_once('=')?;
        Some((name.to_owned(), value.to_owned()))
    };
    manifest.lines().filter_map(flag).collect()
}

fn below(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    let advice = match error.kind() {
        ErrorKind::PermissionDenied => ". Run this command with sudo",
        _ => "",
    };
    let why = go::system_error(error);
    Failure::error(format!("cannot read {}: {why}{advice}", path.display()))
}
