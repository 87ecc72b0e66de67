//! Starts the command so that the kernel kills it if the guard dies. That holds even if `lock` is killed at the same moment.
//!
//! Only a process itself can ask for that, and doing so between fork and exec needs unsafe code. So a helper asks, and then
//! becomes the command.

use super::helper::{self, Link};
use crate::exec::{self, Ended};
use quorate_base::env::process::exit_with_parent;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use tokio::process::Child;

pub(super) const NAME: &str = "lock-launcher";

/// The guard's end. Returns once the child is running the command.
pub(super) async fn start(words: &[OsString]) -> Result<Child, Ended> {
    let (child, mut link) = helper::start(NAME, &[]).await?;
    link.outgoing.send(json!([std::process::id(), words])).await;
    // A successful exec closes the link.
    match link.incoming.next().await {
        Some(Value::String(error)) => Err(Ended::error(error)),
        _ => Ok(child),
    }
}

/// The helper's end. Returns only if the command can't be started.
pub(super) async fn become_command(mut link: Link) -> io::Result<()> {
    link.outgoing.send(Value::Null).await;
    let Some(order) = link.incoming.next().await else {
        return Ok(());
    };
    let (guard, words): (u32, Vec<OsString>) = serde_json::from_value(order)?;
    exit_with_parent(guard)?;
    let error = exec::prepare(&words).exec();
    link.outgoing.send(exec::not_started(&words, &error)).await;
    Ok(())
}
