//! Shortens heartbeats and probes that say the same as the last one, which in an idle cluster is nearly all of them.
//!
//! Each end of a stream remembers the last heartbeat, and the last responses to a heartbeat and to a probe. A repeat is
//! restored before any other code sees it, so it is checked and answered like any call. A repeated heartbeat keeps its
//! own round trip, which on a busy machine differs every time.
//!
//! The ends agree on this for each stream. The caller offers it, and sends repeats once it has received one.

use quorate_proto::peer::call::Request;
use quorate_proto::peer::call_result::{Repeated, Response};
use quorate_proto::peer::{Call, CallResult, LeaderReport};

/// One end's memory.
#[derive(Default)]
pub(super) struct Repeats {
    is_agreed: bool,
    heartbeat: Option<Request>,
    /// Indexed by [`Repeated`].
    responses: [Option<Response>; 2],
}

/// The leader's report, if this is a heartbeat. A leadership check for a read uses the same call, but has none.
fn report_in(request: &mut Option<Request>) -> Option<&mut LeaderReport> {
    match request {
        Some(Request::Heartbeat(it)) => it.report.as_mut(),
        _ => None,
    }
}

fn kind_of(response: &Response) -> Option<Repeated> {
    match response {
        Response::Heartbeat(it) if it.hello.is_some() => Some(Repeated::Hello),
        Response::Heartbeat(it) if it.report.is_some() => Some(Repeated::Heartbeat),
        Response::Hello(_) => Some(Repeated::Hello),
        _ => None,
    }
}

impl Repeats {
    pub(super) fn shorten_call(&mut self, call: &mut Call) {
        call.offers_repeats = call.number == 1 && !self.is_agreed;
        let Some(round_trip) = report_in(&mut call.request).map(|it| it.round_trip_ms) else {
            return;
        };
        self.set_round_trip(round_trip);
        if self.is_agreed && round_trip.is_some() && call.request == self.heartbeat {
            (call.request, call.repeats) = (None, round_trip);
        } else {
            self.heartbeat.clone_from(&call.request);
        }
    }

    pub(super) fn restore_call(&mut self, call: &mut Call) {
        self.is_agreed |= call.offers_repeats;
        if call.repeats.is_some() {
            self.set_round_trip(call.repeats);
            call.request.clone_from(&self.heartbeat);
        } else if report_in(&mut call.request).is_some() {
            self.heartbeat.clone_from(&call.request);
        }
    }

    fn set_round_trip(&mut self, millis: Option<u32>) {
        if let Some(report) = report_in(&mut self.heartbeat) {
            report.round_trip_ms = millis;
        }
    }

    pub(super) fn shorten_result(&mut self, result: &mut CallResult) {
        let kind = result.response.as_ref().and_then(kind_of);
        let Some(kind) = kind.filter(|_| self.is_agreed) else {
            return;
        };
        match &mut self.responses[kind as usize] {
            last if *last == result.response => {
                (result.response, result.repeats) = (None, Some(kind.into()));
            }
            last => last.clone_from(&result.response),
        }
    }

    pub(super) fn restore_result(&mut self, result: &mut CallResult) {
        if let Some(kind) = result.repeats.and_then(|it| Repeated::try_from(it).ok()) {
            self.is_agreed = true;
            result.response.clone_from(&self.responses[kind as usize]);
        } else if let Some(kind) = result.response.as_ref().and_then(kind_of) {
            self.responses[kind as usize].clone_from(&result.response);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::peer::{AppendRequest, AppendResponse, MemberReport};

    /// Exchanges a heartbeat for each applied index, and a leadership check for each `None`. Returns which calls and
    /// which results were shortened. `is_new` says which of the two ends know repeats.
    fn shortened(is_new: [bool; 2], applied: &[Option<u64>]) -> Vec<(bool, bool)> {
        let (mut caller, mut receiver) = (Repeats::default(), Repeats::default());
        let exchange = |(number, applied): (u64, &Option<u64>)| {
            let request = Some(Request::Heartbeat(AppendRequest {
                report: applied.map(|applied| LeaderReport {
                    applied,
                    round_trip_ms: u32::try_from(number).ok(),
                    ..LeaderReport::default()
                }),
                ..AppendRequest::default()
            }));
            let response = Some(Response::Heartbeat(AppendResponse {
                report: applied.map(|applied| MemberReport {
                    applied,
                    ..MemberReport::default()
                }),
                ..AppendResponse::default()
            }));
            let mut call = Call {
                number,
                request: request.clone(),
                ..Call::default()
            };
            let mut result = CallResult {
                response: response.clone(),
                ..CallResult::default()
            };
            if is_new[0] {
                caller.shorten_call(&mut call);
            }
            let is_call_short = call.request.is_none();
            if is_new[1] {
                receiver.restore_call(&mut call);
                receiver.shorten_result(&mut result);
            }
            let is_result_short = result.response.is_none();
            if is_new[0] {
                caller.restore_result(&mut result);
            }
            assert_eq!((call.request, result.response), (request, response));
            (is_call_short, is_result_short)
        };
        (1..).zip(applied).map(exchange).collect()
    }

    #[test]
    fn only_an_unchanged_heartbeat_is_shortened() {
        let (full, short) = ((false, false), (true, true));
        let applied = [Some(4), Some(4), Some(4), None, Some(4), Some(5), Some(5)];
        assert_eq!(
            shortened([true; 2], &applied),
            [full, (false, true), short, full, short, full, short]
        );
    }

    #[test]
    fn nothing_is_shortened_unless_both_ends_know_repeats() {
        for is_new in [[true, false], [false, true]] {
            assert_eq!(shortened(is_new, &[Some(4); 3]), [(false, false); 3]);
        }
    }
}
