//! Whose calls they are.
//!
//! Where a cluster asks for users, the laboratory is one who may do everything: its watchers, probes and samplers need
//! not know. As with [`crate::dial`], that holds for the whole process, and so for one cluster at a time.

use parking_lot::Mutex;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// Everybody's token who has none of his own.
static EVERYBODY: Mutex<Option<Token>> = Mutex::new(None);

type Token = MetadataValue<Ascii>;

/// From here on whoever has no token of his own has this one; `None`: none again.
///
/// # Errors
/// It cannot stand in a request.
pub fn everybody_is(token: Option<&str>) -> Result<(), Status> {
    *EVERYBODY.lock() = token.map(read).transpose()?;
    Ok(())
}

fn read(token: &str) -> Result<Token, Status> {
    let why = || Status::internal("a token that is no line of ASCII");
    token.parse().map_err(|_| why())
}

/// Says with every call whose it is.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    token: Option<Token>,
}

impl Caller {
    /// # Errors
    /// As [`everybody_is`].
    pub fn with_token(token: &str) -> Result<Self, Status> {
        let token = Some(read(token)?);
        Ok(Self { token })
    }
}

impl Interceptor for Caller {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let token = self.token.clone().or_else(|| EVERYBODY.lock().clone());
        if let Some(token) = token {
            request.metadata_mut().insert("token", token);
        }
        Ok(request)
    }
}
