//! `user add|delete|get|list|passwd|grant-role|revoke-role`.

use crate::options::{Prompt, UserAdd, UserCommand};
use crate::outcome::{Done, Failure};
use crate::print::{self, Answer};
use crate::session::Session;
use crate::session::password;
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};

pub(crate) async fn run(session: &Session, command: &UserCommand) -> Result<Done, Failure> {
    match command {
        UserCommand::Add(options) => add(session, options).await,
        UserCommand::Delete { arguments } => {
            let name = only(
                arguments,
                "user delete command requires user name as its argument",
            )?;
            let client = session.changing_client().await?;
            let request = AuthUserDeleteRequest { name: name.clone() };
            let header = client.user_delete(request).await?.header;
            session.print(&Answer::changed(header, format!("User {name} deleted")))
        }
        UserCommand::Get { arguments, detail } => {
            let name = only(
                arguments,
                "user get command requires user name as its argument",
            )?;
            match detail {
                true => get_with_roles(session, name).await,
                false => {
                    let request = AuthUserGetRequest { name: name.clone() };
                    let response = session.client().await?.user_get(request).await?;
                    session.print(&Answer::User(response, name.clone()))
                }
            }
        }
        UserCommand::List { arguments } => {
            none(arguments, "user list command requires no arguments")?;
            let response = session.client().await?.user_list(AuthUserListRequest {});
            session.print(&Answer::Users(response.await?))
        }
        UserCommand::Passwd { arguments, prompt } => {
            let name = only(
                arguments,
                "user passwd command requires user name as its argument",
            )?;
            let request = AuthUserChangePasswordRequest {
                name: name.clone(),
                password: new_password(name, prompt)?,
                ..AuthUserChangePasswordRequest::default()
            };
            let client = session.changing_client().await?;
            let header = client.user_change_password(request).await?.header;
            session.print(&Answer::changed(header, "Password updated"))
        }
        UserCommand::GrantRole { arguments } => {
            let [user, role] = arguments.as_slice() else {
                let text = "user grant command requires user name and role name as its argument";
                return Err(Failure::bad_arguments(text));
            };
            let request = AuthUserGrantRoleRequest {
                user: user.clone(),
                role: role.clone(),
            };
            let client = session.changing_client().await?;
            let header = client.user_grant_role(request).await?.header;
            let text = format!("Role {role} is granted to user {user}");
            session.print(&Answer::changed(header, text))
        }
        UserCommand::RevokeRole { arguments } => {
            let [user, role] = arguments.as_slice() else {
                let text = "user revoke-role requires user name and role name as its argument";
                return Err(Failure::bad_arguments(text));
            };
            let request = AuthUserRevokeRoleRequest {
                name: user.clone(),
                role: role.clone(),
            };
            let client = session.changing_client().await?;
            let header = client.user_revoke_role(request).await?.header;
            let text = format!("Role {role} is revoked from user {user}");
            session.print(&Answer::changed(header, text))
        }
    }
}

/// The password can follow the name after a colon. With `--new-user-password`, the whole argument is the name.
async fn add(session: &Session, options: &UserAdd) -> Result<Done, Failure> {
    let word = only(
        &options.arguments,
        "user add command requires user name as its argument",
    )?;
    let is_name = options.no_password || !options.new_user_password.is_empty();
    let (name, password) = match word.split_once(':') {
        // Send no password: it would be unused, and could be intercepted.
        _ if options.no_password => (word.as_str(), String::new()),
        _ if is_name => (word.as_str(), options.new_user_password.clone()),
        Some(("", _)) => return Err(Failure::bad_arguments("empty user name is not allowed")),
        Some((name, password)) => (name, password.to_owned()),
        None => (word.as_str(), new_password(word, &options.prompt)?),
    };
    let request = AuthUserAddRequest {
        name: name.to_owned(),
        password,
        options: Some(UserAddOptions {
            no_password: options.no_password,
        }),
        ..AuthUserAddRequest::default()
    };
    let client = session.changing_client().await?;
    let header = client.user_add(request).await?.header;
    session.print(&Answer::changed(header, format!("User {name} created")))
}

fn new_password(name: &str, prompt: &Prompt) -> Result<String, Failure> {
    match prompt.interactive {
        true => password::ask_twice(name),
        false => password::read_word(),
    }
}

/// The user's name, and each role as `role get` shows it.
async fn get_with_roles(session: &Session, name: &str) -> Result<Done, Failure> {
    let client = session.client().await?;
    let request = AuthUserGetRequest {
        name: name.to_owned(),
    };
    let user = client.user_get(request).await?;
    let mut done = Done::text(format!(
        "User: {}\n",
        crate::terminal::one_line(name.as_bytes())
    ));
    for role in user.roles {
        let response = client.role_get(AuthRoleGetRequest { role: role.clone() });
        let answer = Answer::Role(response.await?, role);
        done.stdout.push(b'\n');
        let shown = print::render(session.format, session.global.hex, &answer)?;
        done.stdout.extend(shown);
    }
    Ok(done)
}

/// The command's only argument. Fails with the message `otherwise` for any other number of arguments.
pub(crate) fn only<'a, T>(arguments: &'a [T], otherwise: &str) -> Result<&'a T, Failure> {
    match arguments {
        [only] => Ok(only),
        _ => Err(Failure::bad_arguments(otherwise)),
    }
}

pub(crate) fn none(arguments: &[String], otherwise: &str) -> Result<(), Failure> {
    match arguments.is_empty() {
        true => Ok(()),
        false => Err(Failure::bad_arguments(otherwise)),
    }
}
