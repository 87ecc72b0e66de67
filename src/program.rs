//! Floor 10: picks the program by its name and first word, and nothing more. All that a binary's `main`
//! calls.

use crate::config::{self, Start};
use crate::container::{self, Member, Script};
use crate::env::process::end_with;
use crate::env::{Env, user};
use crate::node::data_dir::Contents;
use crate::{canary, ctl, dev, server, telemetry};
use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

const USAGE: &str = "\
Usage:

  quorate dev [-- COMMAND]             run a local three-member cluster for experiments or tests
  quorate serve [flags]                start a member (see: quorate serve --help)
  quorate get|put|del|txn|compaction   read and write
  quorate history|diff|revert          inspect and undo past changes
  quorate past get|diff|changes|restore   the same for Kubernetes objects, in any etcd or snapshot
  quorate watch                        stream events, or run a command for each
  quorate lease grant|revoke|timetolive|list|keep-alive
  quorate lock|elect                   hold a lock or leadership, optionally while a command runs
  quorate status                       show the status of the endpoints
  quorate endpoint status|health|hashkv
  quorate member list|add|remove|update|promote
  quorate auth enable|disable|status
  quorate user add|delete|get|list|passwd|grant-role|revoke-role
  quorate role add|delete|get|list|grant-permission|revoke-permission
  quorate alarm list|disarm
  quorate defrag|move-leader
  quorate snapshot save                save a backup
  quorate snapshot restore|status      restore or verify a Quorate or etcd backup, offline
  quorate snapshot hashkv              hash the keys in a backup, like endpoint hashkv
  quorate archive list|verify          show or test what `serve --archive` wrote to a bucket
  quorate adopt --from ENDPOINTS       follow another cluster until its clients move over
  quorate check perf                   measure the cluster's performance
  quorate completion bash|zsh|fish     print a shell completion script

When invoked as `etcd`, `etcdctl` or `etcdutl`, it accepts that program's command line.
When invoked as `kubectl-past`, it is the plugin `kubectl past`.
";

/// The whole process: its command line and environment in, its exit code out.
pub fn run() -> ExitCode {
    let words: Vec<OsString> = std::env::args_os().collect();
    match words.split_first() {
        Some((program, arguments)) => start(name(program), arguments.to_vec()),
        None => start("", Vec::new()),
    }
}

fn name(program: &OsStr) -> &str {
    let name = Path::new(program).file_name();
    name.and_then(OsStr::to_str).unwrap_or("")
}

fn start(program: &str, mut arguments: Vec<OsString>) -> ExitCode {
    let word = |place: usize| arguments.get(place).and_then(|word| word.to_str());
    match (program, word(0)) {
        ("etcd", _) => serve(arguments),
        ("entrypoint.sh", Some(_)) => pass_on(&arguments),
        ("etcdutl", _) => ctl::run_etcdutl(&arguments, &Env::real()),
        ("kubectl-past", _) => ctl::run_past("kubectl past", &arguments, &Env::real()),
        (_, Some("past")) => ctl::run_past("quorate past", &arguments[1..], &Env::real()),
        (_, Some("archive")) => ctl::run_archive(&arguments[1..], &Env::real()),
        (_, Some("data")) => ctl::run_data(&arguments[1..], &Env::real()),
        _ if let Some(words) = ctl::about_files(&arguments) => ctl::run_data(&words, &Env::real()),
        ("etcdctl", _) => ctl::run(&arguments, &Env::real()),
        (_, Some("serve")) => serve(arguments.split_off(1)),
        (_, Some("dev")) => dev::run(arguments.split_off(1), &Env::real()),
        (_, Some(dev::MEMBER)) => {
            match word(1).and_then(|parent| parent.parse().ok()).map(end_with) {
                Some(Ok(())) => serve(arguments.split_off(2)),
                _ => fail(
                    "this command is internal to `quorate dev`, which is not running",
                    1,
                ),
            }
        }
        (_, Some("help" | "-h" | "--help")) => print(USAGE),
        (name, _) if let Some(script) = Script::by_name(name) => run_script(script, arguments),
        _ if arguments.is_empty() => print(USAGE),
        (_, Some("--version" | "-version" | "version")) => serve(vec!["--version".into()]),
        _ => ctl::run(&arguments, &Env::real()),
    }
}

/// Becomes what the words behind the entry point of a container name.
fn pass_on(words: &[OsString]) -> ExitCode {
    let program = name(&words[0]);
    if matches!(
        program,
        "etcd" | "etcdctl" | "etcdutl" | "kubectl-past" | "quorate"
    ) || Script::by_name(program).is_some()
    {
        return start(program, words[1..].to_vec());
    }
    let error = user::become_program(words);
    fail(
        &format!(
            "cannot start {:?}: {error} (this image has no shell)",
            words[0]
        ),
        127,
    )
}

fn run_script(script: Script, arguments: Vec<OsString>) -> ExitCode {
    match script {
        Script::EntryPoint | Script::Run => serve(arguments),
        Script::HealthCheck | Script::Snapshot | Script::PreUpgrade => {
            let done = container::run(script, environment(), &Env::real());
            done.unwrap_or_else(|error| fail(&error, 1))
        }
    }
}

/// A variable that is not Unicode is nobody's option; etcd's are.
fn environment() -> Vec<(String, String)> {
    let all = std::env::vars_os();
    all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Whether a start would restart a member. A directory that is unusable counts too, so that the start reports why.
fn has_member(data_dir: &Path) -> bool {
    matches!(
        Contents::of(data_dir, Env::real().disk.as_ref()),
        Ok(Contents::Member { .. } | Contents::Restored(Some(_))) | Err(_)
    )
}

fn serve(arguments: Vec<OsString>) -> ExitCode {
    server::survive_signals();
    let arguments = arguments.into_iter().map(OsString::into_string);
    let arguments: Vec<String> = match arguments.collect() {
        Ok(arguments) => arguments,
        Err(word) => return fail(&format!("argument {word:?} is not valid UTF-8"), 2),
    };
    let mut environment = environment();
    let mut member = match Member::read(&arguments, &environment, &Env::real()) {
        Ok(member) => member,
        Err(error) => return fail(&error, 1),
    };
    if let Some(member) = &mut member {
        environment = std::mem::take(&mut member.environment);
    }
    let command_line = match config::read_for_member(arguments, environment, &has_member) {
        Ok(command_line) => command_line,
        Err(error) => return fail(&error.to_string(), error.exit_code),
    };
    let mut config = match command_line.start {
        Start::Serve(config) => *config,
        Start::Print(text) => return print(&text),
    };
    if let Some(member) = &member {
        member.complete(&mut config);
        if let Err(error) = container::give_up_root(&config.data_dir) {
            return fail(&error, 1);
        }
    }
    let env = Env::real();
    let _log = match telemetry::start(&config, &env) {
        Ok(guard) => guard,
        Err(error) => return fail(&format!("cannot start logging: {error:#}"), 1),
    };
    end_on_panic();
    for warning in command_line.warnings.into_iter().chain(canary::note()) {
        tracing::warn!("{warning}");
    }
    let snapshot = member.and_then(|member| member.snapshot);
    match server::run_with_snapshot(config, snapshot.as_deref(), env) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&format!("{error:#}"), 1),
    }
}

/// A task that panicked would leave a member behind that answers and no longer keeps its promises:
/// the process ends instead, and whoever supervises it starts it again.
fn end_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

fn print(text: &str) -> ExitCode {
    // A reader that is gone, as in `quorate help | head -1`, has read enough.
    std::io::stdout()
        .write_all(text.as_bytes())
        .unwrap_or_default();
    ExitCode::SUCCESS
}

/// Ends the program with one sentence.
pub fn fail(sentence: &str, code: u8) -> ExitCode {
    std::io::stderr()
        .write_all(format!("quorate: {sentence}\n").as_bytes())
        .unwrap_or_default();
    ExitCode::from(code)
}
