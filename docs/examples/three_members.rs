//! Runs a cluster inside this program, and writes to it through a change of the leader.
#![allow(clippy::print_stdout, reason = "the example prints its results")]

use quorate::server;

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    // Unix sockets need no free ports. Use http URLs to reach the members from other machines.
    let url = |name: &str| format!("unix://{}", dir.path().join(name).display());
    let names = ["a", "b", "c"];
    let cluster = names.map(|name| format!("{name}={}", url(&format!("{name}.peer"))));
    let mut members = Vec::new();
    for name in names {
        let (clients, peers) = (url(&format!("{name}.client")), url(&format!("{name}.peer")));
        members.push(server::start_with_flags([
            format!("--name={name}"),
            format!("--data-dir={}", dir.path().join(name).display()),
            format!("--listen-client-urls={clients}"),
            format!("--advertise-client-urls={clients}"),
            format!("--listen-peer-urls={peers}"),
            format!("--initial-advertise-peer-urls={peers}"),
            format!("--initial-cluster={}", cluster.join(",")),
        ])?);
    }
    for member in &members {
        member.ready().await?;
    }
    members[0].client().set("greeting", "hello").await?;

    let mut leadership = members[1].leadership();
    let first = leadership.wait_for(|it| it.leader.is_some()).await?.leader;
    let leads = members
        .iter()
        .position(|it| it.leadership().borrow().is_this_member);
    members.remove(leads.unwrap_or(0)).shutdown().await?;
    let mut leadership = members[0].leadership();
    leadership
        .wait_for(|it| it.leader.is_some() && it.leader != first)
        .await?;

    let pair = members[0].client().get("greeting").await?;
    println!(
        "after a change of the leader: {:?}",
        pair.map(|it| it.value)
    );
    for member in members {
        member.shutdown().await?;
    }
    Ok(())
}
