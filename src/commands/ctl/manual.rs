//! `completion` and `manual`: shell completions and man pages, generated from the clap definitions.

use super::options::Options;
use super::outcome::Failure;
use super::{archive, data};
use clap::{Command, CommandFactory};
use clap_complete::Shell;
use clap_mangen::Man;
use quorate_base::config::{self, QUORATE_VERSION};

/// Describes a command that another crate implements, so that it gets completions and man pages too.
pub type OtherCommand = fn() -> Command;

/// One clap tree with all commands, including those that have their own parser.
fn everything(others: &[OtherCommand]) -> Command {
    Options::command()
        .mut_subcommand("serve", |_| config::serve_command())
        .subcommands(others.iter().map(|describe| describe()))
        .subcommand(archive::described())
        .mut_subcommand("snapshot", data::described)
}

/// The completion script for the program name `name`.
pub(super) fn completion(shell: Shell, name: &str, others: &[OtherCommand]) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut everything(others), name, &mut script);
    script
}

/// Renders a man page, such as `quorate`, `quorate-get` or `quorate-lease-grant`. Without a name, lists all pages.
pub(super) fn page(name: Option<&str>, others: &[OtherCommand]) -> Result<Vec<u8>, Failure> {
    let mut all = everything(others).disable_help_subcommand(true);
    all.build();
    let mut pages = Vec::new();
    add_pages(&all, &mut pages);
    let Some(name) = name else {
        let names = pages
            .into_iter()
            .map(|page| name_of(page).to_owned() + "\n");
        return Ok(names.collect::<String>().into_bytes());
    };
    let known = pages.into_iter().find(|page| name_of(page) == name);
    let command = known.ok_or_else(|| Failure::error(format!("no man page named {name:?}")))?;
    let page = Man::new(command.clone().version(QUORATE_VERSION))
        .title(name.to_uppercase())
        .manual("Quorate");
    let mut text = Vec::new();
    let written = page.render(&mut text);
    written.map_err(|error| Failure::error(error.to_string()))?;
    Ok(text)
}

/// The page's name, including its parent commands.
fn name_of(page: &Command) -> &str {
    page.get_display_name().unwrap_or_else(|| page.get_name())
}

fn add_pages<'c>(command: &'c Command, pages: &mut Vec<&'c Command>) {
    pages.push(command);
    for below in command
        .get_subcommands()
        .filter(|below| !below.is_hide_set())
    {
        add_pages(below, pages);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(name: Option<&str>) -> String {
        String::from_utf8(page(name, &[]).unwrap()).unwrap()
    }

    #[test]
    fn every_command_has_a_man_page_with_its_flags() {
        let names = text(None);
        for name in names.lines() {
            let page = text(Some(name));
            assert!(page.contains(".SH SYNOPSIS"), "{name}: {page}");
        }
        for (name, flag) in [
            ("quorate", "endpoints"),
            ("quorate-get", "from\\-key"),
            ("quorate-lease-grant", "endpoints"),
            ("quorate-serve", "initial\\-cluster\\-token"),
            ("quorate-snapshot-restore", "skip\\-hash\\-check"),
        ] {
            assert!(names.lines().any(|known| known == name), "{names}");
            assert!(text(Some(name)).contains(flag), "{name} without {flag}");
        }
        assert!(page(Some("quorate-nothing"), &[]).is_err());
    }

    #[test]
    fn completions_use_the_invoked_program_name() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = String::from_utf8(completion(shell, "etcdctl", &[])).unwrap();
            for word in ["etcdctl", "grant-permission", "initial-cluster-token"] {
                assert!(script.contains(word), "{shell}: no {word}");
            }
        }
    }
}
