//! A local cluster to try and to break: `quorate dev`, `scripts/cluster` and `scripts/demo`.
//!
//! The members are child processes, with a proxy for each direction between them, so each can be killed, paused and cut
//! off. Their parent serves the page, because the page must outlive any member. When the parent exits, so do the
//! members.
//!
//! | file | idea |
//! |---|---|
//! | [`options`] | the command line |
//! | [`foreground`] [`daemon`] | `quorate dev` from start to end; `quorate dev --keep`, which the scripts control |
//! | [`cluster`] | the running cluster that both use |
//! | [`plan`] [`home`] [`places`] | the members' command lines; their data directory; their addresses |
//! | [`machine`] | one member's process, data and proxies; building and destroying it |
//! | [`members`] [`fault`] [`named`] [`leader`] | the processes and their links; the faults that can be injected; the laboratory's names for them; finding the leader |
//! | [`faults_in_effect`] | the events that say which processes and links have changed |
//! | [`load`] [`missing`] [`samples`] | a write load that counts lost writes; why a write is missing; sample keys |
//! | [`storm`] | random faults, then a check of every acknowledged write |
//! | [`console`] [`terminal`] [`status`] | keys and a status line; terminal modes; a summary of the cluster's state |
//! | [`site`] [`live`] [`polling`] [`observer`] [`upstream`] | the HTTP endpoints; the page's data; polling all members; one poll; forwarding |
//! | [`command`] [`signals`] | running the user's command and cleaning up after it; signal handling |
//! | [`chaos`] | failures for clients, repeatable with a seed |
//!
//! The child processes and the proxies come from [`quorate_fault_injection`].
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

mod chaos;
mod cluster;
mod command;
mod console;
mod daemon;
mod fault;
mod faults_in_effect;
mod foreground;
mod home;
mod leader;
mod live;
mod load;
mod machine;
mod members;
mod missing;
mod named;
mod observer;
mod options;
mod places;
mod plan;
mod polling;
mod samples;
mod signals;
mod site;
mod status;
mod storm;
mod terminal;
mod upstream;

pub use plan::MEMBER;

use options::Options;
use quorate_base::env::Env;
use std::ffi::OsString;
use std::process::ExitCode;
use terminal::say;

/// Runs `quorate dev`. `arguments` are the words after `dev`.
pub fn run(arguments: Vec<OsString>, env: &Env) -> ExitCode {
    let words = std::iter::once("quorate dev".into()).chain(arguments);
    let options = match Options::read(words) {
        Ok(options) => options,
        Err(error) => {
            // A closed stdout or stderr is not an error.
            error.print().unwrap_or_default();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(1));
        }
    };
    let command = Box::pin(async {
        match &options.keep {
            Some(dir) => daemon::run(dir, &options, env).await.map(|()| 0),
            None => foreground::run(&options, env).await,
        }
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let ended = runtime.map_err(anyhow::Error::from);
    let ended = ended.and_then(|runtime| runtime.block_on(command));
    ended.map_or_else(
        |error| {
            say(&format!("{error:#}"));
            ExitCode::FAILURE
        },
        ExitCode::from,
    )
}
