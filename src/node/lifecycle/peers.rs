//! A member's connections to the others, and its peer port. Both a repair and consensus need them.

use super::peer_port::PeerPort;
use quorate_base::config::Config;
use quorate_base::env::Env;
use quorate_base::env::tasks::TaskSet;
use quorate_base::layout::Layout;
use quorate_base::memory::Budget;
use quorate_base::shell::Target;
use quorate_base::types::{NodeId, Position};
use quorate_directory::data_dir::DataDir;
use quorate_raft::{
    AddressBook, FatalError, LinkTimes, Links, Locator, PeerService, Pins, SelfIdentity, Snapshots,
};
use std::collections::BTreeSet;
use std::io;
use tokio::sync::mpsc;

pub(super) struct Peers {
    pub(super) pins: Pins,
    pub(super) links: Links,
}

/// Serves other members until `tasks` is dropped.
pub(super) struct Listening {
    pub(super) service: PeerService,
    pub(super) locator: Locator,
    pub(super) tasks: TaskSet<()>,
}

impl Peers {
    pub(super) fn open(
        config: &Config,
        env: &Env,
        data_dir: &DataDir,
        me: SelfIdentity,
        initial: BTreeSet<NodeId>,
    ) -> io::Result<Self> {
        let file = data_dir.member_dir.join(Layout::Peers);
        let pins = Pins::open(
            me,
            (data_dir.identity.origin, env.randomness.next_u64().max(1)),
            initial,
            env.disk.clone(),
            file,
            env.threads.worker("files")?,
        )?;
        let times = LinkTimes::from_election_timeout(config.election_timeout);
        let addresses = AddressBook::new(config.peer_dial.clone());
        let links = Links::new(pins.clone(), env.network.clone(), addresses, times);
        Ok(Self { pins, links })
    }

    /// The service sends fatal errors to `halt`.
    pub(super) fn listen(
        &self,
        config: &Config,
        env: &Env,
        port: PeerPort,
        snapshots: &Snapshots,
        stored_end: Option<Position>,
        halt: mpsc::Sender<FatalError>,
    ) -> io::Result<Listening> {
        let listed = config.initial_cluster.iter().map(|(_, urls)| urls.clone());
        let own = Target::admin_socket(&config.data_dir);
        let (locator, locating) = Locator::new(self.links.clone(), listed.collect(), own);
        let service = PeerService::new(
            config.name.clone(),
            self.pins.clone(),
            locator.clone(),
            snapshots.clone(),
            stored_end,
            env.threads.worker("inspect")?,
            halt,
        );
        let mut tasks = TaskSet::new();
        tasks.spawn(locating);
        let reversed = self.links.reversal().to_serve();
        tasks.spawn(port.serve(service.clone(), reversed, Budget::of(config, env)));
        Ok(Listening {
            service,
            locator,
            tasks,
        })
    }
}
