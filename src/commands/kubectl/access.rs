//! Finds out how the API server on this node reaches its etcd.

use super::options::Sources;
use super::text::{note, shell_word};
use super::unread::Unread;
use crate::kubernetes::encryption::Keys;
use quorate_base::config::inside_quotes;
use quorate_base::env::{Env, settings_file};
use quorate_ctl::go;
use quorate_ctl::options::Global;
use quorate_ctl::outcome::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

const KUBEADM_MANIFEST: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
const CERTIFICATE_FLAGS: [&str; 3] = ["etcd-cafile", "etcd-certfile", "etcd-keyfile"];
const ENCRYPTION_FLAG: &str = "encryption-provider-config";
const OPENSHIFT_PREFIX: &str = "/kubernetes.io/";

/// The settings needed to decode the stored keys and values.
pub(super) struct Access {
    /// The API server's key prefix, ending in a slash.
    pub(super) prefix: String,
    /// Whether the prefix is more than a guess.
    is_prefix_known: bool,
    /// What to add to an error if a source has no namespace under the prefix.
    pub(super) prefix_advice: Option<String>,
    pub(super) keys: Keys,
    /// Why the node's encryption keys are missing. That matters only if an object needs one.
    pub(super) keys_failure: Option<String>,
    pub(super) unread: Unread,
    /// The distribution whose certificates are used, if any.
    pub(super) distribution: Option<&'static str>,
}

impl Default for Access {
    fn default() -> Self {
        Self {
            prefix: "/registry/".to_owned(),
            is_prefix_known: false,
            prefix_advice: None,
            keys: Keys::default(),
            keys_failure: None,
            unread: Unread::default(),
            distribution: None,
        }
    }
}

impl Access {
    /// Checks our key prefix against `found`, the prefixes under which a source has namespaces. Every cluster has some.
    /// If our prefix was a wrong guess and the first source holds only one cluster, that cluster's prefix replaces it.
    pub(super) fn check_prefix(&mut self, found: &BTreeSet<String>) {
        let is_guess = !std::mem::replace(&mut self.is_prefix_known, true);
        let word = |prefix: &String| match prefix.trim_end_matches('/') {
            "" => "/".to_owned(),
            path => shell_word(path),
        };
        let words: Vec<_> = found.iter().map(word).collect();
        let advice = match (found.first(), &words[..]) {
            _ if found.contains(&self.prefix) => return,
            (Some(only), [shown]) if is_guess => {
                note(&format!("Using --etcd-prefix {shown}."));
                if only == OPENSHIFT_PREFIX {
                    note(
                        "! OpenShift's own kinds, such as Routes, are under /openshift.io, and aren't read.",
                    );
                }
                self.prefix.clone_from(only);
                return;
            }
            (None, _) => "Check --etcd-prefix".to_owned(),
            _ => format!("Try --etcd-prefix {}", words.join(" or ")),
        };
        let prefix = word(&self.prefix);
        self.prefix_advice = Some(format!("There are no namespaces under {prefix}. {advice}"));
    }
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
    let mut access = Access::default();
    let (distribution, flags) = match api_server(root, env) {
        Ok(found) => found.unzip(),
        Err(error) if needs_certificates => return Err(error),
        Err(error) => {
            access.keys_failure = Some(error.text);
            (None, None)
        }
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
    if let Some(path) = &sources.encryption_provider_config {
        (access.keys, access.keys_failure) = (read_keys(path)?, None);
    } else if let Some(path) = file(ENCRYPTION_FLAG) {
        match read_keys(&path) {
            Ok(keys) => access.keys = keys,
            Err(error) => access.keys_failure = Some(error.text),
        }
    }
    if let Some(prefix) = sources.etcd_prefix.as_ref().or(flags.get("etcd-prefix")) {
        access.prefix = format!("/{}/", prefix.trim_matches('/')).replace("//", "/");
        access.is_prefix_known = true;
    }
    access.distribution = distribution.filter(|_| needs_certificates);
    Ok(access)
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
    // Fall back to kubeadm's default paths, because operators move the API server's manifest away to stop it.
    let pki = |directory: &str| {
        let files = [
            "etcd/ca.crt",
            "apiserver-etcd-client.crt",
            "apiserver-etcd-client.key",
        ];
        (files.map(|file| format!("{directory}/pki/{file}")), None)
    };
    for (name, (files, encryption)) in [
        ("kubeadm", pki("/etc/kubernetes")),
        ("k3s", rancher("k3s")),
        ("RKE2", rancher("rke2")),
        ("k0s", pki("/var/lib/k0s")),
    ] {
        let key = below(root, &files[2]);
        match env.disk.open_to_read(&key) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => return Err(unreadable(&key, &error)),
        }
        let mut flags =
            Flags::from_iter(CERTIFICATE_FLAGS.map(str::to_owned).into_iter().zip(files));
        // k3s writes this file only if it encrypts.
        let encryption = encryption.filter(|path| settings_file::exists(&below(root, path)));
        flags.extend(encryption.map(|path| (ENCRYPTION_FLAG.to_owned(), path)));
        return Ok(Some((name, flags)));
    }
    Ok(None)
}

/// Extracts the command-line flags from a pod's manifest. It expects one list item per flag, as kubeadm writes them.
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
