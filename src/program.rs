//! Chooses which program to run, based on the executable's name and the first argument.

use quorate_base::config::{self, Start};
use quorate_base::env::private::{self, Handover};
use quorate_base::env::process::exit_with_parent;
use quorate_base::env::{Env, user};
use quorate_base::layout::Layout;
use quorate_base::{canary, commit, telemetry};
use quorate_bitnami::{self as container, MemberSettings, Script};
use quorate_ctl as ctl;
use quorate_dev as dev;
use quorate_diagnosis::runs::record_failure;
use quorate_init as init;
use quorate_kubectl as kubectl;
use quorate_server as server;
use quorate_server::start::{Recovery, has_member};
use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

const USAGE: &str = "\
Examples:

  quorate dev
  quorate put greeting hello
  quorate get greeting

Usage:

  quorate dev [-- COMMAND]             run a local three-member cluster for experiments or tests
  quorate init NAME=ADDRESS...         write the certificates and settings of a secure cluster
  quorate serve [flags]                start a member (see: quorate serve --help)
  quorate get|put|del|txn|compaction   read and write
  quorate ls [PREFIX]                  list keys, one level at a time
  quorate shell                        run commands interactively, with history and completion
  quorate history|diff|revert          inspect and undo past changes
  quorate export|import                move a prefix through a file
  quorate past get|diff|changes|restore   the same for Kubernetes objects, in any etcd or snapshot
  quorate watch                        stream events, or run a command for each
  quorate lease grant|revoke|timetolive|list|keep-alive
  quorate lock|elect                   hold a lock or leadership, optionally while a command runs
  quorate status                       show the status of the endpoints
  quorate doctor                       say what is wrong with the cluster, and what to do
  quorate top                          show who is using the cluster, or which prefixes take its space
  quorate quota set|list|remove        limit the space of prefixes
  quorate endpoint status|health|hashkv
  quorate member list|add|remove|update|promote|demote|swap
  quorate auth enable|disable|status
  quorate user add|delete|get|list|passwd|grant-role|revoke-role
  quorate role add|delete|get|list|grant-permission|revoke-permission
  quorate alarm list|disarm
  quorate defrag|move-leader
  quorate upgrade status|hold|finish   see when an upgrade becomes final, delay that, or do it now
  quorate snapshot save                save a backup
  quorate snapshot restore|status      restore or verify a Quorate or etcd backup, offline
  quorate snapshot hashkv              hash the keys in a backup, like endpoint hashkv
  quorate snapshot rescue              make a backup from the data directories of stopped members
  quorate archive list|verify|base     show or test the bucket of `serve --archive`, or ask for a new base
  quorate archive forget               let an automatic restore go on without a replica that is gone for good
  quorate adopt --from ENDPOINTS       follow another cluster until its clients move over
  quorate make-mirror ENDPOINT         copy keys to another cluster, and keep them up to date
  quorate check perf|datascale         measure the cluster's performance or memory use
  quorate completion bash|zsh|fish     print a shell completion script
  quorate options                      list the flags that every command takes
  quorate version                      print the version

`quorate help COMMAND` shows examples and options.
When invoked as `etcd`, `etcdctl` or `etcdutl`, it accepts that program's command line.
When invoked as `kubectl-past`, it is the plugin `kubectl past`.
";

/// Runs the program with this process's arguments and environment, and returns its exit code.
pub fn run() -> ExitCode {
    commit::set(option_env!("QUORATE_COMMIT"));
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
        ("etcd", _) => serve_as(true, arguments),
        ("entrypoint.sh", Some(_)) => pass_on(&arguments),
        ("etcdutl", _) => ctl::run_etcdutl(&arguments, &Env::real()),
        ("kubectl-past", _) => kubectl::run("kubectl past", &arguments, &Env::real()),
        (_, Some("past")) => kubectl::run("quorate past", &arguments[1..], &Env::real()),
        (_, Some("archive")) => ctl::run_archive(&arguments[1..], &Env::real()),
        (_, Some("data")) => ctl::run_data(program, &arguments[1..], &Env::real()),
        _ if let Some(words) = ctl::as_data_arguments(&arguments) => {
            ctl::run_data(program, &words, &Env::real())
        }
        _ if let Some(words) = ctl::with_command_first(&arguments) => start(program, words),
        ("etcdctl", _) => ctl::run(&arguments, &[kubectl::described], &Env::real()),
        (_, Some(name)) if ctl::LOCK_HELPERS.contains(&name) => ctl::run_lock_helper(name),
        (_, Some(ctl::RAISE)) if let Some(Ok(number)) = word(1).map(str::parse) => {
            ctl::raise(number)
        }
        (_, Some("serve")) => serve(arguments.split_off(1)),
        (_, Some("init")) => init::main(&arguments[1..]),
        (_, Some("dev")) => dev::run(arguments.split_off(1), &Env::real()),
        (_, Some(dev::MEMBER)) => {
            match word(1)
                .and_then(|parent| parent.parse().ok())
                .map(exit_with_parent)
            {
                Some(Ok(())) => serve(arguments.split_off(2)),
                _ => fail(
                    "this command is internal to `quorate dev`, which is not running",
                    1,
                ),
            }
        }
        (_, Some("help")) if let Some(command) = word(1).filter(|it| !it.starts_with('-')) => {
            // Pass on only command names, so that asking for help never runs a command.
            let below =
                word(2).filter(|it| !it.starts_with('-') && !matches!(command, "dev" | "serve"));
            let words = [Some(command), below, Some("--help")].into_iter().flatten();
            start("quorate", words.map(OsString::from).collect())
        }
        (_, Some("help" | "-h" | "--help")) => print(USAGE),
        (name, _) if let Some(script) = Script::by_name(name) => run_script(script, arguments),
        _ if arguments.is_empty() => print(USAGE),
        (_, Some("--version" | "-version" | "version")) => serve(vec!["--version".into()]),
        _ => ctl::run(&arguments, &[kubectl::described], &Env::real()),
    }
}

/// Runs the command that was passed to a container's entry point.
fn pass_on(words: &[OsString]) -> ExitCode {
    let program = name(&words[0]);
    if matches!(
        program,
        "etcd" | "etcdctl" | "etcdutl" | "kubectl-past" | "quorate"
    ) || Script::by_name(program).is_some()
    {
        return start(program, words[1..].to_vec());
    }
    let error = user::exec_program(words);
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

/// Skips variables that aren't valid Unicode, because none of them can be one of etcd's options.
fn environment() -> Vec<(String, String)> {
    let all = std::env::vars_os();
    all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Like [`fail`], but also records the error for `quorate doctor --data-dir`.
fn reject_settings(
    arguments: &[String],
    environment: &[(String, String)],
    error: &str,
    code: u8,
) -> ExitCode {
    if let Some(data_dir) = config::intended_data_dir(arguments, environment) {
        record_failure(&data_dir, error, &Env::real());
    }
    fail(error, code)
}

/// Removes `QUORATE_KEEP_REVISIONS` from the environment, and returns its value.
fn take_keep_revisions(environment: &mut Vec<(String, String)>) -> Result<Option<bool>, String> {
    const NAME: &str = "QUORATE_KEEP_REVISIONS";
    let found = environment.extract_if(.., |it| it.0 == NAME).last();
    let value = found.map(|it| it.1).filter(|it| !it.is_empty());
    let parse = |value: String| {
        (value.parse()).map_err(|_| format!("{NAME} must be true or false, not {value:?}"))
    };
    value.map(parse).transpose()
}

fn serve(arguments: Vec<OsString>) -> ExitCode {
    serve_as(false, arguments)
}

fn serve_as(is_etcd: bool, arguments: Vec<OsString>) -> ExitCode {
    server::survive_signals();
    let arguments = arguments.into_iter().map(OsString::into_string);
    let arguments: Vec<String> = match arguments.collect() {
        Ok(arguments) => arguments,
        Err(word) => return fail(&format!("argument {word:?} is not valid UTF-8"), 2),
    };
    let mut environment = environment();
    let keeps_revisions = match take_keep_revisions(&mut environment) {
        Ok(chosen) => chosen.unwrap_or(is_etcd),
        Err(error) => return reject_settings(&arguments, &environment, &error, 1),
    };
    let mut member = match MemberSettings::read(&arguments, &environment, &Env::real()) {
        Ok(member) => member,
        Err(error) => return reject_settings(&arguments, &environment, &error, 1),
    };
    if let Some(member) = &mut member {
        environment = std::mem::take(&mut member.environment);
    }
    let read = config::read_for_member(arguments.clone(), environment.clone(), &has_member);
    let command_line = match read {
        Ok(command_line) => command_line,
        Err(error) => {
            return reject_settings(&arguments, &environment, &error.sentence, error.exit_code);
        }
    };
    let mut config = match command_line.start {
        Start::Serve(config) => *config,
        Start::Print(text) => return print(&text),
    };
    let mut warnings = command_line.warnings;
    if let Some(member) = &member {
        warnings.extend(member.complete(&mut config));
        if let Err(error) = container::give_up_root(&config.data_dir) {
            return fail(&error, 1);
        }
    }
    private::restrict_umask();
    // Give the files back to the directory's owner on exit. Root may run a service's member by hand, for example with
    // `--force-new-cluster`.
    let _handovers =
        [Layout::Member, Layout::Fixtures].map(|it| Handover::of(&it.under(&config.data_dir)));
    let env = Env::real();
    let log = match telemetry::start(&config, &env) {
        Ok(guard) => guard,
        Err(error) => {
            let error = server::with_next_step(&format!("cannot start logging: {error:#}"));
            record_failure(&config.data_dir, &error, &env);
            return fail(&error, 1);
        }
    };
    end_on_panic();
    tracing::info!(
        version = config::QUORATE_VERSION,
        commit = commit::get(),
        etcd_version = config::ETCD_VERSION,
        name = config.name,
        "starting Quorate"
    );
    for warning in warnings.into_iter().chain(canary::note()) {
        tracing::warn!("{warning}");
    }
    let snapshot = member.and_then(|member| member.snapshot);
    let recovery = Recovery {
        snapshot: snapshot.as_deref(),
        keeps_revisions,
    };
    let outcome = server::run_with(config, recovery, env);
    // Flush the log first, so that the error is the last line.
    drop(log);
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail_member(&format!("{error:#}")),
    }
}

fn fail_member(error: &str) -> ExitCode {
    fail(&server::with_next_step(error), 1)
}

/// Aborts the process on any panic, so that its supervisor restarts it. A member that has lost a task would keep
/// responding without upholding its guarantees.
fn end_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

fn print(text: &str) -> ExitCode {
    // Ignore a closed pipe, as in `quorate help | head -1`.
    std::io::stdout()
        .write_all(text.as_bytes())
        .unwrap_or_default();
    ExitCode::SUCCESS
}

/// Prints an error message to stderr, and returns `code` as the exit code.
pub fn fail(sentence: &str, code: u8) -> ExitCode {
    std::io::stderr()
        .write_all(format!("quorate: {sentence}\n").as_bytes())
        .unwrap_or_default();
    ExitCode::from(code)
}
