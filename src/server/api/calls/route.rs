//! Decides what becomes of a call that this member has not served. No I/O.

use quorate_client::Reason;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// Pass it to the leader, or to a peer that can reach the leader.
    Relay,
    /// Run it again once this member can serve.
    Hold,
    /// Return the error.
    Refuse,
}

/// What the call, its client and the network allow.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Options {
    /// Another member could answer the call, and none has been asked yet.
    pub(super) can_relay: bool,
    /// A peer can reach the leader, although this member can't.
    pub(super) has_detour: bool,
    /// The client asks for its `MoveLeader` to be relayed. The web page does, because it can reach only one member.
    pub(super) asks_for_leader: bool,
    /// The client would pass a rejection on to its application.
    pub(super) gives_up: bool,
}

/// Only calls that had no effect are relayed or held, so running them again is as safe as a client's retry.
pub(super) fn route(reason: Reason, options: Options) -> Route {
    match reason {
        Reason::NotLeader if options.asks_for_leader => Route::Relay,
        Reason::Stale if options.can_relay => Route::Relay,
        Reason::NotServing if options.can_relay && options.has_detour => Route::Relay,
        Reason::Stale | Reason::NotServing if options.gives_up => Route::Hold,
        _ => Route::Refuse,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANYTHING: Options = Options {
        can_relay: true,
        has_detour: true,
        asks_for_leader: true,
        gives_up: true,
    };

    #[test]
    fn call_that_may_have_been_executed_never_runs_again() {
        for reason in [Reason::ConnectionLost, Reason::Other] {
            assert_eq!(route(reason, ANYTHING), Route::Refuse);
        }
    }

    #[test]
    fn member_without_a_quorum_relays_only_through_a_detour() {
        let direct = Options {
            has_detour: false,
            ..ANYTHING
        };
        assert_eq!(route(Reason::NotServing, ANYTHING), Route::Relay);
        assert_eq!(route(Reason::NotServing, direct), Route::Hold);
        assert_eq!(route(Reason::Stale, direct), Route::Relay);
        assert_eq!(route(Reason::Stale, Options::default()), Route::Refuse);
    }
}
