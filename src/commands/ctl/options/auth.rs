//! Users, roles and authentication.

use crate::go;
use clap::{ArgAction, Args, Subcommand};
use std::ffi::OsString;

#[derive(Subcommand, Debug)]
pub(crate) enum AuthCommand {
    /// Enables authentication
    Enable {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Disables authentication
    Disable {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Returns authentication status
    Status {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
}

#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// Adds a new user
    Add(UserAdd),
    /// Deletes a user
    Delete {
        /// <user name>
        arguments: Vec<String>,
    },
    /// Gets detailed information of a user
    Get {
        /// <user name>
        arguments: Vec<String>,
        /// Show permissions of roles granted to the user
        #[arg(long)]
        detail: bool,
    },
    /// Lists all users
    List {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Changes password of user
    Passwd {
        /// <user name>
        arguments: Vec<String>,
        #[command(flatten)]
        prompt: Prompt,
    },
    /// Grants a role to a user
    GrantRole {
        /// <user name> <role name>
        arguments: Vec<String>,
    },
    /// Revokes a role from a user
    RevokeRole {
        /// <user name> <role name>
        arguments: Vec<String>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct UserAdd {
    /// <user name or user:password>
    pub(crate) arguments: Vec<String>,
    #[command(flatten)]
    pub(crate) prompt: Prompt,
    /// Supply password from the command line flag
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) new_user_password: String,
    /// Create a user without password (CN based auth only)
    #[arg(long)]
    pub(crate) no_password: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Prompt {
    /// Prompt twice for the password, without echo; =false reads it once from stdin
    #[arg(long, default_value = "true", value_parser = go::parse_bool, action = ArgAction::Set)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) interactive: bool,
}

#[derive(Subcommand, Debug)]
pub(crate) enum RoleCommand {
    /// Adds a new role
    Add {
        /// <role name>
        arguments: Vec<String>,
    },
    /// Deletes a role
    Delete {
        /// <role name>
        arguments: Vec<String>,
    },
    /// Gets detailed information of a role
    Get {
        /// <role name>
        arguments: Vec<String>,
    },
    /// Lists all roles
    List {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Grants a key to a role
    GrantPermission(Permission),
    /// Revokes a key from a role
    RevokePermission(Permission),
}

#[derive(Args, Debug)]
pub(crate) struct Permission {
    /// <role name> [read, write or readwrite, when granting] <key> [endkey]
    pub(crate) arguments: Vec<OsString>,
    /// Apply the permission to all keys with this prefix
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Apply the permission to keys that are greater than or equal to the given key using byte
    /// compare
    #[arg(long)]
    pub(crate) from_key: bool,
}
