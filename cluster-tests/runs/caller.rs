//! Attaches auth tokens to calls, and stops the calls that the [namespace] forbids.
//!
//! If auth is enabled, the test harness acts as root by default, so its watchers, probes and samplers can ignore auth.
//! As with [`crate::dial`], the default is process-wide, so it works for one cluster at a time.

use lab_judges::namespace;
use parking_lot::Mutex;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{GrpcMethod, Request, Status};

/// The default token, for callers without their own.
static DEFAULT_TOKEN: Mutex<Option<Token>> = Mutex::new(None);

type Token = MetadataValue<Ascii>;

/// Sets the default token. `None` clears it.
pub fn set_default_token(token: Option<&str>) -> Result<(), Status> {
    *DEFAULT_TOKEN.lock() = token.map(read).transpose()?;
    Ok(())
}

fn read(token: &str) -> Result<Token, Status> {
    let why = || Status::internal("a token that is no line of ASCII");
    token.parse().map_err(|_| why())
}

/// An interceptor that adds the caller's token to every call.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    token: Option<Token>,
    is_unconfined: bool,
}

impl Caller {
    pub fn with_token(token: &str) -> Result<Self, Status> {
        let token = Some(read(token)?);
        Ok(Self {
            token,
            is_unconfined: false,
        })
    }

    /// A caller that can send any call, for a cluster that the laboratory started and shares with a user's program.
    pub fn unconfined() -> Self {
        Self {
            token: None,
            is_unconfined: true,
        }
    }
}

impl Interceptor for Caller {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let method = request
            .extensions()
            .get::<GrpcMethod<'_>>()
            .map_or("", GrpcMethod::method);
        if !self.is_unconfined && !namespace::allows(method) {
            let why =
                format!("the laboratory never sends {method} to a cluster that it did not start");
            return Err(Status::permission_denied(why));
        }
        let token = self.token.clone().or_else(|| DEFAULT_TOKEN.lock().clone());
        if let Some(token) = token {
            request.metadata_mut().insert("token", token);
        }
        Ok(request)
    }
}
