//! Creates the `root` user and enables auth before the first client is admitted.
//!
//! Every initial member tries the same steps, and each step takes effect only once. A member that finds a step already
//! done continues with the next one.
//!
//! The configured password never replaces an existing one, because a restart would then undo a rotation.

use anyhow::bail;
use quorate_base::config::Secret;
use quorate_base::shell::{Target, command};
use quorate_node::{Node, NodeError, Progress};
use quorate_store::auth::{Change, Password, ROOT};
use quorate_store::state_machine::Caller;
use quorate_store::state_machine::command::Command;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The timeout for one attempt. It allows for an election, and for hashing a password on a busy machine.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two attempts.
const RETRY: Duration = Duration::from_millis(100);

/// Returns when authentication is on, or was turned off on purpose.
pub async fn ensure(node: &Node, password: &Secret, progress: &Progress) -> anyhow::Result<()> {
    loop {
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        match attempt(node, password, deadline).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error @ (NodeError::PasswordTooLong | NodeError::Stopped)) => {
                bail!("cannot create the root user: {error}")
            }
            Err(error) => {
                progress.set_stage(&format!("cannot create the root user yet: {error}"));
                sleep(RETRY).await;
            }
        }
    }
}

/// Warns if `password` is not root's password, as can happen after a restore or a reinstall over old volumes.
pub async fn warn_if_different(node: &Node, password: &Secret, data_dir: &Path) {
    if !node.replica.is_auth_enabled() {
        return;
    }
    match node.auth.has_password(ROOT, &password.0).await {
        Ok(true) => {}
        Ok(false) => {
            tracing::warn!(
                command = command(&Target::admin_socket(data_dir), ["user", "passwd", "root"]),
                "the password in --root-password-file or ETCD_ROOT_PASSWORD is not root's password, \
                 and logins with it will fail. The cluster keeps the password that is stored with its \
                 data. Set it to that password, or change root's by running this command next to the \
                 member, which needs no login"
            );
        }
        Err(error) => {
            tracing::warn!(%error, "cannot check whether ETCD_ROOT_PASSWORD is root's password");
        }
    }
}

/// Returns whether the setup was already complete. If it wasn't, takes the remaining steps, and stops early if another
/// member completes one first.
async fn attempt(node: &Node, password: &Secret, deadline: Instant) -> Result<bool, NodeError> {
    if node.replica.auth().is_enabled() {
        return Ok(true);
    }
    let auth = node.auth.current_auth(deadline).await?;
    if auth.is_enabled() {
        return Ok(true);
    }
    if auth.state().disabled_at > 0 {
        tracing::warn!(
            "a root password is set, but authentication was turned off with `auth disable`; \
             anyone can connect"
        );
        return Ok(true);
    }
    if auth.user(ROOT).is_none() {
        let hash = node.auth.hash_password(&password.0, deadline).await?;
        let add = Change::AddUser {
            name: ROOT.into(),
            password: Password::Hash(hash),
        };
        if !change(node, add, deadline).await? {
            return Ok(false);
        }
    }
    let grant = Change::GrantRole {
        user: ROOT.into(),
        role: ROOT.into(),
    };
    if change(node, grant, deadline).await? {
        change(node, Change::Enable, deadline).await?;
    }
    // The next attempt waits until this member has applied the changes.
    Ok(false)
}

/// Proposes a change, and returns whether it was accepted.
async fn change(node: &Node, change: Change, deadline: Instant) -> Result<bool, NodeError> {
    let command = Command::ChangeAuth(change);
    let reply = node
        .writes
        .propose(&Caller::Member, command, deadline)
        .await?;
    Ok(reply.result.is_ok())
}
