//! The arguments that etcdctl accepts and then ignores.

use super::{
    CheckCommand, Command, DowngradeCommand, EndpointCommand, LeaseCommand, MemberCommand,
    RoleCommand,
};
use crate::go;
use crate::outcome::{Failure, complain};
use std::ffi::OsStr;

impl Command {
    /// Fails if `is_strict` is set and there are extra arguments, which etcdctl would ignore. Without `is_strict`, it
    /// only prints a hint, because scripts rely on the exit code.
    pub(crate) fn check_surplus(&self, is_strict: bool) -> Result<(), Failure> {
        let surplus = self.surplus();
        let what = match surplus.as_slice() {
            [] => return Ok(()),
            [only] => format!("argument {only}"),
            several => format!("arguments {}", several.join(" ")),
        };
        let advice = match self {
            Self::Put(_) => " Put quotes around a value that contains spaces.",
            Self::Endpoint { .. } | Self::Defrag(_) => " Choose members with --endpoints.",
            _ => "",
        };
        if is_strict {
            return Err(Failure::bad_arguments(format!(
                "unexpected {what}.{advice}"
            )));
        }
        complain(&format!("Hint: ignoring the extra {what}.{advice}"));
        Ok(())
    }

    pub(super) fn surplus(&self) -> Vec<String> {
        match self {
            Self::Get(get) => after(2, &get.arguments),
            Self::Put(put) => after(2, &put.arguments),
            Self::Watch(watch) if watch.interactive => {
                [after(0, &watch.arguments), after(0, &watch.command)].concat()
            }
            // A third argument makes etcdctl ignore the range end too.
            Self::Watch(watch) if watch.arguments.len() > 2 => after(1, &watch.arguments),
            Self::Defrag(defrag) => after(0, &defrag.arguments),
            Self::Lease {
                command: LeaseCommand::List { arguments },
            }
            | Self::Member {
                command: MemberCommand::List { arguments, .. },
            }
            | Self::Downgrade {
                command: Some(DowngradeCommand::Cancel { arguments }),
            }
            | Self::Check {
                command:
                    CheckCommand::Perf { arguments, .. } | CheckCommand::Datascale { arguments, .. },
            }
            | Self::Endpoint {
                command:
                    EndpointCommand::Status { arguments }
                    | EndpointCommand::Health { arguments }
                    | EndpointCommand::Hashkv { arguments, .. },
                ..
            } => after(0, arguments),
            Self::Role { command } => {
                let (key, arguments) = match command {
                    RoleCommand::GrantPermission(grant) => (2, &grant.arguments),
                    RoleCommand::RevokePermission(revoke) => (1, &revoke.arguments),
                    _ => return Vec::new(),
                };
                let takes_end = arguments.get(key).is_some_and(|key| !key.is_empty());
                after(key + 1 + usize::from(takes_end), arguments)
            }
            _ => Vec::new(),
        }
    }
}

fn after(used: usize, arguments: &[impl AsRef<OsStr>]) -> Vec<String> {
    let rest = arguments.iter().skip(used);
    rest.map(|it| go::quote(it.as_ref().as_encoded_bytes()))
        .collect()
}
