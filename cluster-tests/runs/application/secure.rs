//! `--secure`: a user for the program, and a certificate for its endpoints.
//!
//! The members check the user. TLS ends at the taps, because they have to read the traffic.

use super::child::Variables;
use crate::member_client::MemberClient;
use crate::workload::client::Members;
use crate::workload::users::{PASSWORD, RootGuard, act_as_root};
use anyhow::{Context as _, Result};
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest,
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio_rustls::TlsAcceptor;

/// The name of the program's user, and of its role.
const USER: &str = "program";
const SETUP_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Secure {
    pub(super) acceptor: TlsAcceptor,
    authority: NamedTempFile,
    _root: RootGuard,
}

impl Secure {
    /// Enables auth, and adds a user that can read and write every key. `host` is the endpoints' address.
    pub(super) async fn set_up(members: &[(usize, String)], host: IpAddr) -> Result<Self> {
        let (_, url) = members.first().context("no members")?;
        add_user(url).await.context("cannot add a user")?;
        let root = act_as_root(&Members::new(members.to_vec())).await?;
        let (acceptor, pem) = certify(host).context("cannot create certificates")?;
        let authority = NamedTempFile::with_suffix(".crt")?;
        std::fs::write(authority.path(), pem).context("cannot write the CA's certificate")?;
        Ok(Self {
            acceptor,
            authority,
            _root: root,
        })
    }

    pub(super) fn variables(&self) -> Variables {
        let authority = self.authority.path().display().to_string();
        vec![
            ("ETCDCTL_CACERT", authority),
            ("ETCDCTL_USER", format!("{USER}:{PASSWORD}")),
        ]
    }
}

async fn add_user(url: &str) -> Result<()> {
    let mut auth = MemberClient::open(url, SETUP_TIMEOUT)?.auth;
    let name = || USER.to_owned();
    auth.role_add(AuthRoleAddRequest { name: name() }).await?;
    let perm = Some(Permission {
        perm_type: Type::Readwrite.into(),
        key: vec![0].into(),
        range_end: vec![0].into(),
    });
    let grant = AuthRoleGrantPermissionRequest { name: name(), perm };
    auth.role_grant_permission(grant).await?;
    let user = AuthUserAddRequest {
        name: name(),
        password: PASSWORD.to_owned(),
        ..AuthUserAddRequest::default()
    };
    auth.user_add(user).await?;
    let (user, role) = (name(), name());
    let grant = AuthUserGrantRoleRequest { user, role };
    auth.user_grant_role(grant).await?;
    Ok(())
}

/// Returns the server's side of TLS, and the certificate of its CA in PEM.
fn certify(host: IpAddr) -> Result<(TlsAcceptor, String)> {
    let mut authority = CertificateParams::default();
    let subject = &mut authority.distinguished_name;
    subject.push(DnType::CommonName, "quorate-lab CA");
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let key = KeyPair::generate()?;
    let pem = authority.self_signed(&key)?.pem();
    let mut server = CertificateParams::new([host.to_string()])?;
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // Python rejects a certificate without it.
    server.use_authority_key_identifier_extension = true;
    let (issuer, key) = (Issuer::new(authority, key), KeyPair::generate()?);
    let chain = vec![server.signed_by(&key, &issuer)?.der().clone()];
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::Pkcs8(key.serialize_der().into()))?;
    // gRPC clients offer only HTTP/2. The others get HTTP/1, because without TLS etcd takes all of HTTP/2 for gRPC.
    config.alpn_protocols = vec![b"http/1.1".to_vec(), b"h2".to_vec()];
    Ok((TlsAcceptor::from(Arc::new(config)), pem))
}
