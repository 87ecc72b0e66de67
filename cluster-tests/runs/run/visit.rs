//! A run on a cluster that the laboratory did not start, and must leave as it found it.

use super::plan::Plan;
use super::progress::{Progress, Terminal};
use super::room;
use super::sampler::Leadership;
use super::target_cluster::TargetCluster;
use crate::caller;
use crate::cluster::commanded::CommandedCluster;
use crate::cluster::endpoints::Endpoints;
use crate::cluster::local::CLUSTER_TIMEOUT;
use crate::cluster::warden::{STOP_SIGNALS, warn};
use crate::member_client::MemberClient;
use crate::wait::{Attempt, until};
use crate::workload::client::{UNREACHED, failure};
use crate::workload::wire::perform;
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use lab_judges::namespace::{self, Namespace};
use lab_judges::record::call::{Answer, Call, Range};
use lab_judges::record::operation::Outcome;
use lab_judges::record::recorder::Recorder;
use lab_judges::record::recording::Recording;
use quorate_proto::etcdserverpb::{AuthenticateRequest, DeleteRangeRequest, MemberListRequest};
use std::pin::Pin;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::signal::unix::signal;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::{Code, Status};

const DEADLINE: Duration = Duration::from_secs(3);
/// The interval between checks of the auth token.
const TOKEN_PERIOD: Duration = Duration::from_millis(250);

/// Runs the plan under a new prefix, and then deletes that prefix.
pub(super) async fn run(plan: &Plan, endpoints: &Endpoints) -> Result<Recording> {
    let stop = stop_on_signals()?;
    let mut progress = Stoppable {
        terminal: Terminal::default(),
        stop: stop.subscribe(),
    };
    let mut clients = Vec::new();
    for url in endpoints.client_urls() {
        clients.push((MemberClient::open(&url, DEADLINE)?, url));
    }
    let credentials = endpoints.access().credentials()?;
    // Not derived from the seed, because a repeated run must not find the keys of one that was killed.
    let prefix = format!(
        "{}{:08x}/",
        endpoints.access().prefix(),
        rand::random::<u32>()
    );
    let opened = async {
        enter(&clients, credentials.as_ref(), &prefix).await?;
        let target = TargetCluster::open(plan).await?;
        if endpoints.access().has_commands() {
            check_voters(&clients).await?;
        }
        anyhow::Ok(match endpoints.access().has_commands() {
            true => TargetCluster::of(Box::new(
                CommandedCluster::open(endpoints, stop.clone()).await?,
            )),
            false => target,
        })
    };
    let target = tokio::select! {
        biased;
        () = progress.interruption() => bail!("interrupted before the first fault"),
        target = Box::pin(opened) => target?,
    };
    let mut keeper = JoinSet::new();
    if let Some(credentials) = credentials {
        keeper.spawn(stay_logged_in(clients.clone(), credentials));
    }
    let mut guards = JoinSet::new();
    for (client, url) in clients.clone() {
        guards.spawn(async move {
            let why = format!("{url} {}", room::wait_for_shortage(client).await);
            if !stop.send_replace(true) {
                warn(&format!("ending the run early: {why}"));
            }
            why
        });
    }
    println!("keys are under {prefix}");
    let mut recording = Box::pin(super::run_on(target, plan, &mut progress)).await?;
    recording.about.namespace = namespace::current();
    let shortage = guards
        .try_join_next()
        .map(|it| it.unwrap_or_else(|error| format!("a guard failed: {error}")));
    recording.about.trouble.extend(shortage);
    if let Err(error) = erase(&clients).await {
        recording
            .about
            .trouble
            .push(format!("the keys under {prefix} are left: {error:#}"));
    }
    Ok(recording)
}

/// Logs in, and confines the run to `prefix`. First checks that the prefix is empty on every member, and that the user
/// can write there.
async fn enter(
    clients: &[(MemberClient, String)],
    credentials: Option<&(String, String)>,
    prefix: &str,
) -> Result<()> {
    let mut space = Namespace {
        prefix: prefix.to_owned(),
        first_revision: 0,
    };
    namespace::set(Some(space.clone()));
    let first = Call::Range(Range {
        limit: 1,
        ..Range::all()
    });
    for (client, url) in clients {
        let mut client = client.clone();
        greet(&mut client, url).await?;
        if let Some(credentials) = credentials {
            let logged_in = patiently(async || log_in(&mut client, credentials).await).await;
            logged_in.with_context(|| format!("cannot log in at {url} as {}", credentials.0))?;
        }
        let read = patiently(async || perform(&mut client, &first).await).await;
        match read.with_context(|| format!("cannot read {prefix} at {url}"))? {
            (header, Answer::Range(found)) if found.kvs.is_empty() => {
                space.first_revision = header.revision + 1;
            }
            _ => bail!("{url} already has keys under {prefix}"),
        }
        if let Some(shortage) = client
            .status()
            .await
            .ok()
            .and_then(|it| room::shortage(&it))
        {
            bail!("{url} {shortage}");
        }
    }
    // Test write access with a delete, which needs the same permission as a put but changes nothing in an empty prefix.
    let erased = erase(clients).await;
    erased.with_context(|| format!("cannot write under {prefix}"))?;
    namespace::set(Some(space));
    Ok(())
}

/// Reports a problem with an endpoint immediately, because the calls that follow would first retry for a minute.
async fn greet(client: &mut MemberClient, url: &str) -> Result<()> {
    match client.status().await.map_err(|status| failure(&status)) {
        Ok(status) => ensure!(!status.is_learner, "{url} is a learner; name only voters"),
        Err(Outcome::Refused(why)) if why.starts_with(UNREACHED) => {
            println!("waiting for {url}, because every member must be running");
        }
        Err(Outcome::Unknown(_)) if url.starts_with("http://") => {
            println!("waiting for {url} to respond; if it uses TLS, add --cacert");
        }
        Err(_) => {}
    }
    Ok(())
}

/// Fails if a voter is missing from the endpoints. Faults are planned around a majority of the endpoints, so they could
/// then hit harder than planned.
async fn check_voters(clients: &[(MemberClient, String)]) -> Result<()> {
    let mut client = clients.first().context("no endpoints")?.0.clone();
    // Skip the check if the list fails, because some stores show their members only to root.
    let Ok(list) = client
        .cluster
        .member_list(MemberListRequest::default())
        .await
    else {
        return Ok(());
    };
    let members = list.into_inner().members;
    let (voters, named) = (
        members.iter().filter(|it| !it.is_learner).count(),
        clients.len(),
    );
    ensure!(
        voters <= named,
        "the cluster has {voters} voters, but only {named} are among the endpoints; name all of them"
    );
    Ok(())
}

/// Retries `call` while a member is still starting. Fails immediately on a wrong password or certificate.
async fn patiently<T>(mut call: impl AsyncFnMut() -> Result<T, Status>) -> Result<T> {
    let attempt = async || {
        let status = match call().await {
            Ok(answer) => return Attempt::Ready(Ok(answer)),
            Err(status) => status,
        };
        let cause =
            std::iter::successors(std::error::Error::source(&status), |it| it.source()).last();
        let words = cause.map_or_else(|| status.message().to_owned(), ToString::to_string);
        let is_refused =
            matches!(failure(&status), Outcome::Refused(why) if !why.starts_with(UNREACHED));
        match is_refused || words.contains("certificate") || words.contains("fatal alert") {
            true => Attempt::Ready(Err(anyhow!(words))),
            false => Attempt::NotYet(words),
        }
    };
    until("a response", CLUSTER_TIMEOUT, attempt).await?
}

async fn log_in(
    client: &mut MemberClient,
    (name, password): &(String, String),
) -> Result<(), Status> {
    let request = AuthenticateRequest {
        name: name.clone(),
        password: password.clone(),
    };
    let token = client.auth.authenticate(request).await?.into_inner().token;
    caller::set_default_token(Some(&token))
}

/// Checks the token periodically, and logs in again if it is rejected. Tokens expire, and a member can forget them when
/// it restarts. A check is much cheaper than a login.
async fn stay_logged_in(clients: Vec<(MemberClient, String)>, credentials: (String, String)) {
    let read = Call::Range(Range {
        serializable: true,
        ..Range::one("token")
    });
    for (mut client, _) in clients.into_iter().cycle() {
        tokio::time::sleep(TOKEN_PERIOD).await;
        if let Err(status) = perform(&mut client, &read).await
            && matches!(status.code(), Code::Unauthenticated | Code::InvalidArgument)
        {
            // If this member has no quorum, the next round tries again.
            log_in(&mut client, &credentials).await.unwrap_or_default();
        }
    }
}

/// Deletes the run's keys. Its leases expire within seconds.
async fn erase(clients: &[(MemberClient, String)]) -> Result<()> {
    let request = DeleteRangeRequest {
        key: namespace::key(""),
        range_end: namespace::range_end("\0"),
        prev_kv: false,
    };
    let mut clients = clients.iter().cycle();
    let delete = async || {
        let (client, _) = clients
            .next()
            .ok_or_else(|| Status::not_found("no endpoints"))?;
        client.clone().kv.delete_range(request.clone()).await
    };
    patiently(delete).await.map(drop)
}

/// The first signal ends this run and prevents further ones. A second signal exits at once, and leaves the healing to
/// the [warden](crate::cluster::warden).
fn stop_on_signals() -> Result<&'static watch::Sender<bool>> {
    static STOP: OnceLock<watch::Sender<bool>> = OnceLock::new();
    if let Some(stop) = STOP.get() {
        return Ok(stop);
    }
    let stop = STOP.get_or_init(watch::Sender::default);
    for kind in STOP_SIGNALS {
        let mut signals = signal(kind).context("handle signals")?;
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                if stop.send_replace(true) {
                    let prefix = namespace::current().map(|it| it.prefix).unwrap_or_default();
                    warn(&format!(
                        "exiting at once, without a verdict. Any faults are being undone in the background. \
                         The keys under {prefix} are left."
                    ));
                    std::process::exit(1);
                }
            }
        });
    }
    Ok(stop)
}

/// Shows progress on the terminal, and interrupts the run after a signal or a failed fault command.
struct Stoppable {
    terminal: Terminal,
    stop: watch::Receiver<bool>,
}

impl Progress for Stoppable {
    fn begin(&mut self, recorder: &Recorder, leader: watch::Receiver<Leadership>, ends_ms: u64) {
        self.terminal.begin(recorder, leader, ends_ms);
    }

    fn say(&mut self, text: &str) {
        self.terminal.say(text);
    }

    fn end(&mut self) {
        self.terminal.end();
    }

    fn interruption(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        let mut stop = self.stop.clone();
        Box::pin(async move { drop(stop.wait_for(|stop| *stop).await) })
    }
}
