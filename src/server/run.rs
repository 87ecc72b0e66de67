//! The process that a member is: its signals, its limits, and whoever started it.

use super::report::{self, Vitals};
use super::{serve, signals};
use crate::config::Config;
use crate::env::{Env, Supervisor, process};
use anyhow::Context;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;

/// Runs a member on this thread until SIGTERM, SIGINT or something fatal. To systemd it is a service of `Type=notify`.
///
/// # Errors
/// One sentence why it could not start or had to stop.
pub fn run(config: Config, env: Env) -> anyhow::Result<()> {
    signals::survive_signals();
    run_with_snapshot(config, None, env)
}

/// [`run`], with a file to restore if the member has no data.
pub(crate) fn run_with_snapshot(
    config: Config,
    snapshot: Option<&Path>,
    env: Env,
) -> anyhow::Result<()> {
    if let Err(error) = process::raise_open_files_max() {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
    let supervisor = Supervisor::of_this_process().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot use NOTIFY_SOCKET; the service manager will not be notified");
        None
    });
    let supervisor = supervisor.map(Arc::new);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot create the API runtime")?;
    runtime.block_on(async {
        let (stop, stopping) = watch::channel(false);
        let threads = env.threads.clone();
        let _listening = signals::listen(stop, threads.clone(), supervisor.clone()).await?;
        let vitals = Vitals::default();
        let told = supervisor.clone();
        let reports = told.map(|told| tokio::spawn(report::run(told, vitals.clone())));
        let served = serve::member(config, snapshot, env, vitals, stopping).await;
        if let Some(reports) = reports {
            reports.abort();
        }
        if let Some(supervisor) = supervisor {
            report::end(&supervisor, &served);
        }
        signals::limit_stop(threads.as_ref());
        served
    })
}
