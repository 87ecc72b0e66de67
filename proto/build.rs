//! Generates the Rust types of the wire messages.
//!
//! Every `bytes` field is a `bytes::Bytes`, so a value travels from the socket to the log without a copy.
//!
//! The client services get no generated server, because one costs each request four boxes and two 8 KiB buffers.
//! `src/server/api/dispatch.rs` routes their calls instead.

use std::env;
use std::io::Result;
use std::path::PathBuf;

/// The client protocols.
const CLIENT_PROTOS: &[&str] = &[
    "mvccpb/kv.proto",
    "authpb/auth.proto",
    "etcdserverpb/rpc.proto",
    "v3lockpb/v3lock.proto",
    "v3electionpb/v3election.proto",
    "grpc/health/v1/health.proto",
    "adoption.proto",
    "quorate.proto",
];

/// The protocol between members.
const PEER_PROTOS: &[&str] = &["peer.proto"];

fn main() -> Result<()> {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    tonic_prost_build::configure()
        .build_server(false)
        .bytes(".")
        .file_descriptor_set_path(out.join("descriptors.bin"))
        .compile_protos(CLIENT_PROTOS, &["."])?;
    tonic_prost_build::configure()
        .bytes(".")
        .compile_protos(PEER_PROTOS, &["."])
}
