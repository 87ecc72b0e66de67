//! Decides whether a call is served, relayed, held or refused. No I/O.

use quorate_client::Reason;

/// What is known when a call is routed. A stream is routed before it runs, based on this member's condition. A unary
/// call is routed only after it has failed on this member, so it always uses `Failed`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Situation {
    Normal,
    /// This member applies entries too slowly.
    Lagging,
    /// This member's state is too stale even to authorize a caller.
    Frozen,
    Failed(Reason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// Run the call on this member.
    Serve,
    /// Pass the call to the leader, or to a peer that can reach the leader.
    Relay,
    /// Keep the call waiting, and run it again once this member can serve.
    Hold,
    /// Return an error to the client.
    Refuse,
}

/// The facts about the call, its client and the network that determine which routes are possible.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options {
    /// Another member could answer the call, and the call hasn't been relayed yet.
    pub(super) can_relay: bool,
    /// A peer can reach the leader, although this member can't.
    pub(super) has_detour: bool,
    /// The client asked for its `MoveLeader` call to be relayed to the leader. The web page asks for this, because it
    /// can reach only one member.
    pub(super) asks_for_leader: bool,
    /// The client wouldn't retry a rejected call, so its application would see the error.
    pub(super) gives_up: bool,
    /// The stream must not be relayed unless this member is `Frozen`.
    pub(super) stays_here: bool,
    pub(super) needs_login: bool,
}

/// Chooses the route for a call. A call is relayed or held only if it has had no effect, so it is safe to run again.
pub(super) fn route(situation: Situation, options: Options) -> Route {
    use Situation::{Failed, Frozen, Lagging, Normal};
    let can_leave = options.can_relay && !options.stays_here;
    match situation {
        Normal if can_leave && options.has_detour => Route::Relay,
        Lagging if can_leave => Route::Relay,
        Frozen if options.can_relay => Route::Relay,
        Frozen if options.needs_login => Route::Refuse,
        Normal | Lagging | Frozen => Route::Serve,
        Failed(Reason::NotLeader) if options.asks_for_leader => Route::Relay,
        Failed(Reason::Stale) if options.can_relay => Route::Relay,
        Failed(Reason::NotServing) if options.can_relay && options.has_detour => Route::Relay,
        Failed(Reason::Stale | Reason::NotServing) if options.gives_up => Route::Hold,
        Failed(_) => Route::Refuse,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Situation::{Failed, Frozen, Lagging};

    const ANYTHING: Options = Options {
        can_relay: true,
        has_detour: true,
        asks_for_leader: true,
        gives_up: true,
        stays_here: true,
        needs_login: true,
    };

    #[test]
    fn frozen_member_never_serves_a_stream_that_needs_a_login() {
        let local = Options {
            can_relay: false,
            ..ANYTHING
        };
        assert_eq!(route(Lagging, ANYTHING), Route::Serve);
        assert_eq!(route(Frozen, ANYTHING), Route::Relay);
        assert_eq!(route(Frozen, local), Route::Refuse);
        assert_eq!(route(Frozen, Options::default()), Route::Serve);
    }

    #[test]
    fn call_that_may_have_been_executed_never_runs_again() {
        for reason in [Reason::ConnectionLost, Reason::Other] {
            assert_eq!(route(Failed(reason), ANYTHING), Route::Refuse);
        }
    }

    #[test]
    fn member_without_a_quorum_relays_only_through_a_detour() {
        let direct = Options {
            has_detour: false,
            ..ANYTHING
        };
        assert_eq!(route(Failed(Reason::NotServing), ANYTHING), Route::Relay);
        assert_eq!(route(Failed(Reason::NotServing), direct), Route::Hold);
        assert_eq!(route(Failed(Reason::Stale), direct), Route::Relay);
        assert_eq!(
            route(Failed(Reason::Stale), Options::default()),
            Route::Refuse
        );
    }
}
