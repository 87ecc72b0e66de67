//! `auth enable|disable|status`.

use crate::options::AuthCommand;
use crate::outcome::{Done, Failure};
use crate::print::Answer;
use crate::session::Session;
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};

const ROOT: &str = "root";

pub(crate) async fn run(session: &Session, command: &AuthCommand) -> Result<Done, Failure> {
    let (name, arguments) = match command {
        AuthCommand::Enable { arguments } => ("enable", arguments),
        AuthCommand::Disable { arguments } => ("disable", arguments),
        AuthCommand::Status { arguments } => ("status", arguments),
    };
    if !arguments.is_empty() {
        return Err(Failure::bad_arguments(format!(
            "auth {name} command does not accept any arguments"
        )));
    }
    let client = session.client().await?;
    match command {
        AuthCommand::Status { .. } => {
            let response = client.auth_status(AuthStatusRequest {}).await?;
            session.print(&Answer::AuthStatus(response))
        }
        AuthCommand::Enable { .. } => {
            enable(client).await?;
            Ok(Done::text("Authentication Enabled\n"))
        }
        AuthCommand::Disable { .. } => {
            client.auth_disable(AuthDisableRequest {}).await?;
            Ok(Done::text("Authentication Disabled\n"))
        }
    }
}

/// Enables authentication. Like etcdctl, it creates and grants the `root` role if the user `root` lacks it.
async fn enable(client: &Client) -> Result<(), ClientError> {
    loop {
        match client.auth_enable(AuthEnableRequest {}).await {
            Ok(_) => return Ok(()),
            Err(error) if error.reason() == Reason::NoRootRole => {}
            Err(error) => return Err(error),
        }
        let name = ROOT.to_owned();
        client.role_add(AuthRoleAddRequest { name }).await?;
        let (user, role) = (ROOT.to_owned(), ROOT.to_owned());
        let request = AuthUserGrantRoleRequest { user, role };
        client.user_grant_role(request).await?;
    }
}
