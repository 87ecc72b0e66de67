//! The steps around every command that uses a cluster: connect, print, explain a failure, and exit.

use super::options::Global;
use super::outcome::{Done, Failure, write_err};
use super::session::Session;
use super::session::dial_log::DialLog;
use quorate_base::env::Env;
use std::process::ExitCode;

/// Opens a session from the global flags, runs `work` in it, and prints the outcome. If connecting fails, prints an
/// explanation followed by `advice`.
pub fn in_session(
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
    dial_log.begin_command();
    let opening = Session::open(env, global, dial_log, ends_in_separator);
    let session = match runtime.block_on(opening) {
        Ok(session) => session,
        Err(failure) => return Done::failed(failure).finish(),
    };
    let outcome = runtime.block_on(work(&session));
    report(&session, outcome.unwrap_or_else(Done::failed), advice)
}

/// Prints a command's output and its error, then what happened at each endpoint, and then the hints.
pub(super) fn report(session: &Session, done: Done, advice: &str) -> ExitCode {
    let (failure, has_certificate) = (done.failure.as_ref(), session.global.cert.is_some());
    let dialling = failure.map(|it| session.dial_log.explain(&it.text, has_certificate));
    let mut explained = dialling.unwrap_or_default();
    let hints = session.take_hints(failure, &format!("{}{explained}", done.stderr));
    if !explained.is_empty() {
        explained += advice;
    }
    explained.extend(hints.iter().map(|hint| format!("Hint: {hint}\n")));
    let code = done.finish();
    write_err(&explained);
    code
}

pub(super) fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}
