//! gRPC metrics, as in go-grpc-prometheus. Every RPC and code has a series from the start, so that rates have an
//! initial value.

use crate::api::{CallMeter, CallMeters, RPCS, Rpc};
use quorate_base::telemetry::metrics::{Counter, Kind, Page};

fn labels(rpc: &Rpc) -> [(&'static str, &'static str); 3] {
    let (service, method) = rpc.names();
    [
        ("grpc_method", method),
        ("grpc_service", service),
        ("grpc_type", rpc.kind.name()),
    ]
}

pub(super) fn write(page: &mut Page, calls: &CallMeters) {
    let mut each = |name, help, counter: fn(&CallMeter) -> &Counter| {
        page.family(name, Kind::Counter, help);
        for (rpc, call) in RPCS.iter().zip(calls.all()) {
            page.sample(name, &labels(rpc), counter(call).value());
        }
    };
    each(
        "grpc_server_started_total",
        "Total number of RPCs started on the server.",
        |call| &call.started,
    );
    each(
        "grpc_server_msg_received_total",
        "Total number of RPC stream messages received on the server.",
        |call| &call.received,
    );
    each(
        "grpc_server_msg_sent_total",
        "Total number of gRPC stream messages sent by the server.",
        |call| &call.sent,
    );
    let name = "grpc_server_handled_total";
    page.family(
        name,
        Kind::Counter,
        "Total number of RPCs completed on the server, regardless of success or failure.",
    );
    for (rpc, call) in RPCS.iter().zip(calls.all()) {
        let [method, service, kind] = labels(rpc);
        for (code, count) in call.handled() {
            page.sample(name, &[("grpc_code", code), method, service, kind], count);
        }
    }
    if calls.all().all(|call| call.took.is_none()) {
        return;
    }
    let name = "grpc_server_handling_seconds";
    page.family(
        name,
        Kind::Histogram,
        "Histogram of response latency (seconds) of gRPC that had been application-level handled \
         by the server.",
    );
    for (rpc, call) in RPCS.iter().zip(calls.all()) {
        if let Some(took) = &call.took {
            page.durations(name, &labels(rpc), took);
        }
    }
}
