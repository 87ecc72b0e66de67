//! A long-lived view for streaming a range at the client's pace.

use super::read_view::ReadView;
use crate::mvcc::store::Published;
use crate::mvcc::{Error, Store};
use quorate_base::telemetry::metrics::GaugeGuard;
use std::sync::Arc;

/// The parts that borrow from the store.
struct Held<'a> {
    view: ReadView<'a>,
    _counted: GaugeGuard<'a>,
}

self_cell::self_cell!(
    struct Cell {
        owner: Arc<Store>,
        #[covariant]
        dependent: Held,
    }
);

/// A [`ReadView`] that owns a reference to its store, so it can move between threads. It pins its data on disk, so
/// the owner must drop it when the client stops reading.
pub struct HeldView(Cell);

impl HeldView {
    pub fn of(store: Arc<Store>) -> Result<Self, Error> {
        Self::with(store, Store::view)
    }

    /// The writer's view, which includes the steps that it has staged. `latest` must count their keys.
    pub(in crate::mvcc) fn of_staged(store: Arc<Store>, latest: Published) -> Result<Self, Error> {
        Self::with(store, |store| Ok(store.staged_view(latest)))
    }

    fn with(
        store: Arc<Store>,
        view: impl FnOnce(&Store) -> Result<ReadView<'_>, Error>,
    ) -> Result<Self, Error> {
        let held = Cell::try_new(store, |store| {
            Ok(Held {
                view: view(store)?,
                _counted: store.meters().held_views.raised(),
            })
        });
        held.map(Self)
    }

    pub fn view(&self) -> &ReadView<'_> {
        &self.0.borrow_dependent().view
    }
}
