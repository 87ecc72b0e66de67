//! A store under test, defined by the command line that starts one of its members.

use super::layout::Layout;
use super::local::Spec;
use super::program::{MemberPlan, Program, name, which};
use anyhow::{Context as _, Result, ensure};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

type Value = fn(&MemberPlan<'_>) -> String;

/// Each placeholder with its help text and its value.
pub const PLACEHOLDERS: &[(&str, &str, Value)] = &[
    (
        "{data}",
        "the member's data directory, which starts out empty",
        |it| it.data_dir.display().to_string(),
    ),
    ("{client}", "HOST:PORT to listen on for clients", |it| {
        it.layout.client_address(it.node)
    }),
    ("{client-url}", "the same as http://HOST:PORT", |it| {
        it.layout.client_url(it.node)
    }),
    ("{host}", "its host", |it| {
        it.layout.client_socket(it.node).ip().to_string()
    }),
    ("{port}", "its port", |it| {
        it.layout.client_socket(it.node).port().to_string()
    }),
    ("{spare}", "another free HOST:PORT, for metrics", |it| {
        it.layout.spare_address(it.node)
    }),
    (
        "{id}",
        "a word that is new for each cluster, for a bucket or a database",
        cluster_id,
    ),
    ("{name}", "n1, n2, ...", |it| name(it.node)),
    ("{peer}", "HOST:PORT to listen on for other members", |it| {
        it.layout.peer_address(it.node)
    }),
    ("{peer-url}", "the same as a URL", |it| {
        it.layout.peer_url(it.node)
    }),
    (
        "{advertised-url}",
        "the URL that other members must dial: a proxy that can cut links",
        |it| Program::Other.peer_url(it.layout, it.node, it.wiring),
    ),
    (
        "{cluster}",
        "n1=URL,n2=URL,... with the advertised URLs",
        |it| Program::Other.initial_cluster(it),
    ),
    (
        "{state}",
        "new, or existing for a member that joins later",
        |it| it.state.to_owned(),
    ),
];

/// Quorate, etcd, or any other store given by its command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Store {
    pub program: Program,
    words: Vec<String>,
}

impl From<Program> for Store {
    fn from(program: Program) -> Self {
        let words = vec![program.to_string()];
        Self { program, words }
    }
}

impl Store {
    pub fn command(words: Vec<String>) -> Result<Self> {
        ensure!(!words.is_empty(), "the command is empty");
        for used in placeholders(&words) {
            let known: Vec<&str> = PLACEHOLDERS.iter().map(|(name, ..)| *name).collect();
            ensure!(
                known.contains(&used),
                "{used} is not a placeholder; use {}",
                known.join(" ")
            );
        }
        let program = Program::Other;
        let store = Self { program, words };
        ensure!(
            store.has_etcds_flags() || store.uses(&["{client}", "{client-url}", "{port}"]),
            "the command must say where to listen for clients, with {{client}}, {{client-url}} or {{port}}"
        );
        Ok(store)
    }

    fn uses(&self, any: &[&str]) -> bool {
        placeholders(&self.words).any(|used| any.contains(&used))
    }

    /// Whether etcd's flags are appended to the command, which happens if it has no placeholders.
    pub fn has_etcds_flags(&self) -> bool {
        placeholders(&self.words).next().is_none()
    }

    /// Whether members can learn about each other.
    pub fn has_peers(&self) -> bool {
        let meet_elsewhere = self.uses(&["{peer}", "{peer-url}"]) && self.uses(&["{id}"]);
        self.has_etcds_flags() || self.uses(&["{cluster}"]) || meet_elsewhere
    }

    /// Whether the command sets a port but no host. The store may then listen on all addresses. All test clusters use
    /// the same ports on different addresses, so only one could run at a time.
    pub fn ignores_host(&self) -> bool {
        self.uses(&["{port}"]) && !self.uses(&["{host}"])
    }

    /// The program that the command runs, skipping a leading `env NAME=VALUE`.
    fn executable(&self) -> &str {
        let is_program = |word: &&String| *word != "env" && !word.contains('=');
        self.words.iter().find(is_program).unwrap_or(&self.words[0])
    }

    pub fn name(&self) -> String {
        let path = self.executable();
        path.rsplit('/').next().unwrap_or(path).to_owned()
    }

    pub fn binary(&self) -> Result<PathBuf> {
        let word = self.executable();
        which(word).with_context(|| match word.contains('/') {
            true => format!("{word} is not an executable file"),
            false => format!("there is no {word} on the PATH; for a local file, write ./{word}"),
        })
    }

    /// Describes a new cluster with its own loopback address. Deletes the contents of `dir`.
    pub fn spec(&self, nodes: usize, dir: &Path) -> Result<Spec> {
        if dir.exists() {
            std::fs::remove_dir_all(dir).with_context(|| format!("delete {}", dir.display()))?;
        }
        let mut spec = Spec::new(self.program, nodes, Layout::claim()?, dir.to_owned());
        if let (Program::Other, [binary, flags @ ..]) = (self.program, &self.words[..]) {
            (spec.binary, spec.flags) = (Some(binary.into()), flags.to_vec());
        }
        Ok(spec)
    }
}

impl fmt::Display for Store {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&shell_line(&self.words))
    }
}

/// Joins `words` into a command line, quoted so that a shell splits it into the same words.
pub fn shell_line(words: &[String]) -> String {
    let quoted = words.iter().map(|word| {
        let is_plain = |c: char| c.is_alphanumeric() || "-_=+/.,:@%{}".contains(c);
        let expands = word.contains('{') && (word.contains(',') || word.contains(".."));
        match !word.is_empty() && word.chars().all(is_plain) && !expands {
            true => word.clone(),
            false => format!("'{}'", word.replace('\'', r"'\''")),
        }
    });
    quoted.collect::<Vec<_>>().join(" ")
}

/// The placeholders in `words`, which are lowercase names in braces. JSON and a shell's `${name}` don't count.
fn placeholders(words: &[String]) -> impl Iterator<Item = &str> {
    words
        .iter()
        .flat_map(|word| placeholders_in(word).map(|at| &word[at]))
}

fn placeholders_in(word: &str) -> impl Iterator<Item = std::ops::Range<usize>> {
    word.match_indices('{').filter_map(|(start, _)| {
        let (name, _) = word[start + 1..].split_once('}')?;
        let is_word = !name.is_empty()
            && name
                .chars()
                .all(|c| c.is_ascii_alphabetic() || "-_".contains(c));
        (is_word && !word[..start].ends_with('$')).then_some(start..start + name.len() + 2)
    })
}

/// One member's arguments.
pub(super) fn arguments(words: &[String], plan: &MemberPlan<'_>) -> Vec<String> {
    if placeholders(words).next().is_none() {
        return [words, &Program::Other.arguments(plan)].concat();
    }
    let expand = |word: &String| {
        let mut expanded = word.clone();
        for at in placeholders_in(word).collect::<Vec<_>>().into_iter().rev() {
            if let Some((.., value)) = PLACEHOLDERS.iter().find(|it| *it.0 == word[at.clone()]) {
                expanded.replace_range(at, &value(plan));
            }
        }
        expanded
    };
    words.iter().map(expand).collect()
}

fn cluster_id(plan: &MemberPlan<'_>) -> String {
    let ip = plan.layout.client_socket(1).ip().to_bits();
    static TRIAL: LazyLock<u32> = LazyLock::new(rand::random);
    format!("lab{:08x}{ip:x}", *TRIAL)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::proxies::Wiring;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    fn expanded(line: &str) -> String {
        let layout = Layout::claim().unwrap();
        let plan = MemberPlan {
            layout,
            node: 2,
            others: &[1, 2],
            data_dir: Path::new("/{name}"),
            state: "new",
            token: "t",
            wiring: Wiring::Proxies,
            makes_certificate: false,
        };
        let host = layout.client_socket(1).ip().to_string();
        arguments(&words(line), &plan).join(" ").replace(&host, "H")
    }

    #[test]
    fn expansion_replaces_only_placeholders_and_is_not_recursive() {
        assert_eq!(
            expanded(r#"sqlite://{data}/db {host}:{port} {cluster} ${name} {"a":{}} é{"#),
            r#"sqlite:///{name}/db H:22389 n1=http://H:23001,n2=http://H:23002 ${name} {"a":{}} é{"#
        );
        assert!(expanded("serve").starts_with("serve --name n2 --data-dir"));
    }

    #[test]
    fn a_command_that_cannot_work_is_refused() {
        let refusal = |line| Store::command(words(line)).unwrap_err().to_string();
        assert!(refusal("x {client} {data_dir}").starts_with("{data_dir} is not a placeholder"));
        assert!(refusal("x {data}").contains("where to listen"));
    }

    #[test]
    fn command_is_displayed_with_shell_quoting() {
        let store = Store::command(words("env A={data} ./bin/x {client} it's {host},b")).unwrap();
        assert_eq!(
            store.to_string(),
            r"env A={data} ./bin/x {client} 'it'\''s' '{host},b'"
        );
        assert_eq!(store.name(), "x");
        assert!(!store.has_peers());
    }
}
