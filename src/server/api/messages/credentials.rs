//! Extracts a call's credentials (etcd's `server/auth/store.go`, `AuthInfoFromCtx`).

use http::header::{AUTHORIZATION, HeaderMap, HeaderName};
use quorate_node::Credentials;
use std::sync::Arc;

const TOKEN: HeaderName = HeaderName::from_static("token");
const BEARER: &str = "Bearer ";

/// The `token` header takes precedence over `authorization`, and the first of several values wins. A value that isn't
/// text becomes an invalid token, so that the call isn't treated as having no token.
pub(in crate::api) fn extract(headers: &HeaderMap, common_name: Option<&Arc<str>>) -> Credentials {
    let token = headers.get(TOKEN).or_else(|| headers.get(AUTHORIZATION));
    let token = token.map(|value| {
        let text = value.to_str().unwrap_or("?");
        text.strip_prefix(BEARER).unwrap_or(text).into()
    });
    Credentials {
        token,
        common_name: common_name.cloned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn token_is_the_first_value_of_the_token_or_authorization_header() {
        let token = |pairs: &[(&'static str, &'static str)]| {
            let mut headers = HeaderMap::new();
            for (name, value) in pairs {
                headers.append(*name, HeaderValue::from_static(value));
            }
            extract(&headers, None).token
        };
        assert_eq!(token(&[]), None);
        assert_eq!(token(&[("authorization", "a")]).as_deref(), Some("a"));
        let bearer = token(&[("authorization", "Bearer a")]);
        assert_eq!(bearer.as_deref(), Some("a"));
        let both = token(&[
            ("authorization", "a"),
            ("token", "Bearer b"),
            ("token", "c"),
        ]);
        assert_eq!(both.as_deref(), Some("b"));
        assert_eq!(token(&[("token", "bearer a")]).as_deref(), Some("bearer a"));
    }
}
