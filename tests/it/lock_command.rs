//! `quorate lock` and `quorate elect`: `--wait`, signals, and what happens to a command that loses its lock.

use crate::harness::process::{BINARY, Server, TIMEOUT, command, serve, signal};
use crate::harness::terminal::Terminal;
use quorate_base::env::process::{descendants, relations, send_signal};
use rustix::process::{Pid, Signal, kill_process_group};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Instant;

/// A `lock` or `elect` whose command is running.
struct Holder {
    child: Child,
    output: BufReader<ChildStdout>,
    key: String,
}

impl Holder {
    /// `script` must call `ready` once it can take a signal.
    fn start(mut client: Command, line: &str, script: &str) -> Self {
        let script = format!("ready() {{ echo $ETCD_LOCK_KEY$ETCD_ELECTION_KEY; }}; {script}");
        client
            .args(line.split(' '))
            .args(["--", "/bin/sh", "-c", &script]);
        client.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = client.process_group(0).spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let mut key = String::new();
        output.read_line(&mut key).unwrap();
        let key = key.trim().to_owned();
        Self { child, output, key }
    }

    fn lease(&self) -> &str {
        self.key.rsplit_once('/').unwrap().1
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line
    }

    fn signal_group(&self, signal: Signal) {
        kill_process_group(Pid::from_child(&self.child), signal).unwrap();
    }

    fn end(self) -> (String, String) {
        self.end_with(Some(1))
    }

    /// The rest of the output and the error. The pipe ends only when every process of the command has exited.
    fn end_with(mut self, code: Option<i32>) -> (String, String) {
        let mut rest = String::new();
        self.output.read_to_string(&mut rest).unwrap();
        let ended = self.child.wait_with_output().unwrap();
        assert_eq!(ended.status.code(), code, "{ended:?}");
        (rest, String::from_utf8(ended.stderr).unwrap())
    }
}

fn etcdctl(server: &Server) -> Command {
    let path = server.place.data_dir.with_file_name("etcdctl");
    symlink(BINARY, &path).unwrap();
    let mut etcdctl = command(&path);
    etcdctl.env("ETCDCTL_ENDPOINTS", &server.place.endpoint);
    etcdctl
}

fn is_held(server: &Server, key: &str) -> bool {
    !server.text(&["get", key]).is_empty()
}

/// Prints the signals that it receives, and exits with 7 after SIGUSR2.
const REPORTS_SIGNALS: &str = "for s in HUP INT QUIT TERM USR1; do trap \"echo $s\" $s; done; trap 'exit 7' USR2; \
                               turns=$(seq 900); ready; for _ in $turns; do sleep 0.05; done";

const CLEANS_UP: &str =
    "trap 'sleep 0.1 && echo cleaned up; exit' TERM; (ready; sleep 45; echo finished) & wait";

#[test]
fn command_and_its_children_are_stopped_when_the_lock_is_lost() {
    let server = Server::started(&[]);
    for line in ["lock job", "elect job me"] {
        let holder = Holder::start(server.client(), line, CLEANS_UP);
        server.run(&["lease", "revoke", holder.lease()]);
        let (output, error) = holder.end();
        assert_eq!(output, "cleaned up\n");
        assert!(error.ends_with("so the command was stopped\n"), "{error}");

        let holder = Holder::start(server.client(), line, CLEANS_UP);
        server.run(&["del", &holder.key]);
        assert_eq!(holder.end().0, "cleaned up\n");
    }
}

#[test]
fn command_is_stopped_when_no_member_renews_its_lease() {
    let server = Server::started(&[]);
    let mut holder = Holder::start(server.client(), "lock --ttl 4 job", CLEANS_UP);
    server.signal(Signal::STOP);
    assert_eq!(holder.line(), "cleaned up\n");
    server.signal(Signal::CONT);
    assert!(holder.end().1.contains("its lease could not be renewed"));
}

#[test]
fn process_that_ignores_sigterm_is_killed_although_its_parent_has_exited() {
    let server = Server::started(&[]);
    let script = "(trap '' TERM; ready; sleep 45; echo finished) & wait";
    let holder = Holder::start(server.client(), "lock job", script);
    server.run(&["del", &holder.key]);
    assert_eq!(holder.end().0, "");
}

#[test]
fn process_that_was_orphaned_before_the_loss_is_stopped() {
    let server = Server::started(&[]);
    let script = "trap '' HUP; ( (sleep 45; echo finished) & ); ready; sleep 45";
    let holder = Holder::start(server.client(), "lock job", script);
    // The `lock` process must survive SIGHUP, or nothing would be left to stop the command.
    signal(&holder.child, Signal::HUP);
    server.run(&["del", &holder.key]);
    assert_eq!(holder.end().0, "");
}

#[test]
fn lock_passes_on_beside_a_frozen_member_at_any_position_in_the_endpoints() {
    let (servers, _) = Server::three(serve);
    let mut endpoints = Vec::from_iter(servers.iter().map(|it| it.place.endpoint.clone()));
    let dir = tempfile::tempdir().unwrap();
    let start = |endpoints: &[String], name: &str, script: &str| {
        let mut client = command(BINARY.as_ref());
        // This timeout expires before the client would abandon its connection to the frozen member. So a release of the
        // lock fails if it only waits for that member.
        client.args(["--command-timeout=9s", "--endpoints", &endpoints.join(",")]);
        client.args(["lock", "--ttl=600", name, "--", "/bin/sh", "-c", script]);
        client.current_dir(dir.path()).stderr(Stdio::piped());
        client.spawn().unwrap()
    };
    let queued = |count: usize| {
        let deadline = Instant::now() + TIMEOUT;
        while servers[1]
            .text(&["get", "--prefix", "job"])
            .matches('/')
            .count()
            < count
        {
            assert!(Instant::now() < deadline, "the contenders did not queue");
        }
    };
    let mut contenders = Vec::new();
    for name in ["job1", "job2", "job3"] {
        for script in ["until [ -e go ]; do sleep 0.05; done", "true"] {
            contenders.push(start(&endpoints, name, script));
            queued(contenders.len());
        }
        endpoints.rotate_left(1);
    }
    let is_follower = |it: &&Server| it.page("/metrics").contains("\netcd_server_is_leader 0");
    servers
        .iter()
        .find(is_follower)
        .unwrap()
        .signal(Signal::STOP);
    std::fs::write(dir.path().join("go"), "").unwrap();
    for contender in contenders {
        let ended = contender.wait_with_output().unwrap();
        assert!(
            ended.status.success() && ended.stderr.is_empty(),
            "{ended:?}"
        );
    }
}

#[test]
fn command_finishes_with_keep_running_and_under_the_name_etcdctl() {
    let server = Server::started(&[]);
    // The command outlasts the TTL, by which time the loss has been noticed.
    let holders = [
        (server.client(), "lock --ttl 3 --keep-running one"),
        (etcdctl(&server), "lock --ttl 3 other"),
    ];
    let holders = holders.map(|(client, line)| {
        let holder = Holder::start(client, line, "ready; sleep 6; echo finished");
        server.run(&["lease", "revoke", holder.lease()]);
        holder
    });
    for holder in holders {
        assert_eq!(holder.end().0, "finished\n");
    }
}

#[test]
fn wait_gives_up_with_its_own_exit_code_and_leaves_the_queue() {
    let server = Server::started(&[]);
    assert_eq!(
        server.text(&["lock", "--wait", "0", "job", "/bin/echo", "ran"]),
        "ran\n"
    );
    let holder = Holder::start(server.client(), "lock job", CLEANS_UP);
    for (line, waited) in [
        ("lock --wait 0 job /bin/true", "0s"),
        ("lock --wait 200ms job", "200ms"),
        ("elect --wait 1 job me -- /bin/true", "1s"),
    ] {
        let text = format!("Error: \"job\" is held by another client, and --wait is {waited}");
        assert_eq!(server.fails(&Vec::from_iter(line.split(' '))), (text, 75));
    }
    let keys = server.text(&["get", "--prefix", "job/", "--keys-only"]);
    assert_eq!(keys.trim(), holder.key);
    server.run(&["del", &holder.key]);
    holder.end();
}

#[test]
fn signals_are_passed_on_and_the_lock_is_held_until_the_command_ends() {
    let server = Server::started(&[]);
    for line in ["lock job", "elect job me", "lock --keep-running job"] {
        let mut holder = Holder::start(server.client(), line, REPORTS_SIGNALS);
        for (sent, name) in [
            (Signal::TERM, "TERM\n"),
            (Signal::INT, "INT\n"),
            (Signal::USR1, "USR1\n"),
        ] {
            signal(&holder.child, sent);
            assert_eq!(holder.line(), name, "{line}");
        }
        let key = holder.key.clone();
        assert!(is_held(&server, &key));
        signal(&holder.child, Signal::USR2);
        assert_eq!(holder.end_with(Some(7)).0, "");
        assert!(!is_held(&server, &key));
    }
}

/// Starts [`REPORTS_SIGNALS`], and waits until the wrapper passes signals on. Also returns the wrapper and its helpers,
/// parents first, and the command.
fn reporting(server: &Server, line: &str) -> (Holder, Vec<u32>, u32) {
    let script = REPORTS_SIGNALS.replace("ready;", "ready; echo $$;");
    let mut holder = Holder::start(server.client(), line, &script);
    let command = holder.line().trim().parse().unwrap();
    signal(&holder.child, Signal::USR1);
    assert_eq!(holder.line(), "USR1\n");
    let mut own = descendants(holder.child.id(), &[]).unwrap();
    let is_helper = |id| relations(id).is_some_and(|it| it.parent != command) && id != command;
    own.retain(|it| is_helper(*it));
    own.insert(0, holder.child.id());
    (holder, own, command)
}

#[test]
fn signal_to_every_process_but_the_command_reaches_it_once() {
    let server = Server::started(&[]);
    for line in ["lock job", "lock --keep-running job"] {
        let (mut holder, own, _) = reporting(&server, line);
        for (sent, name) in [(Signal::TERM, "TERM\n"), (Signal::INT, "INT\n")] {
            own.iter().rev().for_each(|it| send_signal(*it, sent));
            assert_eq!(holder.line(), name, "{line}");
            // A slow sender reaches the helpers only after the command has handled the signal.
            own[1..].iter().for_each(|it| send_signal(*it, sent));
            signal(&holder.child, Signal::HUP);
            assert_eq!(holder.line(), "HUP\n", "{line}");
        }
        signal(&holder.child, Signal::USR2);
        assert_eq!(holder.end_with(Some(7)).0, "", "{line}");
    }
}

#[test]
fn signal_from_systemd_reaches_the_command_once_in_either_kill_mode() {
    let server = Server::started(&[]);
    let path = server.place.data_dir.with_file_name("systemd");
    symlink("/bin/sh", &path).unwrap();
    let mut systemd = Command::new(path).stdin(Stdio::piped()).spawn().unwrap();
    let orders = systemd.stdin.take().unwrap();
    let kill = |name: &str, id: u32| writeln!(&orders, "kill -{name} {id}").unwrap();
    let (mut holder, own, command) = reporting(&server, "lock job");
    for is_mixed in [true, false, true] {
        if !is_mixed {
            kill("INT", command);
            assert_eq!(holder.line(), "INT\n");
            kill("INT", own[1]);
        }
        kill("INT", own[0]);
        if is_mixed {
            assert_eq!(holder.line(), "INT\n");
        }
        // Signals are handled in the order of their numbers, so this one can't overtake a second SIGINT.
        kill("TERM", own[0]);
        assert_eq!(holder.line(), "TERM\n");
    }
    kill("USR2", own[0]);
    assert_eq!(holder.end_with(Some(7)).0, "");
    drop(orders);
    systemd.wait().unwrap();
}

#[test]
fn ctrl_c_reaches_the_command_once() {
    let server = Server::started(&[]);
    // The wrapper is suspended until the command has handled the signal, so a second one couldn't merge with it.
    let script = r#"read -r _ _ _ w _ < /proc/$PPID/stat; n=0; trap "kill -STOP $w; echo ready" USR1;
        trap "n=\$((n + 1)); kill -USR2 $w; kill -CONT $w" INT; trap "echo got \$n.; exit" USR2;
        kill -USR1 $w; for _ in $(seq 900); do sleep 0.05; done"#;
    let line = format!("trap : INT; $Q lock job -- sh -c '{script}'; read line");
    let mut terminal = Terminal::run(&server, &line);
    terminal.expect("ready");
    terminal.press("\x03");
    terminal.expect("got ");
    assert_eq!(terminal.expect("."), "1");
}

#[test]
fn command_handles_a_signal_to_the_process_group_while_it_holds_the_lock() {
    let server = Server::started(&[]);
    let (mut holder, ..) = reporting(&server, "lock job");
    holder.signal_group(Signal::TERM);
    assert_eq!(holder.line(), "TERM\n");
    assert!(is_held(&server, &holder.key));
    signal(&holder.child, Signal::USR2);
    let rest = holder.end_with(Some(7)).0;
    assert!(["", "TERM\n"].contains(&rest.as_str()), "{rest}");
}

#[test]
fn hangup_stays_ignored_under_nohup() {
    let server = Server::started(&[]);
    let mut nohup = command("nohup".as_ref());
    nohup
        .arg(BINARY)
        .env("ETCDCTL_ENDPOINTS", &server.place.endpoint);
    let holder = Holder::start(nohup, "lock job", REPORTS_SIGNALS);
    holder.signal_group(Signal::HUP);
    signal(&holder.child, Signal::USR2);
    assert_eq!(holder.end_with(Some(7)).0, "");
}

#[test]
fn command_and_its_children_are_stopped_when_the_wrapper_is_killed() {
    // This child ignores SIGTERM, and has left its parent, its process group and its environment behind.
    const HIDES: &str = "(setsid env -i /bin/sh -c \"trap '' TERM; echo $(ready); sleep 45; echo finished\" &); \
                         sleep 45; echo finished";
    let server = Server::started(&[]);
    let holder = Holder::start(server.client(), "elect first me", CLEANS_UP);
    signal(&holder.child, Signal::KILL);
    assert_eq!(holder.end_with(None).0, "cleaned up\n");
    for (line, kills_group) in [("lock --ttl 4 second", false), ("lock --ttl 4 third", true)] {
        let holder = Holder::start(server.client(), line, HIDES);
        assert!(is_held(&server, &holder.key));
        match kills_group {
            true => holder.signal_group(Signal::KILL),
            false => signal(&holder.child, Signal::KILL),
        }
        assert_eq!(holder.end_with(None).0, "", "{line}");
    }
}

#[test]
fn command_is_stopped_when_its_guard_is_killed_or_the_wrapper_is_frozen() {
    let server = Server::started(&[]);
    // The command dies with its guard. The wrapper stops the command's child.
    let script = "(trap 'echo cleaned up; exit' TERM; turns=$(seq 900); ready; kill -9 $PPID; \
                  for _ in $turns; do sleep 0.05; done) & wait";
    let (output, error) = Holder::start(server.client(), "lock job", script).end();
    assert_eq!(output, "cleaned up\n");
    assert!(error.contains("lock-guard was killed"), "{error}");

    // The wrapper sends a SIGTERM of its own if it wakes up before the command has exited.
    let script = "trap \"trap '' TERM; echo cleaned up; exit\" TERM; ready; sleep 45 & wait";
    let mut holder = Holder::start(server.client(), "lock --ttl 4 job", script);
    signal(&holder.child, Signal::STOP);
    assert_eq!(holder.line(), "cleaned up\n");
    signal(&holder.child, Signal::CONT);
    // The command has exited with 0, but it didn't finish its job.
    assert_eq!(holder.end().0, "");
}

#[test]
fn command_dies_when_the_wrapper_and_its_guard_are_both_killed() {
    let server = Server::started(&[]);
    // Both are frozen first, so that neither can react to the other's death.
    let script = "trap '' TERM HUP; read -r _ _ _ wrapper _ < /proc/$PPID/stat; ready; \
                  kill -STOP $wrapper $PPID; kill -9 $wrapper $PPID; \
                  for _ in $(seq 900); do sleep 0.05; done; echo finished";
    let holder = Holder::start(server.client(), "lock job", script);
    assert_eq!(holder.end_with(None).0, "");
}

#[test]
fn background_jobs_end_before_the_lock_is_released_but_daemons_stay() {
    let server = Server::started(&[]);
    let dir = tempfile::tempdir().unwrap();
    let mut client = server.client();
    client.current_dir(dir.path());
    let script = "await='for _ in $(seq 900); do [ -e $file ] && break; sleep 0.05; done'; \
                  file=later setsid /bin/sh -c \"$await; echo daemon\" & \
                  (file=now; trap \"echo stopping; $await; exit\" TERM; ready; touch ready; sleep 45; echo finished) & \
                  file=ready; eval \"$await\"; exit 3";
    let mut holder = Holder::start(client, "lock job", script);
    assert_eq!(holder.line(), "stopping\n");
    assert!(is_held(&server, &holder.key));
    std::fs::write(dir.path().join("now"), "").unwrap();
    holder.child.wait().unwrap();
    assert!(!is_held(&server, &holder.key));
    std::fs::write(dir.path().join("later"), "").unwrap();
    assert_eq!(holder.end_with(Some(3)).0, "daemon\n");
}

#[test]
fn command_outlives_a_killed_wrapper_with_keep_running_and_under_the_name_etcdctl() {
    let server = Server::started(&[]);
    let script = "ready; while kill -0 $PPID; do sleep 0.05; done; sleep 0.2; echo finished";
    for (client, line) in [
        (server.client(), "lock --keep-running one"),
        (etcdctl(&server), "lock other"),
    ] {
        let mut holder = Holder::start(client, line, script);
        signal(&holder.child, Signal::KILL);
        holder.child.wait().unwrap();
        assert_eq!(holder.end_with(None).0, "finished\n");
    }
}

#[test]
fn command_can_use_the_terminal_and_be_suspended_and_interrupted() {
    let server = Server::started(&[]);
    let script = "echo name?; read name < /dev/tty; trap \"echo INT; exit 7\" INT; echo hello $name; while :; do sleep 0.05; done";
    let line = format!(
        "set -m; $Q lock --ttl 60 job -- sh -c '{script}'; echo suspended; fg > /dev/null; echo code $?; read line"
    );
    let mut terminal = Terminal::run(&server, &line);
    terminal.expect("name?");
    terminal.press("\x1a");
    terminal.expect("suspended");
    terminal.press("you\n");
    terminal.expect("hello you");
    terminal.press("\x03");
    terminal.expect("INT");
    terminal.expect("code 7");
}
