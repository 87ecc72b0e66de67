//! The generated wire types: the etcd API, gRPC's health service and the peer protocol.
//!
//! They are a crate so that clients can use them without compiling RocksDB. The product exports them as `quorate::proto`.
#![allow(
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    unreachable_pub,
    unused_qualifications,
    missing_docs,
    reason = "generated code"
)]

/// The client API as an encoded `FileDescriptorSet`, for reflection.
pub static DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

pub mod mvccpb {
    tonic::include_proto!("mvccpb");

    impl KeyValue {
        pub fn key_str(&self) -> Result<&str, std::str::Utf8Error> {
            str::from_utf8(&self.key)
        }

        pub fn value_str(&self) -> Result<&str, std::str::Utf8Error> {
            str::from_utf8(&self.value)
        }
    }
}

pub mod authpb {
    tonic::include_proto!("authpb");
}

pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}

/// `grpc.health.v1`.
pub mod health {
    tonic::include_proto!("grpc.health.v1");
}

/// `quorate.adoption.v1`: fills a cluster with another cluster's data.
pub mod adoption {
    tonic::include_proto!("quorate.adoption.v1");
}

/// `quorate.v1`: the services that Quorate adds to etcd's.
pub mod quorate {
    pub use v1::*;

    /// Two modules deep, like the package `quorate.v1`, because the generated code refers to another package's messages
    /// through `super::super`.
    mod v1 {
        tonic::include_proto!("quorate.v1");
    }
}

/// `quorate.peer.v1`: member to member.
pub mod peer {
    tonic::include_proto!("quorate.peer.v1");
}
