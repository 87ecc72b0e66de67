//! `kubectl past`: earlier versions of Kubernetes objects, from a running etcd or from snapshot files. It only reads.
//!
//! Each [`source`] covers a span of revisions. A [`timeline`] joins them, and there can be gaps in between. The commands see only
//! the timeline, so a recorder that keeps weeks of history would be one more source.
//!
//! | file | what |
//! |---|---|
//! | [`options`] [`access`] | the command line; certificates found on a control plane node |
//! | [`types`] [`target`] | `TYPE/NAME`; the objects that types, names, labels and a Helm release select |
//! | [`live`] [`file`](mod@file) | the two kinds of source |
//! | [`unpack`] [`renewals`] [`unread`] | a snapshot in an archive; the leases whose clocks are right; what a command couldn't read |
//! | [`clock`] [`history`] [`change`] | when a revision was written; the versions of objects; what happened to one |
//! | [`get`] [`diff`] [`changes`] [`restore`] [`answer`] | the commands, and what they return |
//! | [`patterns`] [`consumers`] | repeated changes; the workloads that use a ConfigMap, Secret or claim |
//! | [`roots`] [`plan`] [`manifests`] [`apply`] | what a restore starts from; its report; its YAML; how to apply that |
//! | [`volumes`] [`owners`] [`obstacles`] | what became of a claim's disk; owner references; what would make the apply fail |
//! | [`present`] [`fields`] [`conflicts`] | what is alive now; the values that stay for its sake; what a deletion would cost |
//! | [`schedules`] | the runs that a CronJob would catch up on |
//! | [`helm`] | a release's records and hooks |
//! | [`text`] | values, tables and commands for a terminal |
//! | [`kubernetes`] | decodes, compares and prints the objects that Kubernetes stores in etcd |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod kubernetes;

mod access;
mod answer;
mod apply;
mod change;
mod changes;
mod clock;
mod conflicts;
mod consumers;
mod diff;
mod fields;
mod file;
mod get;
mod helm;
mod history;
mod live;
mod manifests;
mod obstacles;
mod options;
mod owners;
mod patterns;
mod plan;
mod present;
mod renewals;
mod restore;
mod roots;
mod schedules;
mod source;
mod target;
mod text;
mod timeline;
mod types;
mod unpack;
mod unread;
mod volumes;

pub use options::described;

use answer::Answer;
use options::Command;
use quorate_base::env::Env;
use quorate_ctl::invocation::in_session;
use quorate_ctl::outcome::{Done, Failure, write_out};
use quorate_ctl::session::Session;
use quorate_ctl::usage;
use std::ffi::OsString;
use std::process::ExitCode;
use timeline::Timeline;

const WHERE_TO_RUN: &str = "Hint: this command reads etcd, not the API server. Run it on a control plane node, pass \
                            --endpoints, --cacert, --cert and --key, or pass a snapshot with --file. EKS, GKE and AKS \
                            give no access to their etcd.\n";

/// `name` is how the user called the command, and `arguments` are the words after that.
pub fn run(name: &str, arguments: &[OsString], env: &Env) -> ExitCode {
    let (mut global, past) = match options::parse(name, arguments) {
        Ok(options) => options,
        Err(error) => {
            return match options::typo(name, &error) {
                Some(text) => Done::failed(Failure::error(text)).finish(),
                None => usage::report(&error),
            };
        }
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
        let answer = match &past.command {
            Command::Get(options) => get::run(&timeline, options).await,
            Command::Diff(options) => diff::run(&timeline, options).await,
            Command::Changes(options) => changes::run(&timeline, options).await,
            Command::Restore(options) => restore::run(&timeline, options).await,
        };
        let Answer { text, failure } = answer.map_err(|it| timeline.explain(it))?;
        // A manifest that a full disk has truncated must make the command fail.
        write_out(text.as_bytes())?;
        if let Some(failure) = failure {
            return Err(timeline.explain(failure));
        }
        timeline.check_complete()?;
        Ok(Done::default())
    };
    in_session(env, global, false, advice, work)
}
