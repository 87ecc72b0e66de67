//! What one member has intact, and its encoding for the peer port.

use crate::log::Span;
use crate::wire::{position_from_proto, position_to_proto};
use quorate_base::types::Position;
use quorate_proto::peer;
use quorate_store::mvcc::hash::digest::{MARK_FORMAT, Mark};

#[derive(Clone, Debug, Default)]
pub(super) struct Holdings {
    /// Each fragment is a part of some leader's log, in ascending order.
    pub(super) fragments: Vec<Vec<Span>>,
    /// The last entry that its intact state has applied.
    pub(super) state: Option<Position>,
    pub(super) marks: Vec<Mark>,
    /// Whether this member is the leader, and at least as recent as any leader that the asking member has followed.
    pub(super) is_current_leader: bool,
    /// Whether only a full disk keeps this member from offering its state.
    pub(super) lacks_room: bool,
}

impl Holdings {
    /// The positions at which its fragments and its state end.
    pub(super) fn ends(&self) -> impl Iterator<Item = Position> {
        let ends = self.fragments.iter().filter_map(|it| it.last());
        ends.map(Span::end).chain(self.state)
    }

    pub(super) fn to_proto(&self) -> peer::HoldingsResponse {
        let fragments = self.fragments.iter().map(|spans| peer::Fragment {
            spans: spans.iter().copied().map(span_to_proto).collect(),
        });
        let marks = self.marks.iter().map(|mark| peer::Mark {
            at: Some(position_to_proto(mark.at)),
            hash: mark.hash,
        });
        peer::HoldingsResponse {
            fragments: fragments.collect(),
            state: self.state.map(position_to_proto),
            marks: Some(peer::MarksResponse {
                copy_of: 0,
                marks: marks.collect(),
                format: MARK_FORMAT,
            }),
            is_current_leader: self.is_current_leader,
            lacks_room: self.lacks_room,
            ..peer::HoldingsResponse::default()
        }
    }

    pub(super) fn from_proto(response: &peer::HoldingsResponse) -> Self {
        let spans =
            |fragment: &peer::Fragment| fragment.spans.iter().filter_map(span_from_proto).collect();
        let comparable = response.marks.iter().filter(|it| it.format == MARK_FORMAT);
        let marks = comparable.flat_map(|it| &it.marks).filter_map(|mark| {
            Some(Mark {
                at: position_from_proto(mark.at?),
                hash: mark.hash,
            })
        });
        Self {
            fragments: response.fragments.iter().map(spans).collect(),
            state: response
                .state
                .filter(|it| it.index < u64::MAX)
                .map(position_from_proto),
            marks: marks.collect(),
            is_current_leader: response.is_current_leader,
            lacks_room: response.lacks_room,
        }
    }
}

pub(super) fn span_to_proto(
    Span {
        term,
        first,
        last,
        is_intact,
    }: Span,
) -> peer::Span {
    peer::Span {
        term,
        first,
        last,
        is_intact,
    }
}

pub(super) fn span_from_proto(span: &peer::Span) -> Option<Span> {
    let peer::Span {
        term,
        first,
        last,
        is_intact,
    } = *span;
    (first <= last && last < u64::MAX).then_some(Span {
        term,
        first,
        last,
        is_intact,
    })
}
