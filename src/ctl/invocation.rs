//! What all commands with a cluster do around their work: connect, print, explain a failure, and exit.

use super::options::Global;
use super::outcome::{Done, Failure, write_err};
use super::session::Session;
use super::session::dial_log::DialLog;
use crate::env::Env;
use std::process::ExitCode;

/// Runs `work` with clients as the flags describe them, prints its outcome, and explains a failure to connect. `advice`
/// is added to that explanation.
pub(super) fn in_session(
    env: &Env,
    global: Global,
    ends_in_separator: bool,
    advice: &str,
    work: impl AsyncFnOnce(&Session) -> Result<Done, Failure>,
) -> ExitCode {
    let runtime = match runtime() {
        Ok(runtime) => runtime,
        Err(error) => return Done::failed(Failure::error(error.to_string())).finish(),
    };
    let dial_log = DialLog::default();
    let has_certificate = global.cert.is_some();
    let opening = Session::open(env, global, dial_log.clone(), ends_in_separator);
    let session = match runtime.block_on(opening) {
        Ok(session) => session,
        Err(failure) => return Done::failed(failure).finish(),
    };
    let outcome = runtime.block_on(work(&session));
    let done = outcome.unwrap_or_else(Done::failed);
    let explained = done.failure.as_ref().map(|failure| {
        let hint = session.hint(failure, &done.stderr);
        let hint = hint.map(|hint| format!("Hint: {hint}\n"));
        let dialling = dial_log.explain(&failure.text, has_certificate);
        let advice = if dialling.is_empty() { "" } else { advice };
        dialling + advice + &hint.unwrap_or_default()
    });
    let code = done.finish();
    write_err(&explained.unwrap_or_default());
    code
}

pub(super) fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}
