//! Answers a damaged member's calls for data. A member that is under repair itself answers from its intact parts.

use super::files::{file_pieces, state_files};
use super::holdings::{Holdings, span_from_proto};
use super::status::RepairStatus;
use super::survey::Survey;
use crate::consensus::facade::Consensus;
use crate::consensus::log_store::READ_BYTES_MAX;
use crate::snapshot::snapshots::Snapshots;
use crate::wire::{encode_membership, position_to_proto};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use quorate_base::types::NodeId;
use quorate_proto::peer;
use quorate_store::mvcc::{AlarmKind, Alarms};
use std::io;
use std::sync::Arc;
use tonic::Status;

#[derive(Clone)]
pub struct Donor {
    me: NodeId,
    pub(super) snapshots: Snapshots,
    /// Set during a repair.
    pub(super) survey: Arc<Mutex<Option<Survey>>>,
    pub status: RepairStatus,
}

impl Donor {
    pub(crate) fn new(me: NodeId, snapshots: Snapshots) -> Self {
        Self {
            me,
            snapshots,
            survey: Arc::default(),
            status: RepairStatus::default(),
        }
    }

    fn survey(&self) -> Result<Survey, Status> {
        let survey = self.survey.lock().clone();
        survey.ok_or_else(|| Status::unavailable("this member is starting"))
    }

    /// Reports what this member has intact. `term` is the term of the caller's vote.
    pub(crate) async fn holdings(
        &self,
        consensus: Option<&Consensus>,
        term: u64,
    ) -> Result<peer::HoldingsResponse, Status> {
        let (mut holdings, offers_state, membership) = match consensus {
            Some(consensus) => {
                // The caller can use the current leader's log as a bound for its own lost log end. That log has every
                // entry that the leader has sent, because a leader never resumes its term after a restart.
                let own = consensus.term();
                let is_newest = own >= term || consensus.read_index().await.is_ok();
                let store = consensus.store().load_full();
                let is_trusted = store.damage().is_none()
                    && self.status.lock().state_damage.is_empty()
                    && !self.status.is_doubted()
                    && !is_suspect(&store.alarms(), self.me);
                let has_room = self.snapshots.has_room_with_ballast();
                let holdings = Holdings {
                    fragments: vec![consensus.log().spans()],
                    state: store.applied(),
                    marks: store.marks(),
                    is_current_leader: is_newest
                        && consensus.leads(own)
                        && consensus
                            .log()
                            .state()
                            .vote
                            .is_some_and(|it| it.term == own),
                    lacks_room: is_trusted && !has_room,
                };
                (
                    holdings,
                    is_trusted && has_room,
                    consensus.newest_membership(),
                )
            }
            None => {
                let survey = self.survey()?;
                let is_trusted = survey
                    .state
                    .iter()
                    .any(|it| !is_suspect(&it.info.alarms, self.me));
                (survey.holdings(), is_trusted, survey.membership)
            }
        };
        if !offers_state {
            (holdings.state, holdings.marks) = (None, Vec::new());
        }
        Ok(peer::HoldingsResponse {
            membership_position: membership.as_ref().map(|it| position_to_proto(it.0)),
            membership: membership
                .map(|it| encode_membership(&it.1))
                .unwrap_or_default(),
            ..holdings.to_proto()
        })
    }

    pub(crate) async fn entries(
        &self,
        consensus: Option<&Consensus>,
        span: &peer::Span,
    ) -> Result<peer::FetchedEntries, Status> {
        let span = span_from_proto(span)
            .ok_or_else(|| Status::invalid_argument("invalid range of entries"))?;
        let worker = self.snapshots.worker();
        let entries = match consensus.map(|it| it.log().clone()) {
            Some(log) => {
                worker
                    .run(move || log.read(span.first, span.last + 1, READ_BYTES_MAX))
                    .await?
            }
            None => {
                let log = self.survey()?.log;
                worker
                    .run(move || log.entries(span.start(), span.last))
                    .await?
            }
        };
        if let Err(error) = &entries
            && error.kind() == io::ErrorKind::InvalidData
        {
            self.status.lock().log_damage = error.to_string();
        }
        let entries = entries?.into_iter().map(|it| peer::Entry {
            term: it.position.term,
            index: it.position.index,
            payload: it.payload,
        });
        Ok(peer::FetchedEntries {
            entries: entries.collect(),
        })
    }

    pub(crate) async fn state(
        &self,
        consensus: Option<&Consensus>,
    ) -> Result<BoxStream<'static, Result<peer::StatePiece, Status>>, Status> {
        let (dir, held) = match consensus {
            Some(consensus) => {
                let copy = self.snapshots.copy(consensus.store().clone()).await?;
                // The caller will need the entries after this state.
                let transfer = self
                    .snapshots
                    .transfers()
                    .begin(copy.head.applied.map_or(0, |it| it.index));
                (copy.data_dir(), Some((copy, transfer)))
            }
            None => (
                self.survey()?
                    .state
                    .ok_or_else(|| Status::not_found("no intact state"))?
                    .dir,
                None,
            ),
        };
        let (this, worker) = (self.clone(), self.snapshots.worker().clone());
        let files = state_files(self.snapshots.disk().clone(), &worker, dir).await;
        let files = files.map_err(|error| self.read_failed(error))?;
        let total_bytes = files.iter().map(|it| it.1).sum();
        let pieces = stream::iter(files).flat_map(move |(file, _)| {
            // Capture `held` in this closure, so that the copy's files aren't deleted before the stream ends.
            let (_held, name) = (&held, file.name());
            file_pieces(file, worker.clone()).map_ok(move |bytes| peer::StatePiece {
                name: name.clone(),
                bytes,
                total_bytes,
            })
        });
        Ok(pieces.map_err(move |error| this.read_failed(error)).boxed())
    }

    fn read_failed(&self, error: io::Error) -> Status {
        if error.kind() == io::ErrorKind::InvalidData {
            self.status.lock().state_damage = error.to_string();
        }
        error.into()
    }
}

/// Whether a CORRUPT alarm names this member, or says that no majority agrees.
pub(super) fn is_suspect(alarms: &Alarms, me: NodeId) -> bool {
    alarms
        .iter()
        .any(|it| it.kind == AlarmKind::Corrupt && [0, me].contains(&it.member))
}
