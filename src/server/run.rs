//! A member's process: signals, resource limits and the service manager.

use super::recording::Recording;
use super::report::{self, Vitals};
use super::{open_files, serve, signals};
use crate::start::Recovery;
use anyhow::Context;
use quorate_base::config::Config;
use quorate_base::env::tasks::spawn;
use quorate_base::env::{Env, Supervisor, process};
use quorate_diagnosis::runs::Recorder;
use std::sync::Arc;
use tokio::sync::watch;

/// Runs a member on this thread until SIGTERM, SIGINT or a fatal error. It supports systemd's `Type=notify`.
pub fn run(config: Config, env: Env) -> anyhow::Result<()> {
    signals::survive_signals();
    run_with(config, Recovery::EMBEDDED, env)
}

/// Like [`run`], but `force_new_cluster` continues at the member's own revision, as in etcd.
pub fn run_keeping_revisions(config: Config, env: Env) -> anyhow::Result<()> {
    signals::survive_signals();
    run_with(config, Recovery::KEEPING_REVISIONS, env)
}

/// Like [`run`], with the settings that have no flag.
pub fn run_with(config: Config, recovery: Recovery<'_>, env: Env) -> anyhow::Result<()> {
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
        let recorder = Recorder::begin(&config.data_dir, &env);
        let mut vitals = Vitals::default();
        vitals.process.runs = recorder.runs();
        let worker = threads.worker("process").context("cannot start a thread")?;
        let connections = vitals.process.connections.clone();
        // This task ends with the runtime.
        spawn(open_files::follow(connections, worker));
        // A separate thread, because the disk can hang.
        let worker = threads.worker("runs").context("cannot start a thread")?;
        let recording = Recording::start(recorder, worker, vitals.clone());
        let manager = supervisor.clone();
        let reports = manager.map(|manager| spawn(report::run(manager, vitals.clone())));
        let served = serve::member(config, recovery, env, vitals, stopping).await;
        recording.end(&served).await;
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
