//! A clap description of `serve`'s flags, used only for completions and man pages. The real command line is parsed with
//! Go's rules ([`flags`](super::flags)).

use super::flag_table::{FLAGS, Flag, Form};
use clap::{Arg, ArgAction, Command};

pub fn serve_command() -> Command {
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
    // If the client commands have a global flag with the same name, clap keeps `serve`'s flag only if the two IDs
    // match. The ID must be `'static`, and leaking it is fine because the process exits soon.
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
