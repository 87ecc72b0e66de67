//! Passwords and tokens never reach a member's log or disk.

use crate::harness::auth::{of, put, refusal};
use crate::harness::process::Server;
use quorate::proto::authpb::UserAddOptions;
use quorate::proto::etcdserverpb::auth_client::AuthClient;
use quorate::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate::proto::etcdserverpb::kv_client::KvClient;
use quorate::proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest, Compare, TxnRequest,
};
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use tonic::Code;
use tonic::transport::Endpoint;

/// Concatenates all files under `dir`, without the trailing zeros of preallocated files.
fn everything_in(dir: &Path) -> Vec<u8> {
    let entries = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files = entries.map(|path| {
        if path.is_dir() {
            return everything_in(&path);
        }
        let mut bytes = fs::read(&path).unwrap();
        let last = bytes.iter().rposition(|byte| *byte != 0);
        bytes.truncate(last.map_or(0, |last| last + 1));
        bytes
    });
    files.collect::<Vec<_>>().concat()
}

fn has(bytes: &[u8], word: &str) -> bool {
    let word = word.as_bytes();
    bytes.windows(word.len()).any(|window| window == word)
}

#[tokio::test]
async fn secrets_are_never_logged_and_credentials_never_reach_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let outputs = format!("--log-outputs=stderr,{}", log.display());
    let mut server = Server::started(&[
        &outputs,
        "--log-level=debug",
        "--bcrypt-cost=4",
        // Log every request as slow.
        "--warning-apply-duration=0s",
        "--warning-unary-request-duration=0s",
    ]);
    let url = format!("http://{}", server.place.endpoint);
    let channel = Endpoint::from_shared(url).unwrap().connect_lazy();
    let (mut auth, mut kv) = (AuthClient::new(channel.clone()), KvClient::new(channel));
    let add = |name: &str, password: &str, no_password| AuthUserAddRequest {
        name: name.to_owned(),
        password: password.to_owned(),
        options: Some(UserAddOptions { no_password }),
        ..AuthUserAddRequest::default()
    };
    auth.user_add(add("root", "passw0rd-1", false))
        .await
        .unwrap();
    auth.user_add(add("machine", "passw0rd-2", true))
        .await
        .unwrap();
    server.text(&["role", "add", "root"]);
    server.text(&["user", "grant-role", "root", "root"]);
    server.text(&["auth", "enable"]);
    let mut log_in = async |password: &str| {
        let request = AuthenticateRequest {
            name: "root".to_owned(),
            password: password.to_owned(),
        };
        auth.authenticate(request).await
    };
    let (code, _) = refusal(log_in("passw0rd-3").await);
    assert_eq!(code, Code::InvalidArgument);
    let token = log_in("passw0rd-1").await.unwrap().into_inner().token;
    let unknown = "UnknownTokenAbcd.7";
    refusal(kv.put(of(unknown, put("k", "va1ue-1"))).await);
    kv.put(of(&token, put("k", "va1ue-2"))).await.unwrap();
    let compare = Compare {
        key: "k".into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value("va1ue-3".into())),
        ..Compare::default()
    };
    let txn = TxnRequest {
        compare: vec![compare],
        ..TxnRequest::default()
    };
    kv.txn(of(&token, txn)).await.unwrap();
    let change = AuthUserChangePasswordRequest {
        name: "root".to_owned(),
        password: "passw0rd-4".to_owned(),
        ..AuthUserChangePasswordRequest::default()
    };
    auth.user_change_password(of(&token, change)).await.unwrap();
    server.signal(Signal::TERM);
    server.remaining_log();

    let said = fs::read(&log).unwrap();
    for shown in [
        "\"level\":\"debug\"",
        "/etcdserverpb.KV/Put",
        "value_size:7",
    ] {
        assert!(has(&said, shown), "the log is too sparse: no {shown}");
    }
    let kept = everything_in(&server.place.data_dir);
    assert!(
        has(&kept, "va1ue-2"),
        "the files are not searchable, so they can't reveal a leak"
    );
    let letters = |token: &str| token.split('.').next().unwrap().to_owned();
    for secret in ["passw0rd", &letters(&token), &letters(unknown)] {
        assert!(!has(&said, secret), "{secret} is in the log");
        assert!(!has(&kept, secret), "{secret} is on disk");
    }
    assert!(!has(&said, "va1ue"), "a value is in the log");
}
