//! Endpoints and members.

use crate::go;
use clap::{Args, Subcommand};

#[derive(Args, Debug)]
pub(crate) struct Cluster {
    /// Use all endpoints from the cluster member list
    #[arg(long, global = true)]
    pub(crate) cluster: bool,
}

// As in etcdctl, these commands ignore extra arguments.
#[derive(Subcommand, Debug)]
pub(crate) enum EndpointCommand {
    /// Prints out the status of endpoints specified in `--endpoints` flag
    Status {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Checks the healthiness of endpoints specified in `--endpoints` flag
    Health {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Prints the KV history hash for each endpoint in --endpoints
    Hashkv {
        #[arg(hide = true)]
        arguments: Vec<String>,
        /// Maximum revision to hash (default: all revisions)
        #[arg(long, default_value = "0", allow_negative_numbers = true)]
        #[arg(value_parser = go::parse_decimal)]
        rev: i64,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum MemberCommand {
    /// Adds a member into the cluster
    Add {
        /// <memberName>
        arguments: Vec<String>,
        /// Comma separated peer URLs for the new member
        #[arg(long, default_value = "")]
        peer_urls: String,
        /// Indicates if the new member is raft learner
        #[arg(long)]
        learner: bool,
        /// Add a member that serves every call but doesn't vote, and takes over the vote of a failed voter
        #[arg(long, conflicts_with = "learner")]
        replica: bool,
    },
    /// Removes a member from the cluster
    Remove {
        /// <member name or ID>
        arguments: Vec<String>,
    },
    /// Updates a member in the cluster
    Update {
        /// <member name or ID>
        arguments: Vec<String>,
        /// Comma separated peer URLs for the updated member
        #[arg(long, default_value = "")]
        peer_urls: String,
    },
    /// Promotes a non-voting member in the cluster
    Promote {
        /// <member name or ID>
        arguments: Vec<String>,
    },
    /// Makes a voter a replica, so that the cluster has one vote less
    Demote {
        /// The voter's name or ID
        member: String,
    },
    /// Gives a voter's vote to a replica, and makes that voter a replica
    Swap {
        /// The voter's name or ID
        old: String,
        /// The replica's name or ID
        new: String,
    },
    /// Lists all members in the cluster
    List {
        #[arg(hide = true)]
        arguments: Vec<String>,
        /// Linearizable(l), or Serializable(s), which needs no quorum
        #[arg(long, default_value = "l")]
        consistency: String,
    },
}
