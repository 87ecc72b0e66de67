//! `adopt`: copies every change from an old cluster to a new one, until clients switch over.
//!
//! In both etcd and Quorate, each transaction that changes something increments the revision, and nothing else does. So
//! a cluster that starts from a snapshot and applies each later revision as one transaction gets the same revisions,
//! versions and history. This needs only the API that both share, so it works in both directions.
//!
//! * [`side`]: the clients of one cluster. [`context`]: what all steps share.
//! * [`filling`]: imports a snapshot into an empty cluster.
//! * [`follower`]: applies each revision exactly once. [`writer`]: chooses the member to send it to.
//! * [`leases`]: keeps leases alive in the new cluster while the old one has them.
//! * [`users`]: copies users and roles, before the data and at the cutover. [`fetched`]: a snapshot of the old cluster.
//! * [`quotas`]: copies the quotas at the cutover.
//! * [`follower_lock`]: only one `adopt` runs at a time. [`interrupts`]: when a signal stops it.
//! * [`compare`]: checks that the new cluster is a copy of the old one.
//!
//! **The cutover.** A CORRUPT alarm [fences](fence) the old cluster. The alarm is a log entry, and every member rejects all
//! writes after it, while reads and watches continue. Every acknowledged write precedes that entry, so the new cluster
//! has them all once it reaches the old one's revision. If anything fails before then, the alarm is cleared and the old
//! cluster continues as before.

mod compare;
mod context;
mod fence;
mod fetched;
mod filling;
mod follower;
mod follower_lock;
mod interrupts;
mod leases;
mod quotas;
mod side;
mod users;
mod writer;

use super::options::{Adopt, Global};
use super::outcome::{Done, Failure, complain, write_out};
use super::session::Session;
use super::session::dial_log::DialLog;
use context::{Clusters, Run};
use fence::Fence;
use follower::Follower;
use interrupts::Interrupts;
use leases::Leases;
use quorate_base::types::Revision;
use quorate_proto::quorate::Quota;
use side::Side;
use std::future::Future;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use users::CopiedAuth;

/// How often to report progress and to check for another `adopt`.
const TICK: Duration = Duration::from_secs(1);
/// The cutover blocks writes to the old cluster once the remaining changes can be copied in less than this time.
const BEHIND_MAX: Duration = Duration::from_millis(500);
/// How long to keep trying to reduce the backlog to `BEHIND_MAX`.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
/// After `CATCH_UP_MAX`, the cutover proceeds only if it is estimated to block writes for no longer than this.
const WRITE_PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often to reconcile the leases of both clusters.
const COMPARE_EVERY: Duration = Duration::from_secs(5);

pub(super) async fn run(session: &Session, options: &Adopt) -> Result<Done, Failure> {
    let from = Session::open(
        &session.env,
        options.old(&session.global),
        DialLog::default(),
        false,
    );
    let from = from.await?;
    let to = match options.to.is_empty() {
        true => &session.global.endpoints,
        false => &options.to,
    };
    let old = Side::new(&from, &from.global.endpoints)?;
    let new = Side::new(session, to)?;
    old.client.authenticate().await?;
    let interrupts = Interrupts::listen()?;
    let is_up = interrupts.or_cancel(new.wait_until_up()).await?;
    is_up.ok_or_else(interrupted)?;
    let leases = Leases::begin(&old, &new).await?;
    let clusters = Clusters {
        from: &from,
        to: session,
        old: &old,
        new: &new,
        leases: &leases,
    };
    let lock = leases.keep(Box::pin(filling::acquire_lock(clusters)));
    let lock = Box::pin(interrupts.or_cancel(lock)).await?;
    let lock = lock.ok_or_else(interrupted)?;
    let run = Run {
        from: &from,
        to: session,
        old: &old,
        new: &new,
        leases: &leases,
        lock: &lock,
        interrupts: &interrupts,
    };
    let done = Box::pin(run.take_over(options.cut_over)).await;
    // After a signal, requests in flight could still be applied. In that case, don't release the lock, but let its
    // lease expire.
    if !interrupts.came().await {
        lock.release().await;
    }
    let text = done?;
    if !options.cut_over {
        return Ok(Done::text(text));
    }
    write_out(text.as_bytes())?;
    complain(&format!(
        "the old cluster has a CORRUPT alarm. To undo the cutover, run `{}`",
        fence::disarm_command(&from)
    ));
    if !options.keep_leases.is_zero() {
        complain(
            "renewing leases until the old cluster stops or --keep-leases runs out; don't wait for that",
        );
        let until_old_stops = interrupts.or_cancel(leases.keep(old.wait_until_stopped()));
        let stopped = timeout(options.keep_leases, Box::pin(until_old_stops)).await;
        stopped.unwrap_or(Ok(None))?;
    }
    Ok(Done::default())
}

fn interrupted() -> Failure {
    Failure::interrupted("interrupted")
}

impl<'c> Run<'c> {
    /// Fills the new cluster, follows the old one, and cuts over if requested. Returns the text to print.
    async fn take_over(self, cuts_over: bool) -> Result<String, Failure> {
        let Some((mut adoption, users)) = self.step(self.prepare(cuts_over)).await? else {
            let text = "interrupted: run the same command to resume";
            return Err(Failure::interrupted(text));
        };
        let Some(users) = users else {
            self.step(adoption.follow(Until::Interrupted)).await?;
            return Ok(format!(
                "copied changes up to revision {}. Run the same command to resume\n",
                adoption.follower.revision()
            ));
        };
        let caught_up = self.step(adoption.follow(Until::CaughtUp)).await?;
        caught_up.ok_or_else(interrupted)?;
        let begun = Instant::now();
        let fence = Fence {
            old: &self.old.client,
            member_id: self.lock.owner(),
            session: self.from,
        };
        let cut_over = async {
            // Wait for the response even after a signal. Otherwise the request that clears the alarm could arrive
            // before the one that raises it.
            self.interrupts.postpone(fence.raise()).await?;
            adoption.cut_over(&users).await
        };
        let closed = self.step(cut_over).await;
        let (revision, hash, left_behind) =
            match closed.and_then(|same| same.ok_or_else(interrupted)) {
                Ok(same) => same,
                Err(failure) => return Err(fence.clear(failure).await),
            };
        let pause = begun.elapsed().as_secs_f64();
        let quotas = quotas::left_behind_text(&left_behind);
        let except = if quotas.is_empty() {
            ""
        } else {
            " except the quotas"
        };
        Ok(format!(
            "the new cluster has everything{except}: revision {revision}, HashKV {hash} in both. Writes were \
             paused for {pause:.1} s.\n{quotas}Point your clients at the new cluster and stop the old one, \
             which rejects writes and would serve stale reads.\n"
        ))
    }

    /// Runs `work` under the lock, and renews the leases meanwhile. Returns `None` after a signal.
    fn step<T>(
        self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> impl Future<Output = Result<Option<T>, Failure>> {
        let work = self.leases.keep(self.lock.while_held(Box::pin(work)));
        Box::pin(self.interrupts.or_cancel(work))
    }

    /// Gets the new cluster ready to follow the old one. For a cutover, it also copies the current users.
    async fn prepare(self, cuts_over: bool) -> Result<(Adoption<'c>, Option<CopiedAuth>), Failure> {
        // The previous `adopt` may have granted more leases while this one waited.
        self.leases.hold_existing().await?;
        if follower_lock::is_held(self.old).await? {
            return Err(Failure::error(
                "--from points to the new cluster itself, or to a cluster that is following \
                 another one",
            ));
        }
        let clusters = self.clusters();
        let filled = Box::pin(filling::fill_if_empty(clusters)).await?;
        let adoption = Adoption::begin(self).await?;
        if cuts_over {
            return Ok((adoption, Some(CopiedAuth::over(clusters, filled).await?)));
        }
        users::protect(clusters).await?;
        users::warn_if_cut_over_would_fail(self.old, self.to, self.new).await?;
        Ok((adoption, None))
    }
}

impl Adopt {
    /// The connection flags for the old cluster.
    fn old(&self, global: &Global) -> Global {
        let or = |own: &Option<String>, common: &Option<String>| own.clone().or(common.clone());
        Global {
            endpoints: self.from.clone(),
            user: self
                .from_user
                .clone()
                .unwrap_or_else(|| global.user.clone()),
            // If `--from-user` includes a password, drop `--password`. Otherwise all of `NAME:PASSWORD` would be
            // treated as the user name.
            password: match &self.from_user {
                Some(user) if user.contains(':') => String::new(),
                _ => global.password.clone(),
            },
            cacert: or(&self.from_cacert, &global.cacert),
            cert: or(&self.from_cert, &global.cert),
            key: or(&self.from_key, &global.key),
            ..global.clone()
        }
    }
}

/// When to stop following.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    Interrupted,
    /// Stop once the backlog is small enough for the cutover.
    CaughtUp,
    Revision(Revision),
}

struct Adoption<'c> {
    run: Run<'c>,
    follower: Follower<'c>,
}

impl<'c> Adoption<'c> {
    async fn begin(run: Run<'c>) -> Result<Self, Failure> {
        let revision = compare::check_keys(run.old, run.new).await?;
        // Hashing can take minutes.
        run.leases.compare().await?;
        compare::hash(run.old, run.new, revision).await?;
        complain(&format!(
            "both clusters match at revision {revision}: following from there"
        ));
        writer::choose_member(run.new).await;
        Ok(Self {
            run,
            follower: Follower::new(&run.old.client, run.new, revision),
        })
    }

    async fn follow(&mut self, until: Until) -> Result<(), Failure> {
        let new = self.run.new;
        tokio::select! {
            ended = Box::pin(self.copy_changes(until)) => ended,
            never = writer::track_leader(new) => match never {},
        }
    }

    async fn copy_changes(&mut self, until: Until) -> Result<(), Failure> {
        let [mut ticks, mut comparisons] = [TICK, COMPARE_EVERY].map(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut latest = match until {
            Until::Revision(revision) => revision,
            Until::Interrupted | Until::CaughtUp => compare::revision(&self.run.old.client).await?,
        };
        let mut reported = None;
        let from = self.follower.revision();
        let begun = Instant::now();
        let mut round = begun;
        loop {
            let has_all = self.follower.revision() >= latest;
            match until {
                Until::Revision(_) if has_all => return Ok(()),
                // This round was quick, so the writes that arrived during it will be quick to copy too.
                Until::CaughtUp if has_all && round.elapsed() < BEHIND_MAX => return Ok(()),
                Until::CaughtUp if has_all => {
                    latest = compare::revision(&self.run.old.client).await?;
                    round = Instant::now();
                }
                Until::CaughtUp if begun.elapsed() > CATCH_UP_MAX => {
                    let latest = compare::revision(&self.run.old.client).await?;
                    return self.check_pause_is_short(latest, begun.elapsed(), from);
                }
                _ => {}
            }
            tokio::select! {
                received = self.follower.receive() => {
                    let revisions = received?;
                    self.follower.apply(revisions, self.run.leases).await?;
                }
                _ = comparisons.tick() => {
                    self.run.leases.compare().await?;
                    // Restart the interval, so that a slow reconciliation cannot starve the copying.
                    comparisons.reset();
                }
                _ = ticks.tick() => {
                    if follower_lock::is_wanted(&self.run.new.client).await? {
                        let revision = self.follower.revision();
                        return Err(Failure::interrupted(format!(
                            "another `adopt` is taking over from revision {revision}"
                        )));
                    }
                    if until == Until::Interrupted {
                        latest = compare::revision(&self.run.old.client).await?;
                        Box::pin(users::protect_if_enabled(self.run.clusters())).await?;
                    }
                    let now = (self.follower.revision(), latest);
                    if reported != Some(now) {
                        report_progress(now.0, now.1);
                        reported = Some(now);
                    }
                }
            }
        }
    }

    /// Fails if the cutover would block writes for too long, because changes reach the old cluster faster than they can
    /// be copied. The estimate uses the copy rate so far: copying started at revision `from` and has taken `time`.
    fn check_pause_is_short(
        &self,
        latest: Revision,
        time: Duration,
        from: Revision,
    ) -> Result<(), Failure> {
        let count = |revisions: Revision| u32::try_from(revisions.max(1)).unwrap_or(u32::MAX);
        let (here, left) = (self.follower.revision(), latest - self.follower.revision());
        let needed = time.saturating_mul(count(left)) / count(here - from);
        if needed <= WRITE_PAUSE_MAX {
            return Ok(());
        }
        Err(Failure::error(format!(
            "the old cluster is receiving writes faster than they can be copied and is {left} \
             revisions ahead: the cutover would block writes for {} s. Reduce the write load and \
             run this again",
            needed.as_secs()
        )))
    }

    /// Waits until the new cluster has every write that the old one acknowledged before its fence. Returns the
    /// final revision, the hash that both share, and the quotas that the new cluster cannot have.
    async fn cut_over(
        &mut self,
        users: &CopiedAuth,
    ) -> Result<(Revision, u32, Vec<Quota>), Failure> {
        let last = compare::revision(&self.run.old.client).await?;
        let caught_up = self.follow(Until::Revision(last));
        with_final_timeout(caught_up).await??;
        users.check(&self.run.old.client).await?;
        let hash = compare::hash(self.run.old, self.run.new, last).await?;
        let left_behind = quotas::copy(self.run.old, self.run.new).await?;
        self.run.leases.renew_all().await?;
        Ok((last, hash, left_behind))
    }
}

/// Limits the wait for the last revisions to one minute. They should arrive as quickly as the earlier ones did, so a
/// longer wait means that they are not coming.
async fn with_final_timeout<T>(last: impl Future<Output = T>) -> Result<T, Failure> {
    let waited = timeout(Duration::from_secs(60), last).await;
    waited.map_err(|_| Failure::error("the last revisions did not arrive within a minute"))
}

fn report_progress(here: Revision, there: Revision) {
    let behind = there.saturating_sub(here);
    complain(&format!("revision {here} of {there}, {behind} behind"));
}
