//! The command line of `serve` as clap would have it, for completions and man pages only: the real one is read as Go
//! does ([`flags`](super::flags)).

use super::flag_table::{FLAGS, Flag, Form};
use clap::{Arg, ArgAction, Command};

pub(crate) fn serve_command() -> Command {
    let shown = FLAGS.iter().filter(|flag| !flag.help.is_empty());
    Command::new("serve")
        .about("Starts a member")
        .long_about(
            "Starts a member. Any flag --a-b can also be set with the environment variable \
             ETCD_A_B. The other etcd 3.7 flags are accepted too, if they have no effect or \
             their value matches what Quorate does.",
        )
        .args(shown.map(described))
}

fn described(flag: &'static Flag) -> Arg {
    // Where the client has a flag of that name for all commands, clap keeps this one if both have the same id, which it wants
    // to live for ever. Whoever describes commands ends soon.
    let id: &'static str = flag.name.replace('-', "_").leak();
    let described = Arg::new(id).long(flag.name).help(flag.help);
    let value = match flag.form {
        Form::Switch | Form::Anything => return described.action(ArgAction::SetTrue),
        Form::Text => "VALUE",
        Form::List => "VALUE,…",
        Form::Count | Form::Integer => "NUMBER",
        Form::Duration => "DURATION",
    };
    let described = described.value_name(value);
    match flag.default {
        "" => described,
        default => described.default_value(default),
    }
}
