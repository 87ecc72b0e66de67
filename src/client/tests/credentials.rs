//! Tests of logging in, and of the tokens that calls carry.

use super::member::{Act, Stage, TIMEOUT, client, member};
use crate::{Client, ClientError, Credentials, KeepAlive, Watch};
use prost::Message;
use quorate_base::env::network_memory::MemoryNetwork;
use quorate_proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, LeaseKeepAliveResponse, PutRequest, PutResponse,
    WatchCreateRequest, WatchResponse,
};
use tonic::Code;

const INVALID_TOKEN: Act = refused(16, "etcdserver: invalid auth token");
const OLD_REVISION: Act = refused(3, "etcdserver: revision of auth store is old");
const NOT_ENABLED: Act = refused(9, "etcdserver: authentication is not enabled");
const NOBODY: Act = refused(3, "etcdserver: user name is empty");

const fn refused(code: i32, text: &'static str) -> Act {
    Act {
        answers: Vec::new(),
        ending: Some((code, text)),
    }
}

fn says(message: &impl Message) -> Act {
    Act {
        answers: vec![message.encode_to_vec()],
        ending: Some((0, "")),
    }
}

fn gives(token: &str) -> Act {
    says(&AuthenticateResponse {
        token: token.to_owned(),
        ..AuthenticateResponse::default()
    })
}

fn done() -> Act {
    says(&PutResponse::default())
}

fn tokens(stage: &Stage) -> Vec<Option<String>> {
    stage.lock().unwrap().tokens.clone()
}

/// The token of each call so far, with `-` for a call without one.
fn told(stage: &Stage) -> String {
    let tokens = tokens(stage).into_iter();
    let words: Vec<_> = tokens.map(|token| token.unwrap_or("-".into())).collect();
    words.join(" ")
}

fn root(client: Client) -> Client {
    client.with_credentials(Credentials::password("root", "pw").unwrap())
}

async fn put(client: &Client) -> Result<PutResponse, ClientError> {
    client.put(PutRequest::default()).await
}

#[tokio::test]
async fn client_logs_in_once_for_multiple_calls() {
    let network = MemoryNetwork::default();
    let only = member(&network, "only:1", vec![gives("t1"), done(), done()]).await;
    let client = root(client(&network, &["only:1"]));
    put(&client).await.unwrap();
    put(&client).await.unwrap();
    assert_eq!(told(&only), "- t1 t1");
    let question = only.lock().unwrap().heard[0].clone();
    let question = AuthenticateRequest::decode(question).unwrap();
    assert_eq!(
        (question.name.as_str(), question.password.as_str()),
        ("root", "pw")
    );
}

#[tokio::test]
async fn write_with_an_expired_token_is_retried_with_a_new_token() {
    let network = MemoryNetwork::default();
    let acts = vec![
        gives("t1"),
        INVALID_TOKEN,
        gives("t2"),
        OLD_REVISION,
        gives("t3"),
        done(),
    ];
    let only = member(&network, "only:1", acts).await;
    put(&root(client(&network, &["only:1"]))).await.unwrap();
    assert_eq!(told(&only), "- t1 - t2 - t3");
}

#[tokio::test]
async fn clients_with_cloned_credentials_share_one_token() {
    let network = MemoryNetwork::default();
    let only = member(&network, "only:1", vec![gives("t1"), done(), done()]).await;
    let credentials = Credentials::password("root", "pw").unwrap();
    for _ in 0..2 {
        let client = client(&network, &["only:1"]).with_credentials(credentials.clone());
        put(&client).await.unwrap();
    }
    assert_eq!(told(&only), "- t1 t1");
}

#[tokio::test]
async fn client_with_a_password_works_before_and_after_auth_is_enabled() {
    let network = MemoryNetwork::default();
    let acts = vec![NOT_ENABLED, done(), NOBODY, gives("t1"), done()];
    let only = member(&network, "only:1", acts).await;
    let client = root(client(&network, &["only:1"]));
    put(&client).await.unwrap();
    assert_eq!(told(&only), "- -");
    // Authentication is now enabled.
    put(&client).await.unwrap();
    assert_eq!(told(&only), "- - - - t1");
}

#[tokio::test]
async fn errors_that_a_new_token_cannot_fix_go_to_the_caller() {
    let network = MemoryNetwork::default();
    let wrong = "etcdserver: authentication failed, invalid user ID or password";
    let acts = vec![
        refused(3, wrong),
        gives("t1"),
        refused(7, "etcdserver: permission denied"),
    ];
    member(&network, "only:1", acts).await;
    let client = root(client(&network, &["only:1"]));
    let error = client.authenticate().await.unwrap_err();
    assert_eq!(error.to_string(), wrong);
    assert_eq!(error.endpoint(), Some("only:1"));
    let error = put(&client).await.unwrap_err();
    assert!(
        matches!(error, ClientError::Status(status) if status.code() == Code::PermissionDenied)
    );
}

#[tokio::test]
async fn externally_issued_token_is_never_replaced() {
    let network = MemoryNetwork::default();
    let only = member(&network, "only:1", vec![INVALID_TOKEN, done()]).await;
    let jwt = Credentials::token("x.y.z").unwrap();
    let client = client(&network, &["only:1"]).with_credentials(jwt);
    assert!(put(&client).await.is_err());
    assert_eq!(told(&only), "x.y.z");
    assert!(Credentials::token("two\nlines").is_err());
}

#[tokio::test]
async fn client_without_credentials_retries_after_an_old_auth_revision() {
    let network = MemoryNetwork::default();
    let only = member(&network, "only:1", vec![OLD_REVISION, done(), NOBODY]).await;
    let client = client(&network, &["only:1"]);
    put(&client).await.unwrap();
    assert!(put(&client).await.is_err());
    assert_eq!(told(&only), "- - -");
}

#[test]
fn credentials_need_a_name_and_a_password_and_debug_hides_the_password() {
    assert!(Credentials::password("", "pw").is_none());
    assert!(Credentials::password("root", "").is_none());
    let shown = format!("{:?}", Credentials::password("root", "pw"));
    assert!(shown.contains("root"), "{shown}");
    assert!(!shown.contains("pw"), "{shown}");
}

fn watch_refused(why: &str) -> Act {
    says(&WatchResponse {
        created: true,
        canceled: true,
        watch_id: -1,
        cancel_reason: why.to_owned(),
        ..WatchResponse::default()
    })
}

#[tokio::test]
async fn watch_with_a_rejected_token_reconnects_with_a_new_one() {
    let network = MemoryNetwork::default();
    let invalid = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let acts = vec![
        gives("t1"),
        watch_refused(invalid),
        gives("t2"),
        // Some servers also return "permission denied" for an expired token, so only a denial of the new token is
        // final.
        says(&WatchResponse {
            created: true,
            ..WatchResponse::default()
        }),
        watch_refused(denied),
        gives("t3"),
        watch_refused(denied),
    ];
    let only = member(&network, "only:1", acts).await;
    let client = root(client(&network, &["only:1"]));
    let mut watch = Watch::new(&client, WatchCreateRequest::default());
    let error = watch.next().await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), denied);
    assert_eq!(told(&only), "- t1 - t2 t2 - t3");
}

#[tokio::test]
async fn keep_alive_retries_an_invalid_token_but_not_a_permission_error() {
    let network = MemoryNetwork::default();
    let renewed = says(&LeaseKeepAliveResponse {
        id: 5,
        ttl: 2,
        ..LeaseKeepAliveResponse::default()
    });
    let acts = vec![
        gives("t1"),
        INVALID_TOKEN,
        gives("t2"),
        renewed,
        refused(7, "etcdserver: permission denied"),
    ];
    let only = member(&network, "only:1", acts).await;
    let client = root(client(&network, &["only:1"]));
    let mut keep_alive = KeepAlive::new(&client, 5);
    let answers = tokio::time::timeout(TIMEOUT, async {
        assert_eq!(keep_alive.next().await.unwrap().ttl, 2);
        keep_alive.next().await
    });
    assert!(answers.await.unwrap().is_none());
    let refusal = keep_alive.refusal().unwrap().to_string();
    assert_eq!(refusal, "etcdserver: permission denied");
    assert_eq!(told(&only), "- t1 - t2 t2");
}

#[tokio::test]
async fn backup_is_retried_with_a_new_token() {
    let network = MemoryNetwork::default();
    let acts = vec![gives("t1"), INVALID_TOKEN, gives("t2"), done()];
    let only = member(&network, "only:1", acts).await;
    let client = root(client(&network, &["only:1"]));
    client.snapshot().await.unwrap();
    assert_eq!(told(&only), "- t1 - t2");
}
