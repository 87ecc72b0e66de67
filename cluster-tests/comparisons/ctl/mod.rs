//! Runs the same command lines with `quorate` and with `etcdctl`, each against a fresh etcd at the same addresses.
//! Their stdout, stderr and exit codes must be equal.
//!
//! [`lines`] has the commands that exit on their own, and [`stories`] those that wait for something. Both are compared
//! with Debian's etcdctl 3.4. [`users`] covers users and roles, and is compared with the etcdctl of the reference
//! release. [`tool`] runs the commands, and [`mask`] removes the output that differs between runs.

pub mod lines;
pub mod mask;
pub mod stories;
pub mod tool;
pub mod users;

use super::members::start;
use super::{difference, erase};
use anyhow::{Context, Result, ensure};
use lab_runs::cluster::layout::Layout;
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use lab_runs::cluster::program::Program;
use lab_runs::workload::users::CHEAP_PASSWORDS;
use std::path::{Path, PathBuf};
use tool::{Recording, Tool};

/// Runs all commands with both clients and compares them. The auth commands run with etcdctl on etcd, and with our
/// client on both etcd and Quorate. If `server` is set, only the auth commands run, and our client uses only that
/// server.
pub async fn run(dir: &Path, server: Option<Program>) -> Result<()> {
    let dir = dir.join("ctl");
    erase(&dir)?;
    std::fs::create_dir_all(&dir)?;
    // Invoke it through a symlink named `etcdctl`, as a migrating user's scripts do.
    let ours = std::fs::canonicalize(&dir)?.join("etcdctl");
    std::os::unix::fs::symlink(std::fs::canonicalize(Program::Quorate.binary()?)?, &ours)?;
    let layout = Layout::claim()?;
    let etcdctl = Program::Etcd.binary()?.with_file_name("etcdctl");
    let users = async |tool, server, part: &str| {
        let recording = record_users(tool, server, layout, dir.join(part));
        Box::pin(recording).await
    };
    let theirs = users(etcdctl, Program::Etcd, "their-users").await?;
    let both = vec![Program::Etcd, Program::Quorate];
    for on in server.map_or(both, |server| vec![server]) {
        println!("users, with our client on {on}");
        let part = format!("our-users-{on}");
        compare(&users(ours.clone(), on, &part).await?, &theirs)?;
    }
    if server.is_some() {
        return erase(&dir);
    }
    let theirs = Box::pin(record(old_etcdctl()?, layout, dir.join("theirs"))).await?;
    let ours = Box::pin(record(ours, layout, dir.join("ours"))).await?;
    compare(&ours, &theirs)?;
    erase(&dir)
}

fn compare(ours: &[Recording], theirs: &[Recording]) -> Result<()> {
    ensure!(ours.len() == theirs.len(), "not as many commands were run");
    let mut differing = 0;
    for (ours, theirs) in ours.iter().zip(theirs) {
        let (ours, theirs) = (mask::common(ours), mask::common(theirs));
        if ours != theirs {
            differing += 1;
            println!("{}", difference(&theirs, &ours));
        }
    }
    println!("{} command lines compared", ours.len());
    ensure!(
        differing == 0,
        "{differing} of {} command lines differ",
        ours.len()
    );
    Ok(())
}

/// Records one client's auth commands.
async fn record_users(
    program: PathBuf,
    server: Program,
    layout: Layout,
    dir: PathBuf,
) -> Result<Vec<Recording>> {
    let flags = [CHEAP_PASSWORDS];
    let server = Box::pin(start(server, 1, layout, dir.join("server"), &flags)).await?;
    let tool = Tool::new(program, &server, &dir)?;
    let mut all = Vec::new();
    users::run(&tool, &mut all).await?;
    Ok(all)
}

/// Records one client's output for all commands except the auth commands, in order.
async fn record(program: PathBuf, layout: Layout, dir: PathBuf) -> Result<Vec<Recording>> {
    let cluster =
        |nodes, part: &str| Box::pin(start(Program::Etcd, nodes, layout, dir.join(part), &[]));
    let mut all = Vec::new();
    let one = cluster(1, "one").await?;
    let tool = Tool::new(program.clone(), &one, &dir)?;
    lines::alone(&tool, &mut all).await?;
    stories::run(&tool, &mut all).await?;
    lines::last(&tool, &mut all).await?;
    drop(one);
    let three = cluster(3, "three").await?;
    let leader = three.wait_leader(&[1, 2, 3], CLUSTER_TIMEOUT).await?;
    let tool = Tool::new(program, &three, &dir)?;
    lines::together(&tool, &three, leader, &mut all).await?;
    Ok(all)
}

/// Finds Debian's etcdctl, at `ETCDCTL_BIN` or on the `PATH`.
fn old_etcdctl() -> Result<PathBuf> {
    if let Some(program) = std::env::var_os("ETCDCTL_BIN") {
        return Ok(program.into());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut files = std::env::split_paths(&path).map(|dir| dir.join("etcdctl"));
    let found = files.find(|path| path.is_file());
    found.context("no etcdctl on the path: scripts/test unpacks Debian's")
}
