//! `kubectl past`: earlier versions of Kubernetes objects, from a running etcd or from snapshot files. It only reads.
//!
//! Each [`source`] covers a span of revisions. A [`timeline`] joins them, and there can be gaps in between. The commands see only
//! the timeline, so a recorder that keeps weeks of history would be one more source.
//!
//! | file | what |
//! |---|---|
//! | [`options`] [`access`] [`target`] | the command line; certificates found on a control plane node; `TYPE/NAME` |
//! | [`live`] [`file`](mod@file) | the two kinds of source |
//! | [`clock`] [`history`] [`change`] | when a revision was written; the versions of objects; what happened to one |
//! | [`get`] [`diff`] [`changes`] [`restore`] | the commands |
//! | [`patterns`] [`consumers`] | repeated changes; pods that still run with an old ConfigMap or Secret |
//! | [`plan`] [`volumes`] | the report of a restore; what became of a claim's disk |
//! | [`text`] | values, tables and commands for a terminal |

mod access;
mod change;
mod changes;
mod clock;
mod consumers;
mod diff;
mod file;
mod get;
mod history;
mod live;
mod options;
mod patterns;
mod plan;
mod restore;
mod source;
mod target;
mod text;
mod timeline;
mod volumes;

pub(super) use options::described;

use super::invocation::in_session;
use super::outcome::{Done, Failure};
use super::session::Session;
use super::{go, usage};
use crate::env::Env;
use options::Command;
use std::ffi::OsString;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;
use timeline::Timeline;

const WHERE_TO_RUN: &str = "Hint: this command reads etcd, not the API server. Run it on a control plane node, or pass \
                            a snapshot with --file. EKS, GKE and AKS give no access to their etcd.\n";

/// `name` is how the user called the command, and `arguments` are the words after that.
pub fn run(name: &str, arguments: &[OsString], env: &Env) -> ExitCode {
    let (mut global, past) = match options::parse(name, arguments) {
        Ok(options) => options,
        Err(error) => return usage::report(&error),
    };
    let access = match access::find(&mut global, &past.sources, env) {
        Ok(access) => access,
        Err(failure) => return Done::failed(failure).finish(),
    };
    let advice = if global.cert.is_none() {
        WHERE_TO_RUN
    } else {
        ""
    };
    let work = async |session: &Session| {
        let name = options::name_with_access(name, arguments);
        let timeline = Timeline::open(session, &past.sources, access, name).await?;
        print(&match &past.command {
            Command::Get(options) => get::run(&timeline, options).await?,
            Command::Diff(options) => diff::run(&timeline, options).await?,
            Command::Changes(options) => changes::run(&timeline, options).await?,
            Command::Restore(options) => restore::run(&timeline, options).await?,
        })?;
        Ok(Done::default())
    };
    in_session(env, global, false, advice, work)
}

/// Half a manifest on a full disk must not look like success.
fn print(output: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout();
    let written = stdout
        .write_all(output.as_bytes())
        .and_then(|()| stdout.flush());
    written.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => Failure::silent(),
        _ => Failure::error(format!(
            "cannot write the output: {}",
            go::system_error(&error)
        )),
    })
}
