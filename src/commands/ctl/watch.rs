//! `watch`: prints events as they come, and runs a command for each.

use super::kv::range;
use super::options::{self, Watch as Options, WatchLine};
use super::outcome::{Done, Failure, complain, write_out};
use super::print::Answer;
use super::session::Session;
use super::usage;
use super::{exec, go, terminal};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::env::process::input_of;
use quorate_client::{ClientError, Watch};
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quorate_proto::mvccpb::Event;
use std::ffi::{OsStr, OsString};
use std::io::BufRead;
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;
use tokio::sync::{broadcast, mpsc};

const BAD_NUMBER: &str = "bad number of arguments";
const BAD_NUMBER_ENVIRONMENT: &str = "bad number of arguments (found conflicting environment key)";
const BAD_NUMBER_SEPARATOR: &str = "bad number of arguments (found separator --, but no commands)";

const VALUE: &str = "ETCD_WATCH_VALUE";
/// Linux starts no program with a longer variable, counting its name (`MAX_ARG_STRLEN` with pages of 4 KiB).
const VARIABLE_BYTES_MAX: usize = 128 << 10;

/// The maximum number of interactive lines that are read but not yet parsed.
const LINES_MAX: usize = 16;
/// The maximum number of progress requests queued for a watch.
const PROGRESS_MAX: usize = 16;

/// What is watched, and what is run for each event.
#[derive(Debug, PartialEq)]
struct WatchSpec {
    request: WatchCreateRequest,
    command: Vec<OsString>,
}

/// The key and range end from the environment, if a key is set there.
type FromEnvironment = Option<(OsString, Option<OsString>)>;

pub(super) async fn run(session: &Session, options: Options) -> Result<Done, Failure> {
    let from_environment = environment(|name| std::env::var_os(name))?;
    if options.interactive {
        session.must_print(&Answer::Watch(WatchResponse::default()))?;
        return Err(interact(session, from_environment).await);
    }
    if session.ends_in_separator {
        return Err(Failure::bad_arguments(BAD_NUMBER_SEPARATOR));
    }
    if !options.arguments.is_empty() && from_environment.is_some() {
        return Err(Failure::bad_arguments(BAD_NUMBER_ENVIRONMENT));
    }
    let plan = plan(options, from_environment).map_err(Failure::bad_arguments)?;
    session.must_print(&Answer::Watch(WatchResponse::default()))?;
    let (_, no_requests) = broadcast::channel(1);
    follow(session, &plan, no_requests).await?;
    Err(Failure::interrupted("watch is canceled by the server"))
}

fn environment(variable: impl Fn(&str) -> Option<OsString>) -> Result<FromEnvironment, Failure> {
    let given = |name| variable(name).filter(|value| !value.is_empty());
    match (given("ETCDCTL_WATCH_KEY"), given("ETCDCTL_WATCH_RANGE_END")) {
        (None, Some(end)) => Err(Failure::bad_arguments(format!(
            "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
            go::quote(end.as_bytes())
        ))),
        (None, None) => Ok(None),
        (Some(key), end) => Ok(Some((key, end))),
    }
}

/// As in etcdctl, with more than two arguments only the key is used.
fn plan(options: Options, from_environment: FromEnvironment) -> Result<WatchSpec, &'static str> {
    let words: Vec<OsString> = from_environment
        .into_iter()
        .flat_map(|(key, end)| [Some(key), end])
        .flatten()
        .chain(options.arguments)
        .collect();
    let (key, end) = match words.as_slice() {
        [] => return Err(BAD_NUMBER),
        [_, _] if options.prefix => {
            return Err("`range_end` and `--prefix` are mutually exclusive");
        }
        [key, end] => (key, Some(end)),
        [key, ..] => (key, None),
    };
    let (key, range_end) = range(key, end, options.prefix, false);
    Ok(WatchSpec {
        request: WatchCreateRequest {
            key,
            range_end,
            start_revision: options.rev,
            prev_kv: options.prev_kv,
            progress_notify: options.progress_notify,
            // Let the member split responses that are too large for one message.
            fragment: true,
            ..WatchCreateRequest::default()
        },
        command: options.command,
    })
}

/// Runs one watch until it ends, and forwards the progress requests from `progress`.
async fn follow(
    session: &Session,
    plan: &WatchSpec,
    mut progress: broadcast::Receiver<()>,
) -> Result<(), Failure> {
    let mut watch = Watch::new(session.client().await?, plan.request.clone());
    loop {
        let answer = tokio::select! {
            answer = watch.next() => answer,
            Ok(()) = progress.recv() => {
                watch.request_progress();
                continue;
            }
        };
        match answer {
            None => return Ok(()),
            Some(Ok(answer)) => handle_response(session, &plan.command, answer).await?,
            Some(Err(error)) => {
                complain(&format!("watch was canceled ({error})"));
                let end = WatchResponse {
                    canceled: true,
                    ..WatchResponse::default()
                };
                session.show(&Answer::Watch(end))?;
            }
        }
    }
}

async fn handle_response(
    session: &Session,
    command: &[OsString],
    answer: WatchResponse,
) -> Result<(), Failure> {
    if answer.canceled {
        let error = ClientError::of_canceled_watch(&answer);
        complain(&format!("watch was canceled ({error})"));
    }
    let revision = answer.header.as_ref().map_or(0, |header| header.revision);
    if answer.events.is_empty() && !answer.canceled {
        write_out(format!("progress notify: {revision}\n").as_bytes())?;
    }
    let answer = Answer::Watch(answer);
    session.show(&answer)?;
    let Answer::Watch(answer) = answer else {
        return Ok(());
    };
    if command.is_empty() {
        return Ok(());
    }
    for event in answer.events {
        if let Err(why) = run_command(command, revision, event).await {
            let command = exec::quoted(command);
            complain(&format!("command {command} error ({why})"));
            return Err(Failure::silent());
        }
    }
    Ok(())
}

/// Runs the command for one event. `revision` is that of the response, which is later than the event's while the watch
/// catches up.
async fn run_command(command: &[OsString], revision: i64, event: Event) -> Result<(), String> {
    let quoted = |bytes: &[u8]| OsString::from(go::quote(bytes));
    let kind = quoted(event.r#type().as_str_name().as_bytes());
    let kv = event.kv.unwrap_or_default();
    let (mut value, mut input) = (quoted(&kv.value), Stdio::null());
    // Under etcdctl's name, the command has no input, so it must not run without the variable.
    if !terminal::has_etcds_name() {
        let file = input_of(&kv.value);
        input = file.map_err(|error| format!("cannot pass the value: {error}"))?;
        if VALUE.len() + value.len() + "=\0".len() > VARIABLE_BYTES_MAX {
            complain(&format!(
                "Warning: the value of {} is too large for {VALUE}, which is empty. The command can read it from stdin.",
                terminal::word(&kv.key)
            ));
            value.clear();
        }
    }
    let variables = [
        ("ETCD_WATCH_REVISION", revision.to_string().into()),
        (
            "ETCD_WATCH_EVENT_REVISION",
            kv.mod_revision.to_string().into(),
        ),
        ("ETCD_WATCH_EVENT_TYPE", kind),
        ("ETCD_WATCH_KEY", quoted(&kv.key)),
        (VALUE, value),
    ];
    let ran = exec::run(command, &variables, input).await;
    ran.map_err(|ended| ended.text)
}

/// What a line of the interactive mode asks for.
#[derive(Debug, PartialEq)]
enum InputLine {
    Watch(Box<WatchSpec>),
    Progress,
    /// An invalid line. Its error is printed, and reading continues.
    Invalid(String),
}

/// Runs the interactive mode until a line or a watch fails, or stdin ends, which also counts as a failure.
async fn interact(session: &Session, from_environment: FromEnvironment) -> Failure {
    let mut lines = match lines(session) {
        Ok(lines) => lines,
        Err(failure) => return failure,
    };
    let (progress, _) = broadcast::channel(PROGRESS_MAX);
    let mut watches = FuturesUnordered::new();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(ended) = watches.next() => match ended {
                Ok(()) => continue,
                Err(failure) => return failure,
            },
        };
        let Some(line) = line else {
            return Failure::invalid_input("Error reading watch request line: EOF");
        };
        match parse_line(&line, &from_environment) {
            Ok(InputLine::Watch(plan)) => {
                let progress = progress.subscribe();
                watches.push(async move { follow(session, &plan, progress).await });
            }
            // Sending fails if no watch is running, which is fine.
            Ok(InputLine::Progress) => drop(progress.send(())),
            Ok(InputLine::Invalid(text)) => complain(&text),
            Err(failure) => return failure,
        }
    }
}

/// Reads the lines of stdin on a separate thread, because reading blocks.
fn lines(session: &Session) -> Result<mpsc::Receiver<String>, Failure> {
    let (sender, receiver) = mpsc::channel(LINES_MAX);
    let read = move || {
        let mut stdin = std::io::stdin().lock();
        loop {
            let mut line = Vec::new();
            match stdin.read_until(b'\n', &mut line) {
                Ok(length) if length > 0 && line.ends_with(b"\n") => {}
                _ => return,
            }
            line.pop();
            let line = String::from_utf8_lossy(&line).into_owned();
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    };
    let started = session.env.threads.spawn("stdin", Box::new(read));
    // The thread can block on stdin forever, so it is never joined and ends with the process.
    started.map_err(|error| Failure::error(error.to_string()))?;
    Ok(receiver)
}

fn parse_line(line: &str, from_environment: &FromEnvironment) -> Result<InputLine, Failure> {
    let words = go::words(line).ok_or_else(|| Failure::invalid_input("unexpected EOF"))?;
    let Some(first) = words.first() else {
        let text = format!("Invalid command: {line} (watch and progress supported)");
        return Ok(InputLine::Invalid(text));
    };
    if first == "progress" {
        return Ok(InputLine::Progress);
    }
    if first != "watch" {
        let text = format!("Invalid command {line} (only support watch)");
        return Ok(InputLine::Invalid(text));
    }
    let words = words.get(1..).unwrap_or_default();
    if words.is_empty() && from_environment.is_none() {
        let text = format!("Invalid command {line} (command type or key is not provided)");
        return Ok(InputLine::Invalid(text));
    }
    let separator = words.iter().position(|word| word == OsStr::new("--"));
    if separator.is_some_and(|at| at + 1 == words.len()) {
        return Err(Failure::bad_arguments(BAD_NUMBER_SEPARATOR));
    }
    let WatchLine { watch } = options::parse(words.to_vec())
        .map_err(|error| Failure::bad_arguments(usage::error_text(&error)))?;
    let has_command = !watch.command.is_empty();
    if watch.arguments.is_empty() && from_environment.is_none() && !has_command {
        return Err(Failure::bad_arguments(BAD_NUMBER));
    }
    if !watch.arguments.is_empty() && from_environment.is_some() {
        return Err(Failure::bad_arguments(BAD_NUMBER_ENVIRONMENT));
    }
    let checked = Options {
        interactive: false,
        ..watch.clone()
    };
    options::Command::Watch(checked).check_surplus(false)?;
    Ok(match plan(watch, from_environment.clone()) {
        Ok(plan) => InputLine::Watch(Box::new(plan)),
        Err(why) => InputLine::Invalid(format!("Invalid command {line} ({why})")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(line: &str, from_environment: &FromEnvironment) -> WatchSpec {
        match parse_line(line, from_environment).unwrap() {
            InputLine::Watch(plan) => *plan,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn interactive_line_is_parsed_into_a_request() {
        let plan = planned("watch \"a b\" --prefix --rev=7 -- echo 'x y'", &None);
        assert_eq!(
            (&plan.request.key[..], &plan.request.range_end[..]),
            (&b"a b"[..], &b"a c"[..])
        );
        assert_eq!(plan.request.start_revision, 7);
        assert_eq!(plan.command, ["echo", "x y"]);
        let from = Some((OsString::from("k"), Some(OsString::from("m"))));
        let plan = planned("watch --prev-kv", &from);
        assert_eq!(
            (&plan.request.key[..], &plan.request.range_end[..]),
            (&b"k"[..], &b"m"[..])
        );
        assert!(plan.request.prev_kv);
        assert_eq!(parse_line("progress", &None).unwrap(), InputLine::Progress);
    }

    #[test]
    fn invalid_interactive_line_is_reported_or_ends_the_session() {
        for (line, text) in [
            ("", "Invalid command:  (watch and progress supported)"),
            ("foo", "Invalid command foo (only support watch)"),
            (
                "watch",
                "Invalid command watch (command type or key is not provided)",
            ),
            (
                "watch a --prefix b",
                "Invalid command watch a --prefix b (`range_end` and `--prefix` are mutually exclusive)",
            ),
            (
                "watch -- echo",
                "Invalid command watch -- echo (bad number of arguments)",
            ),
        ] {
            assert_eq!(
                parse_line(line, &None).unwrap(),
                InputLine::Invalid(text.to_owned())
            );
        }
        for (line, text) in [
            ("watch a --bad", "unknown flag: --bad"),
            ("watch a --", BAD_NUMBER_SEPARATOR),
            ("watch --rev 3", BAD_NUMBER),
        ] {
            let failure = parse_line(line, &None).unwrap_err();
            assert_eq!((failure.text.as_str(), failure.code), (text, 128));
        }
        let from = Some((OsString::from("k"), None));
        assert_eq!(
            parse_line("watch a", &from).unwrap_err().text,
            BAD_NUMBER_ENVIRONMENT
        );
    }

    #[test]
    fn range_end_variable_requires_a_key_variable() {
        let only_end = |name: &str| (name == "ETCDCTL_WATCH_RANGE_END").then(|| "x".into());
        assert_eq!(
            environment(only_end).unwrap_err().text,
            "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END=\"x\""
        );
        assert_eq!(environment(|_| None).unwrap(), None);
    }
}
