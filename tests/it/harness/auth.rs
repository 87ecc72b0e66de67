//! Helpers for tests with authentication.

use super::{Cluster, eventually};
use quorate::proto::authpb::permission::Type;
use quorate::proto::authpb::{Permission, UserAddOptions};
use quorate::proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};
use tonic::{Code, IntoRequest, Request, Response, Status};

/// Wraps `message` in a request that carries `token`.
pub fn of<T>(token: &str, message: T) -> Request<T> {
    let mut request = message.into_request();
    let token = token.parse().unwrap();
    request.metadata_mut().insert("token", token);
    request
}

/// The code and message of an error, without the `etcdserver: ` prefix.
pub fn refusal<T: std::fmt::Debug>(answer: Result<Response<T>, Status>) -> (Code, String) {
    let status = answer.expect_err("a refusal");
    let text = status.message().trim_start_matches("etcdserver: ");
    (status.code(), text.to_owned())
}

pub const DENIED: (Code, &str) = (Code::PermissionDenied, "permission denied");
pub const NO_USER: (Code, &str) = (Code::InvalidArgument, "user name is empty");
pub const BAD_TOKEN: (Code, &str) = (Code::Unauthenticated, "invalid auth token");

/// Asserts that a call failed with this code and message.
#[track_caller]
pub fn refused<T: std::fmt::Debug>(answer: Result<Response<T>, Status>, as_: (Code, &str)) {
    let (code, text) = refusal(answer);
    assert_eq!((code, text.as_str()), as_);
}

pub fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    }
}

pub fn get(key: &str) -> RangeRequest {
    RangeRequest {
        key: key.to_owned().into(),
        ..RangeRequest::default()
    }
}

pub fn delete(key: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.to_owned().into(),
        ..DeleteRangeRequest::default()
    }
}

impl Cluster {
    /// Adds a user whose password is the same as its name.
    pub async fn add_user(&self, token: &str, name: &str) {
        let request = AuthUserAddRequest {
            name: name.to_owned(),
            password: name.to_owned(),
            ..AuthUserAddRequest::default()
        };
        self.auth(0).user_add(of(token, request)).await.unwrap();
    }

    pub async fn add_user_without_password(&self, token: &str, name: &str) {
        let request = AuthUserAddRequest {
            name: name.to_owned(),
            options: Some(UserAddOptions { no_password: true }),
            ..AuthUserAddRequest::default()
        };
        self.auth(0).user_add(of(token, request)).await.unwrap();
    }

    pub async fn add_role(&self, token: &str, role: &str) {
        let name = role.to_owned();
        let request = AuthRoleAddRequest { name };
        self.auth(0).role_add(of(token, request)).await.unwrap();
    }

    pub async fn grant_role(&self, token: &str, user: &str, role: &str) {
        let request = AuthUserGrantRoleRequest {
            user: user.to_owned(),
            role: role.to_owned(),
        };
        let granted = self.auth(0).user_grant_role(of(token, request)).await;
        granted.unwrap();
    }

    pub async fn allow(&self, token: &str, role: &str, kind: Type, key: &str, range_end: &str) {
        let request = AuthRoleGrantPermissionRequest {
            name: role.to_owned(),
            perm: Some(Permission {
                perm_type: kind.into(),
                key: key.to_owned().into(),
                range_end: range_end.to_owned().into(),
            }),
        };
        let granted = self.auth(0).role_grant_permission(of(token, request)).await;
        granted.unwrap();
    }

    pub async fn token(&self, member: usize, name: &str) -> String {
        let answer = self.authenticate(member, name, name).await;
        answer.unwrap().into_inner().token
    }

    pub async fn authenticate(
        &self,
        member: usize,
        name: &str,
        password: &str,
    ) -> Result<Response<quorate::proto::etcdserverpb::AuthenticateResponse>, Status> {
        let request = AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        self.auth(member).authenticate(request).await
    }

    /// Calls [`Self::enable_auth`], and returns the tokens of `root` and `user`.
    pub async fn enable_auth_and_log_in(&self) -> (String, String) {
        self.enable_auth().await;
        (self.token(0, "root").await, self.token(0, "user").await)
    }

    /// Creates `root` and `user`, and enables auth. `user` can read and write the keys that start with `u`.
    pub async fn enable_auth(&self) {
        eventually("a quorum", async || self.kv(0).range(get("x")).await.ok()).await;
        self.add_user("", "root").await;
        self.grant_role("", "root", "root").await;
        self.add_user("", "user").await;
        self.add_role("", "u").await;
        self.allow("", "u", Type::Readwrite, "u", "v").await;
        self.grant_role("", "user", "u").await;
        self.auth(0)
            .auth_enable(AuthEnableRequest {})
            .await
            .unwrap();
    }
}
