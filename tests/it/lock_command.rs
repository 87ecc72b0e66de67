//! `quorate lock` and `quorate elect`: `--wait`, and what happens to a command that loses its lock.

use crate::harness::process::{BINARY, Server, TIMEOUT, command, serve, signal};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::symlink;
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
        let mut child = client.spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        let mut key = String::new();
        output.read_line(&mut key).unwrap();
        let key = key.trim().to_owned();
        Self { child, output, key }
    }

    fn lease(&self) -> &str {
        self.key.rsplit_once('/').unwrap().1
    }

    /// The rest of the output and the error. The pipe ends only when every process of the command has exited.
    fn end(mut self) -> (String, String) {
        let mut rest = String::new();
        self.output.read_to_string(&mut rest).unwrap();
        let ended = self.child.wait_with_output().unwrap();
        assert_eq!(ended.status.code(), Some(1), "{ended:?}");
        (rest, String::from_utf8(ended.stderr).unwrap())
    }
}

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
    let mut said = String::new();
    holder.output.read_line(&mut said).unwrap();
    assert_eq!(said, "cleaned up\n");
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
    let script = "( (sleep 45; echo finished) & ); ready; sleep 45";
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
    let etcdctl = server.place.data_dir.with_file_name("etcdctl");
    symlink(BINARY, &etcdctl).unwrap();
    let mut etcdctl = command(&etcdctl);
    etcdctl.env("ETCDCTL_ENDPOINTS", &server.place.endpoint);
    // The command outlasts the TTL, by which time the loss has been noticed.
    let holders = [
        (server.client(), "lock --ttl 3 --keep-running one"),
        (etcdctl, "lock --ttl 3 other"),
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
