//! Generates the Rust types of the wire messages. `generated.rs` compares them with the copy in `proto/generated/`.
//!
//! Every `bytes` field is a `bytes::Bytes`, so a value travels from the socket to the log without a copy.
//!
//! The client services get no generated server, because one costs each request four boxes and two 8 KiB buffers.
//! `src/server/api/dispatch.rs` routes their calls instead.

use std::env;
use std::io::Result;
use std::path::PathBuf;
use std::process::Command;

const PROTO: &str = "../../proto";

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
    env::set_current_dir(PROTO)?;
    println!("cargo::rerun-if-changed={PROTO}");
    tonic_prost_build::configure()
        .emit_rerun_if_changed(false)
        .build_server(false)
        .bytes(".")
        .compile_protos(CLIENT_PROTOS, &["."])?;
    tonic_prost_build::configure()
        .emit_rerun_if_changed(false)
        .bytes(".")
        .compile_protos(PEER_PROTOS, &["."])?;
    // prost would keep the comments and their positions, which no member reads, and which depend on protoc's version.
    let mut protoc = Command::new("protoc");
    protoc
        .arg("--descriptor_set_out")
        .arg(out.join("descriptors.bin"));
    let status = protoc
        .arg("--include_imports")
        .args(CLIENT_PROTOS)
        .status()?;
    assert!(status.success(), "protoc has failed");
    Ok(())
}
