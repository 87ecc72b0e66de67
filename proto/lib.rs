//! The generated wire types: the etcd API, gRPC's health service and the peer protocol.
//!
//! They are a crate so that clients can use them without compiling RocksDB. The product exports them as `quorate::proto`.
//!
//! `proto/generated/` is committed, so that users need no protoc. `tools/tidy/build.rs` makes it. After changing a `.proto` file, run
//! `UPDATE_GOLDENFILES=1 cargo test -p quorate-tidy`.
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
pub static DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

pub mod mvccpb {
    include!("generated/mvccpb.rs");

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
    include!("generated/authpb.rs");
}

pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}

pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}

pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}

/// `grpc.health.v1`.
pub mod health {
    include!("generated/grpc.health.v1.rs");
}

/// `quorate.adoption.v1`: fills a cluster with another cluster's data.
pub mod adoption {
    include!("generated/quorate.adoption.v1.rs");
}

/// `quorate.v1`: the services that Quorate adds to etcd's.
pub mod quorate {
    pub use v1::*;

    /// Two modules deep, like the package `quorate.v1`, because the generated code refers to another package's messages
    /// through `super::super`.
    mod v1 {
        include!("generated/quorate.v1.rs");
    }
}

/// `quorate.peer.v1`: member to member.
pub mod peer {
    include!("generated/quorate.peer.v1.rs");
}
