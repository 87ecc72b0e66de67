//! Carries out the plan. A crash at any point is safe, provided that the next start surveys the files again.

mod archive;
mod diverged;

pub use archive::ArchiveSource;

use super::donor::Donor;
use super::fetch;
use super::holdings::Holdings;
use super::plan::{self, Copies, Route, Step, end_of};
use super::survey::{IntactState, Survey};
use crate::apply::state_dir::StateDir;
use crate::log::{Fact, LogBuilder, Vote};
use crate::peer::identity::LAPSED;
use crate::peer::links::{Client, Links};
use crate::peer::survey::{Rejection, Seen};
use crate::type_config::Membership;
use crate::wire::{decode_membership, position_from_proto};
use quorate_base::canary::{Canary, planted};
use quorate_base::env::disk::is_full;
use quorate_base::mark::reached;
use quorate_base::types::{HexId, NodeId, Position};
use quorate_store::storage::StateFile;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Debug, PartialEq, Eq)]
pub enum RepairOutcome {
    /// Repaired with data from these sources.
    Repaired(Vec<String>),
    /// The log is whole and the state still opens, but there is no better one, or no room for it.
    NoBetterState,
    /// The repair can't proceed yet, for this reason.
    Waiting(String),
    /// Holds the peer URLs at which the machine can join again, if it was removed only for its silence.
    Removed(Vec<String>),
}

pub struct Mender {
    survey: Survey,
    state_dir: Arc<StateDir>,
    log_dir: PathBuf,
    links: Links,
    donor: Donor,
    /// How far the new log must reach. It is fixed once known, so that a busy leader doesn't keep moving it.
    end: Fact<Position>,
    sources: BTreeSet<String>,
    /// The members whose last transfer failed. The others are tried first.
    failed: BTreeSet<NodeId>,
    /// A transfer has failed, perhaps because the link is slow.
    needs_patience: bool,
    can_damaged_state_open: bool,
}

impl Mender {
    /// From now on, the member offers its intact parts to others.
    pub fn new(
        survey: Survey,
        state_dir: StateDir,
        log_dir: PathBuf,
        links: Links,
        donor: Donor,
    ) -> Self {
        *donor.survey.lock() = Some(survey.clone());
        Self {
            end: survey.log.end,
            survey,
            state_dir: Arc::new(state_dir),
            log_dir,
            links,
            donor,
            sources: BTreeSet::new(),
            failed: BTreeSet::new(),
            needs_patience: false,
            can_damaged_state_open: true,
        }
    }

    pub fn membership(&self) -> Option<&Membership> {
        self.survey.membership.as_ref().map(|it| &it.1)
    }

    /// Makes one attempt at the repair. The caller retries after an error or `Waiting`. If `is_late` is set, the repair
    /// no longer waits for silent members.
    pub async fn attempt(&mut self, is_late: bool) -> io::Result<RepairOutcome> {
        let me = self.links.me().node;
        // The first round asks nobody, because the member's own files are often enough.
        let (mut copies, mut silent, mut has_asked) = (Copies::new(), Vec::new(), false);
        loop {
            copies.insert(me, self.survey.holdings());
            match self.decide(&copies) {
                Step::Rebuild(route) => {
                    self.rebuild(route).await?;
                    return Ok(RepairOutcome::Repaired(
                        self.sources.iter().cloned().collect(),
                    ));
                }
                Step::TakeState(node) => match self.take_state(node).await {
                    Err(error) if is_full(&error) && self.can_carry_on().await? => {
                        return Ok(RepairOutcome::NoBetterState);
                    }
                    taken => taken?,
                },
                Step::Wait if !has_asked => {}
                Step::Wait if (is_late || silent.is_empty()) && self.can_carry_on().await? => {
                    return Ok(RepairOutcome::NoBetterState);
                }
                Step::Wait => return Ok(RepairOutcome::Waiting(self.lack(&copies))),
            }
            let answers = match self.ask().await {
                Ok(answers) => answers,
                Err(rejoin_at) => return Ok(RepairOutcome::Removed(rejoin_at)),
            };
            ((copies, silent), has_asked) = (answers, true);
        }
    }

    /// Keeps the state and the log up to the damage. The member must not vote in its old cluster afterward. Returns the new
    /// end of the log.
    pub async fn accept_loss(&mut self) -> io::Result<Option<Position>> {
        let route = self.own_route();
        let end = end_of(&route).or(self.survey.applied());
        self.rebuild(route).await?;
        Ok(end)
    }

    /// Whether [`Self::accept_loss`] would keep the member's state.
    pub fn has_intact_state(&self) -> bool {
        self.survey.state_damage.is_none()
    }

    fn own_route(&self) -> Route {
        let me = self.links.me().node;
        plan::furthest(
            me,
            self.survey.applied(),
            &Copies::from([(me, self.survey.holdings())]),
        )
    }

    fn decide(&mut self, copies: &Copies) -> Step {
        if planted(Canary::RepairEndsEarly) && self.has_intact_state() {
            return Step::Rebuild(Route::new());
        }
        if self.end == Fact::Lost
            && let Some(bound) = plan::bound_lost_end(self.survey.log.term, copies)
        {
            reached("repair-bounds-lost-end");
            self.end = Fact::Known(Some(bound));
        }
        let (Fact::Known(_), Fact::Known(end)) = (self.survey.log.vote, self.end) else {
            return Step::Wait;
        };
        let (me, voters) = (self.links.me().node, self.links.ids_without_replicas());
        plan::decide_avoiding(&mut self.failed, copies, |it| {
            plan::decide(me, end, it, &voters)
        })
    }

    /// Returns the answers and the silent members, or the URLs for [`RepairOutcome::Removed`].
    async fn ask(&mut self) -> Result<(Copies, Vec<NodeId>), Vec<String>> {
        let (mut copies, mut silent) = (Copies::new(), Vec::new());
        for (node, answer) in fetch::holdings(&self.links, self.survey.log.term).await {
            match answer {
                Seen::Answered(answer) => {
                    copies.insert(node, Holdings::from_proto(&answer));
                    // Members may have been replaced while this one was down.
                    if let Some(at) = answer.membership_position.map(position_from_proto)
                        && self.survey.membership.as_ref().is_none_or(|own| own.0 < at)
                        && let Ok(membership) = decode_membership(&answer.membership)
                    {
                        self.links.update_members(&membership);
                        self.survey.membership = Some((at, membership));
                    }
                }
                Seen::Rejected(Rejection::Removed, why) => {
                    let known = self.survey.membership.iter().filter(|_| why == LAPSED);
                    let members = known.flat_map(|it| it.1.nodes());
                    return Err(members.flat_map(|it| it.1.peer_urls.clone()).collect());
                }
                Seen::Rejected(..) | Seen::Failed(_) | Seen::Late(_) => silent.push(node),
            }
        }
        Ok((copies, silent))
    }

    fn lack(&self, copies: &Copies) -> String {
        if self.survey.log.vote == Fact::Lost {
            return "no copy of its vote is left, so it can never vote safely again; replace this member".to_owned();
        }
        let lack = match (self.end, &self.survey.state_damage) {
            (Fact::Lost, _) => {
                "the end of its log is lost, and only a leader of the other members can say what that held"
            }
            (_, Some(_)) => "no member offers an intact, undisputed state that fits its log",
            (_, None) => "no member offers the damaged entries",
        };
        let full = copies.iter().filter(|(_, it)| it.lacks_room);
        let lack = full.fold(lack.to_owned(), |text, (node, _)| {
            let name = self.name(*node);
            format!("{text}; {name} can send its state once you free up space on its disk")
        });
        let absent = self
            .links
            .member_ids()
            .into_iter()
            .filter(|it| !copies.contains_key(it));
        let forked = self
            .links
            .conflict()
            .map(|it| it.members)
            .unwrap_or_default();
        absent.fold(lack, |text, node| match forked.contains(&node) {
            true => format!("{text}; {} has another history", self.name(node)),
            false => format!("{text}; {} doesn't answer", self.name(node)),
        })
    }

    /// Whether the member can run with its damaged state. Serving the undamaged keys is better than waiting for a copy
    /// that doesn't exist.
    async fn can_carry_on(&mut self) -> io::Result<bool> {
        let (log, dirs) = (&self.survey.log, self.state_dir.clone());
        let (None, Fact::Known(purged), true) =
            (&log.damage, log.purged, self.can_damaged_state_open)
        else {
            return Ok(false);
        };
        let opens = move || {
            let dir = dirs.current_or_first()?;
            StateFile::manifest(&dir)?;
            Ok(dirs.open_machine(&dir)?.applied() >= purged)
        };
        self.can_damaged_state_open = self.on_disk(opens).await.unwrap_or(false);
        Ok(self.can_damaged_state_open)
    }

    async fn take_state(&mut self, node: NodeId) -> io::Result<()> {
        let patient = self
            .needs_patience
            .then(|| self.links.patient_client(node))
            .flatten();
        reached("repair-fetches-state");
        let fetched = fetch::state(
            self.sender(node),
            patient.map_or_else(|| self.client(node), Ok)?,
            &self.donor.snapshots,
            self.donor.status.clone(),
        )
        .await;
        let state = self.note_transfer(node, "the state", fetched)?;
        reached("repair-fetched-state");
        self.install_copy(node, state).await
    }

    async fn install_copy(&mut self, donor: NodeId, state: IntactState) -> io::Result<()> {
        self.links.pins().set_copy_of(Some(donor)).await?;
        self.install_state(state.dir.clone(), Some(state)).await
    }

    /// Makes the directory `from` the current state. It holds `state`, or is empty if that is `None`. The next start
    /// removes the old state.
    async fn install_state(&mut self, from: PathBuf, state: Option<IntactState>) -> io::Result<()> {
        let dirs = self.state_dir.clone();
        let install = move || {
            drop(dirs.replace(&from, |dir| dirs.open_machine(dir))?);
            dirs.current_or_first()
        };
        let dir = self.on_disk(install).await?;
        reached("repair-installed-state");
        self.survey.state = state.map(|it| IntactState { dir, ..it });
        (self.survey.state_damage, self.survey.fetched_from) = (None, None);
        *self.donor.survey.lock() = Some(self.survey.clone());
        Ok(())
    }

    async fn rebuild(&mut self, route: Route) -> io::Result<()> {
        let (log, applied) = (self.survey.log.clone(), self.survey.applied());
        let is_log_whole = log.damage.is_none()
            && log.end == Fact::Known(end_of(&route).or(applied))
            && matches!(log.purged, Fact::Known(purged) if purged <= applied);
        let new_log = if is_log_whole {
            None
        } else {
            Some(self.write_log(route).await?)
        };
        if let Some((donor, state)) = self.survey.fetched_from.zip(self.survey.state.clone()) {
            self.sources.insert(self.name(donor));
            self.install_copy(donor, state).await?;
        } else if !self.has_intact_state() {
            // Copy the snapshot instead of moving it, because it may be the last intact copy of the state.
            reached("repair-from-own-snapshot");
            let (state, snapshots) = (self.survey.state.clone(), self.donor.snapshots.clone());
            let copy = move || {
                let dir = snapshots.temporary();
                snapshots.disk().create_dir_all(&dir)?;
                state.map_or(Ok(()), |it| it.copy_to(&**snapshots.disk(), &dir, true))?;
                Ok(dir)
            };
            let dir = self.on_disk(copy).await?;
            self.install_state(dir, self.survey.state.clone()).await?;
        }
        let snapshots = self.donor.snapshots.clone();
        self.on_disk(move || {
            new_log.map_or(Ok(()), LogBuilder::install)?;
            reached("repair-installed-log");
            // Discard the snapshot. It may have hard links to damaged SST files, or end before the new log starts.
            // Consensus builds a new one.
            snapshots.discard()
        })
        .await
    }

    async fn write_log(&mut self, route: Route) -> io::Result<LogBuilder> {
        let (old, applied) = (self.survey.log.clone(), self.survey.applied());
        let term = old
            .term
            .max(end_of(&route).or(applied).map_or(0, |it| it.term));
        let vote = match old.vote {
            _ if planted(Canary::RepairForgetsVote) => None,
            Fact::Known(Some(vote)) if vote.term == term => Some(Vote {
                committed: false,
                ..vote
            }),
            // This member has no known vote in `term`. That term has already had a leader, so no candidate needs this
            // vote. Record one for node 0, which is no member.
            _ => Some(Vote {
                term,
                node: 0,
                committed: false,
            }),
        };
        let (disk, dir) = (self.donor.snapshots.disk().clone(), self.log_dir.clone());
        let mut new = self
            .on_disk(move || LogBuilder::new(disk, &dir, vote, applied))
            .await?;
        for (node, mut span) in route {
            while span.first <= span.last {
                let entries = if node == self.links.me().node {
                    let old = old.clone();
                    self.on_disk(move || old.entries(span.start(), span.last))
                        .await?
                } else {
                    reached("repair-fetches-entries");
                    let fetched = fetch::entries(self.sender(node), self.client(node)?, span).await;
                    self.note_transfer(node, "entries", fetched)?
                };
                span.first += entries.len() as u64;
                self.donor.status.advance();
                new = self
                    .on_disk(move || new.append(entries).map(|()| new))
                    .await?;
            }
        }
        Ok(new)
    }

    fn note_transfer<T>(
        &mut self,
        node: NodeId,
        what: &str,
        result: io::Result<T>,
    ) -> io::Result<T> {
        self.needs_patience |= result.is_err();
        match result {
            Ok(_) => self.sources.insert(self.name(node)),
            Err(_) => self.failed.insert(node),
        };
        result.map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot copy {what} from {}: {error}", self.name(node)),
            )
        })
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.donor.snapshots.worker().run(job).await?
    }

    fn sender(&self, node: NodeId) -> fetch::Sender<'_> {
        fetch::Sender {
            links: &self.links,
            node,
        }
    }

    fn client(&self, node: NodeId) -> io::Result<Client> {
        Ok(self
            .links
            .to_all()
            .remove(&node)
            .ok_or(io::ErrorKind::NotConnected)?
            .entries)
    }

    fn name(&self, node: NodeId) -> String {
        let member = self.membership().and_then(|it| it.get_node(&node));
        let name = member.map(|it| it.name.clone()).filter(|it| !it.is_empty());
        name.unwrap_or_else(|| HexId(node).to_string())
    }
}
