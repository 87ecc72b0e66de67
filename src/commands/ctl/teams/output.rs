//! What the output of these commands has in common.

use crate::outcome::Failure;
use crate::print::Format;
use crate::session::Session;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

pub(super) fn check_format(session: &Session, command: &str) -> Result<(), Failure> {
    match session.format {
        Format::Fields | Format::Protobuf => Err(Failure::bad_feature(format!(
            "{command} prints only text or -w json"
        ))),
        _ => Ok(()),
    }
}

/// A prefix in JSON: in base64 like every key, and as text for people.
pub(super) fn prefix_json(prefix: &[u8]) -> Value {
    json!({"prefix": STANDARD.encode(prefix), "prefix_text": crate::terminal::word(prefix)})
}
