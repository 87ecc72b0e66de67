//! `quorate dev` itself: a temporary cluster that lives until Ctrl-C, or until its command exits.

use super::cluster::Cluster;
use super::console;
use super::home::Home;
use super::options::Options;
use super::places::{Places, name};
use super::plan::Plan;
use super::signals::Signals;
use super::terminal::{grouped, print, say};
use super::{command, samples};
use anyhow::Result;
use quorate_base::env::Env;
use std::process::Stdio;
use tokio::process::Command;
use tokio::time::Instant;

/// Flags that limit the history to one hour. Without compaction, the built-in load would fill the disk within a day.
const KEEPS_AN_HOUR: [&str; 2] = [
    "--auto-compaction-mode=periodic",
    "--auto-compaction-retention=1h",
];

/// Returns the exit code.
pub(super) async fn run(options: &Options, env: &Env) -> Result<u8> {
    // Install the handlers before there is anything to clean up.
    let mut signals = Signals::listen()?;
    let started = Instant::now();
    // The temporary directory is declared first, so that it is dropped after the members have exited.
    let home = Home::make(env, &std::env::temp_dir())?;
    let (cluster, leader) = tokio::select! {
        cluster = start(options, &home, env) => cluster?,
        asked = signals.next() => return Ok(asked.exit_code()),
    };
    let places = cluster.plan.places;
    let origin = format!("http://{}", places.page());
    let page = format!("{origin}/ui/");
    let urls = places
        .members()
        .map(|member| format!("http://{}", places.client(member)));
    let endpoints = urls.collect::<Vec<_>>().join(",");
    let counted = |count, noun| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let members = match (options.members, options.replicas) {
        (members, 0) => counted(members, "member"),
        (voters, replicas) => format!(
            "{} and {}",
            counted(voters, "voter"),
            counted(replicas, "replica")
        ),
    };
    if !options.command.is_empty() {
        say(&format!("started {members}. The page is at {page}"));
        let code = tokio::select! {
            code = command::run(&options.command, (&endpoints, &origin), &mut signals) => code?,
            () = Box::pin(run_load(&cluster)), if options.load => 0,
        };
        if options.load {
            say(&summary(&cluster));
        }
        return Ok(code);
    }
    let (leader, took) = (name(leader), started.elapsed().as_secs_f32());
    print(&format!(
        "Started {members} in {took:.1} s. The leader is {leader}.\n\n  \
         page     {page}\n  \
         clients  export ETCDCTL_ENDPOINTS={endpoints}\n\n\
         Kill a member and see what happens.\n\
         Ctrl-C stops the cluster and deletes its data.\n"
    ));
    if !options.no_open {
        open_in_browser(&page);
    }
    tokio::select! {
        () = Box::pin(run_load(&cluster)) => {}
        quit = console::run(&cluster.live, &cluster.load, &cluster.storm) => quit?,
        _ = signals.next() => {}
    }
    print(&format!("\n{}\n", summary(&cluster)));
    Ok(0)
}

/// Runs forever.
async fn run_load(cluster: &Cluster) {
    let client = cluster.client_of_all();
    tokio::join!(cluster.load.run(), samples::run(&client));
}

fn summary(cluster: &Cluster) -> String {
    let tally = cluster.load.tally();
    let (acknowledged, lost) = (grouped(tally.acknowledged), grouped(tally.lost));
    format!("{acknowledged} writes acknowledged, {lost} lost.")
}

/// Returns the cluster and its leader once every member serves.
async fn start(options: &Options, home: &Home, env: &Env) -> Result<(Cluster, usize)> {
    let is_interactive = options.command.is_empty();
    let count = usize::from(options.members + options.replicas);
    let (places, page) = Places::claim(env, count, is_interactive).await?;
    let mut plan = Plan::isolated(places, options.members.into(), home.path());
    plan.behind = options.chaos;
    if options.has_load() {
        plan.flags.extend(KEEPS_AN_HOUR.map(str::to_owned));
    }
    if is_interactive {
        // Our page has its own port, which makes it another origin for the members.
        plan.flags.push(format!("--cors=http://{}", places.page()));
    }
    let cluster = Cluster::start(plan, options.has_load(), env).await?;
    let leader = cluster.wait_until_serving().await?;
    if options.chaos {
        let seed = options
            .seed
            .unwrap_or_else(|| env.randomness.next_u64() % 100_000);
        say(&format!(
            "chaos is on. To repeat this run, use --seed {seed}"
        ));
        cluster.serve_chaos(seed).await?;
    }
    cluster.serve_page(page)?;
    Ok((cluster, leader))
}

/// Opens the page in a browser. Does nothing if there is no graphical display.
fn open_in_browser(page: &str) {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if !["DISPLAY", "WAYLAND_DISPLAY"].into_iter().any(is_set) {
        return;
    }
    let mut browser = Command::new("xdg-open");
    // Give the browser its own process group, so that it survives Ctrl-C.
    browser.arg(page).process_group(0);
    browser
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // If that fails, the user still has the printed address.
    drop(browser.spawn());
}
