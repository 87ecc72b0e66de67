//! `quorate dev` from the user's side: its output, its faults and its cleanup.

use crate::harness::process::{BINARY, TIMEOUT, command, signal};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Runs `quorate dev` with a private temporary directory.
struct Dev {
    temp: tempfile::TempDir,
}

impl Dev {
    fn new() -> Self {
        Self {
            temp: tempfile::tempdir().unwrap(),
        }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut dev = command(Path::new(BINARY));
        dev.arg("dev").args(arguments);
        dev.env("TMPDIR", self.temp.path())
            .env("PATH", std::env::var_os("PATH").unwrap());
        // Set variables that point to another cluster. `quorate dev` must ignore them.
        dev.env("ETCDCTL_ENDPOINTS", "elsewhere:1")
            .env("ETCDCTL_USER", "ann:secret")
            .env("ETCD_NAME", "x");
        dev.stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        dev
    }

    /// Runs a shell script against a cluster and waits for it to finish. In the script, `q` runs the client.
    fn runs(&self, flags: &[&str], script: &str) -> Output {
        let script = format!("q() {{ {BINARY} \"$@\"; }}\n{script}");
        let arguments = [flags, &["--", "sh", "-c", &script]].concat();
        self.command(&arguments).output().unwrap()
    }

    /// The command lines of the member processes that use this temporary directory.
    fn members(&self) -> Vec<String> {
        let path = self.temp.path().to_str().unwrap();
        let processes = std::fs::read_dir("/proc").unwrap().flatten();
        let lines =
            processes.filter_map(|process| std::fs::read(process.path().join("cmdline")).ok());
        let lines = lines.map(|line| String::from_utf8_lossy(&line).replace('\0', " "));
        lines
            .filter(|line| line.contains("dev-member") && line.contains(path))
            .collect()
    }

    fn left_nothing(&self) {
        assert_eq!(self.members(), [] as [String; 0]);
        let files: Vec<_> = std::fs::read_dir(self.temp.path()).unwrap().collect();
        assert!(files.is_empty(), "{files:?}");
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Sends a request as a browser would. Returns the status and the body.
fn ask(page: &str, request: &str, headers: &str, body: &str) -> (u16, String) {
    let address = page
        .strip_prefix("http://")
        .unwrap()
        .split('/')
        .next()
        .unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    let host = if headers.contains("Host:") {
        String::new()
    } else {
        format!("Host: {address}\r\n")
    };
    let length = body.len();
    let head = format!(
        "{request} HTTP/1.1\r\n{host}{headers}Connection: close\r\nContent-Length: {length}\r\n\r\n"
    );
    stream
        .write_all(format!("{head}{body}").as_bytes())
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let status = answer.split(' ').nth(1).unwrap().parse().unwrap();
    (status, answer.split_once("\r\n\r\n").unwrap().1.to_owned())
}

/// Polls until `check` returns something.
fn until<T>(mut check: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = check() {
            return found;
        }
        assert!(begun.elapsed() < TIMEOUT);
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A running `quorate dev`, stopped on drop.
struct Running {
    child: Child,
    page: String,
    endpoints: String,
    dev: Dev,
}

impl Running {
    /// Starts `quorate dev` with a COMMAND argument, which turns off its built-in write load.
    fn idle() -> Self {
        Self::idle_with(&[])
    }

    fn idle_with(flags: &[&str]) -> Self {
        let script = "echo $QUORATE_PAGE; echo =$ETCDCTL_ENDPOINTS; exec sleep 600";
        Self::start(&[flags, &["--", "sh", "-c", script]].concat())
    }

    fn start(arguments: &[&str]) -> Self {
        let dev = Dev::new();
        let mut child = dev.command(arguments).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut lines = lines.map(Result::unwrap);
        let page = lines.find_map(|line| Some(line[line.find("http://")?..].to_owned()));
        let endpoints = lines.next().unwrap().split_once('=').unwrap().1.to_owned();
        Self {
            child,
            page: page.unwrap(),
            endpoints,
            dev,
        }
    }

    fn post(&self, path: &str, body: &Value) -> (u16, Value) {
        let (status, body) = ask(&self.page, &format!("POST {path}"), "", &body.to_string());
        (status, serde_json::from_str(&body).unwrap())
    }

    fn inject(&self, fault: &Value) {
        assert_eq!(self.post("/dev/fault", fault), (200, json!({})));
    }

    /// Runs a client command until it succeeds, and returns its output.
    fn client(&self, words: &str) -> String {
        until(|| {
            let mut client = command(Path::new(BINARY));
            client.args(["--endpoints", &self.endpoints, "--command-timeout=2s"]);
            let output = client.args(words.split(' ')).output().unwrap();
            output.status.success().then(|| text(&output.stdout))
        })
    }

    fn storm(&self) -> Value {
        serde_json::from_str(&ask(&self.page, "GET /dev/storm", "", "").1).unwrap()
    }

    fn storm_result(&self) -> Value {
        let is_over = |report: &Value| report["state"] == "done" || report["state"] == "failed";
        until(|| Some(self.storm()).filter(is_over))
    }

    /// Runs a storm (writes under random faults), and calls `sabotage` once some writes have been acknowledged. Returns
    /// the number of acknowledged writes at that point, and the storm's result. If the storm ended before `sabotage`
    /// returned, this calls `undo` and retries with a longer storm.
    fn sabotaged_storm(&self, sabotage: impl Fn(), undo: impl Fn()) -> (u64, Value) {
        for seconds in [3, 10, 40] {
            assert_eq!(self.post("/dev/storm", &json!({"seconds": seconds})).0, 200);
            let is_ready = |it: &Value| it["acknowledged"] != 0 || it["state"] != "running";
            let before = until(|| Some(self.storm()).filter(is_ready));
            sabotage();
            let was_in_time = self.storm()["state"] == "running";
            let result = self.storm_result();
            if was_in_time {
                return (before["acknowledged"].as_u64().unwrap(), result);
            }
            undo();
        }
        panic!("every storm was over before it could be sabotaged");
    }

    /// Opens the web page's event stream. The returned function waits for a frame or an event that matches a predicate.
    fn watch(&self) -> impl FnMut(&dyn Fn(&Value) -> bool) -> Value {
        let address = self.page.split('/').nth(2).unwrap();
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        // HTTP/1.0, so that the response isn't chunked.
        let request = format!("GET /ui/api/live HTTP/1.0\r\nHost: {address}\r\n\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        move |matches| {
            let begun = Instant::now();
            let found = lines.find_map(|line| {
                assert!(begun.elapsed() < TIMEOUT, "{line}");
                let data = serde_json::from_str(line.strip_prefix("data: ")?).ok();
                data.filter(|data| matches(data))
            });
            found.unwrap()
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        signal(&self.child, Signal::TERM);
        self.child.wait().unwrap();
    }
}

/// A shell script on a real pseudo-terminal, which util-linux's `script` provides. In the script, `$dev` starts the
/// cluster.
struct Pty {
    child: Child,
    output: mpsc::Receiver<u8>,
}

impl Pty {
    fn run(dev: &Dev, script: &str) -> Self {
        let script = format!("dev='{BINARY} dev --no-open'; {script}");
        let mut pty = command(Path::new("script"));
        pty.args(["-qec", &script, "/dev/null"])
            .env("TMPDIR", dev.temp.path())
            .env("PATH", std::env::var_os("PATH").unwrap());
        let pty = pty.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = pty.spawn().unwrap();
        let bytes = BufReader::new(child.stdout.take().unwrap()).bytes();
        let (sender, output) = mpsc::channel();
        std::thread::spawn(move || {
            bytes
                .map_while(Result::ok)
                .try_for_each(|it| sender.send(it))
        });
        Self { child, output }
    }

    fn press(&mut self, keys: &str) {
        let stdin = self.child.stdin.as_mut().unwrap();
        stdin.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits for `expected`, and returns the output before it.
    fn expect(&self, expected: &str) -> String {
        let (begun, mut seen) = (Instant::now(), Vec::new());
        while !seen.ends_with(expected.as_bytes()) {
            let left = TIMEOUT.checked_sub(begun.elapsed());
            let byte = left.and_then(|left| self.output.recv_timeout(left).ok());
            seen.push(byte.unwrap_or_else(|| panic!("no {expected:?} in {:?}", text(&seen))));
        }
        text(&seen[..seen.len() - expected.len()])
    }
}

impl Drop for Pty {
    /// Closing the terminal sends SIGHUP to any process that still runs in it.
    fn drop(&mut self) {
        drop(self.child.kill());
        self.child.wait().unwrap();
    }
}

#[test]
fn dev_cluster_survives_a_killed_leader_and_is_removed_on_exit() {
    let dev = Dev::new();
    let mut child = dev.command(&["--no-open"]).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let first = lines.next().unwrap();
    let (_, leader) = first.split_once("The leader is ").unwrap();
    let leader = &leader[..2];
    let page = lines
        .find_map(|line| Some(line.strip_prefix("  page     ")?.to_owned()))
        .unwrap();
    let endpoints = lines.next().unwrap();
    let endpoints = endpoints
        .strip_prefix("  clients  export ETCDCTL_ENDPOINTS=")
        .unwrap();
    let put = |value: &str| {
        let mut client = command(Path::new(BINARY));
        client.args(["--endpoints", endpoints, "put", "k", value]);
        client.output().unwrap()
    };
    assert_eq!(put("1").stdout, b"OK\n");

    let kill = format!("{{\"fault\":\"kill\",\"member\":\"{leader}\"}}");
    for foreign in [
        "Origin: http://evil.example\r\n",
        "Host: evil.example\r\n",
        "Sec-Fetch-Site: cross-site\r\n",
    ] {
        for path in [
            "POST /dev/fault",
            "POST /dev/storm",
            "POST /v3/kv/range",
            "GET /ui/api/live",
        ] {
            let (status, body) = ask(&page, path, foreign, &kill);
            assert!(
                matches!(status, 403 | 421),
                "{path}, {foreign}: {status} {body}"
            );
        }
    }
    assert_eq!(dev.members().len(), 3);
    assert_eq!(
        ask(&page, "POST /dev/fault", "", &kill),
        (200, "{}".to_owned())
    );
    assert_eq!(dev.members().len(), 2);
    let (status, why) = ask(&page, "POST /dev/fault", "", &kill);
    assert_eq!(
        (status, why.contains("is not running")),
        (400, true),
        "{why}"
    );
    let begun = Instant::now();
    while put("2").stdout != b"OK\n" {
        assert!(begun.elapsed() < TIMEOUT);
    }
    let key = "{\"key\":\"aw==\"}";
    let (status, answer) = ask(&page, "POST /v3/kv/range", "", key);
    assert_eq!(
        (status, answer.contains("\"value\":\"Mg==\"")),
        (200, true),
        "{answer}"
    );
    assert_eq!(
        ask(&page, "POST /dev/fault", "", "{\"fault\":\"heal-all\"}").0,
        200
    );
    // A process that has just started has no command line yet.
    let begun = Instant::now();
    while dev.members().len() < 3 {
        assert!(begun.elapsed() < TIMEOUT);
    }

    signal(&child, Signal::HUP);
    let summary = lines.last().unwrap();
    assert!(
        summary.ends_with(" writes acknowledged, 0 lost."),
        "{summary}"
    );
    assert!(child.wait().unwrap().success());
    dev.left_nothing();
}

#[test]
fn dev_runs_a_command_against_an_empty_cluster_and_returns_its_status() {
    let dev = Dev::new();
    let script = "q get '' --from-key --keys-only; q put a b; q get a; q endpoint status | wc -l; sleep 600 & exit 7";
    let output = dev.runs(&[], script);
    assert_eq!(text(&output.stdout), "OK\na\nb\n3\n", "{output:?}");
    assert_eq!(output.status.code(), Some(7));
    dev.left_nothing();

    let missing = dev.command(&["--", "no-such-program"]).output().unwrap();
    assert_eq!(missing.status.code(), Some(127), "{missing:?}");
    dev.left_nothing();
}

#[test]
fn dev_forwards_a_signal_to_its_command_before_cleaning_up() {
    let dev = Dev::new();
    let script = "trap 'echo asked; exit 3' TERM; echo ready; while :; do sleep 0.1; done";
    let mut child = dev.command(&["--", "sh", "-c", script]).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "ready");
    signal(&child, Signal::TERM);
    assert_eq!(lines.next().unwrap(), "asked");
    assert_eq!(child.wait().unwrap().code(), Some(3));
    dev.left_nothing();
}

#[test]
fn killed_dev_leaves_no_members_running_and_no_files_after_the_next_run() {
    let dev = Dev::new();
    let mut child = dev
        .command(&["--", "sh", "-c", "echo ready; exec sleep 2"])
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "ready");
    assert_eq!(dev.members().len(), 3);
    child.kill().unwrap();
    child.wait().unwrap();
    let begun = Instant::now();
    while !dev.members().is_empty() {
        assert!(begun.elapsed() < TIMEOUT);
    }
    assert_eq!(dev.runs(&[], "exit 0").status.code(), Some(0));
    dev.left_nothing();
}

/// `src/commands/dev/chaos/dice.rs` decides which request gets which fault.
#[test]
#[ignore = "slow"]
fn same_seed_injects_the_same_faults() {
    let dev = Dev::new();
    // Request 1 grants a lease, and request 2 puts `held` with it. From then on, request N puts the key N.
    let script = "lease=$(q lease grant 600 | cut -d' ' -f2); q put held 1 --lease $lease
        for n in $(seq 3 22); do q put $n 1 > /dev/null 2>&1 || echo $n failed; done
        q get '' --from-key --keys-only | grep .";
    let run = |seed| {
        let output = dev.runs(&["--chaos", "--seed", seed], script);
        let said = text(&output.stderr);
        let faults = said
            .lines()
            .filter_map(|line| line.strip_prefix("quorate dev: request "));
        (
            text(&output.stdout),
            faults.map(str::to_owned).collect::<Vec<_>>(),
        )
    };
    let keys = |but: &str| {
        let mut keys: Vec<_> = (3..=22)
            .map(|n| n.to_string())
            .chain(["held".to_owned()])
            .collect();
        keys.retain(|key| key != but);
        keys.sort();
        keys.join("\n") + "\n"
    };
    let (said, faults) = run("14");
    assert_eq!(
        said,
        format!("OK\n15 failed\n20 failed\n{}", keys("15")),
        "{faults:?}"
    );
    let put = "/etcdserverpb.KV/Put";
    let expected = [
        format!("13, {put}: all history was compacted just before this request"),
        format!("15, {put}: not applied, because the leader changed"),
        format!("20, {put}: applied, but the client got a timeout"),
    ];
    assert_eq!(faults, expected);
    assert_eq!(run("14"), (said, faults));
    assert_eq!(run("13").0, format!("OK\n21 failed\n{}", keys("held")));
    dev.left_nothing();
}

#[test]
fn five_members_survive_the_loss_of_two_leaders_but_not_of_three() {
    let dev = Running::idle_with(&["--members", "5"]);
    assert_eq!(dev.endpoints.split(',').count(), 5);
    let hit = |fault: &str| dev.post("/dev/fault", &json!({"fault": fault, "member": "leader"}));
    // Each request waits for the election that the previous one has caused.
    let leaders = ["kill", "cut", "pause"].map(|fault| {
        let (status, response) = hit(fault);
        assert_eq!(status, 200, "{response}");
        response["leader"].as_str().unwrap().to_owned()
    });
    let [killed, cut, paused] = &leaders;
    assert!(
        killed != cut && cut != paused && paused != killed,
        "{leaders:?}"
    );
    let (status, why) = hit("kill");
    assert!(
        status == 400 && why.to_string().contains("there is no leader"),
        "{why}"
    );
    dev.inject(&json!({"fault": "resume", "member": paused}));
    dev.inject(&json!({"fault": "heal", "member": cut}));
    assert_eq!(dev.client("put a 1"), "OK\n");
    let (status, why) = hit("heal");
    assert!(
        status == 400 && why.to_string().contains("is not cut off"),
        "{why}"
    );
}

#[test]
#[ignore = "slow"]
fn votes_of_destroyed_machines_move_to_a_replica_and_to_an_added_machine() {
    let dev = Running::idle_with(&["--replicas", "1", "--load"]);
    assert_eq!(dev.endpoints.split(',').count(), 4);
    let mut next = dev.watch();
    next(&|frame| frame["margin"]["spare"] == 1 && frame["in_turn"] == 2);
    let advises = |frame: &Value, next: &str| frame["verdict"]["findings"][0]["next"] == next;
    dev.inject(&json!({"fault": "destroy", "member": "n1"}));
    next(&|event| event["text"] == "n1's vote moved to n4");
    next(&|frame| {
        advises(frame, "Click Add a machine to get a new spare.") && frame["margin"]["spare"] == 1
    });
    let (status, why) = dev.post("/dev/fault", &json!({"fault": "restart", "member": "n1"}));
    assert!(
        status == 400 && why.to_string().contains("n1 was destroyed"),
        "{why}"
    );

    // No replica is left, so this vote has to wait for a new machine.
    dev.inject(&json!({"fault": "destroy", "member": "n2"}));
    next(&|frame| {
        advises(
            frame,
            "Click Add a machine. It joins as a replica, and takes the vote.",
        )
    });
    assert_eq!(
        dev.post("/dev/machine", &json!({})),
        (200, json!({"name": "n5"}))
    );
    next(&|event| event["text"] == "n2's vote moved to n5");
    next(&|frame| frame["margin"]["spare"] == 1);

    // The cluster outlives the last of its founders, and the leader is found among the members that joined.
    dev.inject(&json!({"fault": "destroy", "member": "n3"}));
    assert_eq!(dev.client("put a 1"), "OK\n");
    let (status, hit) = dev.post("/dev/fault", &json!({"fault": "pause", "member": "leader"}));
    assert!(
        status == 200 && (hit["leader"] == "n4" || hit["leader"] == "n5"),
        "{hit}"
    );
    dev.inject(&json!({"fault": "heal-all"}));
    assert_eq!(dev.client("put a 2"), "OK\n");
    assert_eq!(dev.dev.members().len(), 2);
    assert_eq!(
        next(&|frame| frame["acknowledged"].as_u64() > Some(0))["lost"],
        0
    );
}

#[test]
#[ignore = "slow"]
fn added_machine_gets_faults_until_it_is_removed() {
    let dev = Running::idle_with(&["--members", "1"]);
    let mut next = dev.watch();
    assert_eq!(
        dev.post("/dev/machine", &json!({})),
        (200, json!({"name": "n2"}))
    );
    next(&|event| event["text"] == "n2 joined as a replica");
    let is_well = |frame: &Value| {
        frame["of"][1]["role"] == "replica" && frame["verdict"]["health"] == "healthy"
    };
    let id = next(&is_well)["of"][1]["id"].as_str().unwrap().to_owned();
    dev.inject(&json!({"fault": "cut", "member": "n2"}));
    dev.client("put a 1");
    // Only a real cut keeps the write from the replica.
    next(&|frame| frame["of"][1]["stalled"].as_u64() > Some(0));
    dev.inject(&json!({"fault": "heal-all"}));
    next(&is_well);

    dev.client(&format!("member remove {id}"));
    next(&|event| event["text"] == "n2 was removed");
    until(|| (dev.dev.members().len() == 1).then_some(()));
    let (status, why) = dev.post("/dev/fault", &json!({"fault": "restart", "member": "n2"}));
    assert!(
        status == 400 && why.to_string().contains("n2 was removed"),
        "{why}"
    );
    dev.inject(&json!({"fault": "heal-all"}));
    dev.inject(&json!({"fault": "kill", "member": "n1"}));
    let event =
        next(&|event| event["text"] == "n2 was restarted" || event["text"] == "n1 was killed");
    assert_eq!(event["text"], "n1 was killed");
}

#[test]
fn toggle_link_cuts_a_link_and_restores_it() {
    let dev = Running::idle();
    let mut next = dev.watch();
    next(&|frame| frame["of"].is_array());
    for outcome in ["cut", "restored"] {
        dev.inject(&json!({"fault": "toggle-link", "member": "n1", "other": "n3"}));
        next(&|event| event["text"] == format!("The link between n1 and n3 was {outcome}"));
    }
}

#[test]
fn laboratory_names_choose_members_by_role() {
    let dev = Running::idle();
    let inject = |name: &str| {
        let (status, response) = dev.post("/dev/fault", &json!({"fault": name}));
        assert_eq!(status, 200, "{response}");
        serde_json::from_value::<Vec<String>>(response["members"].clone()).unwrap()
    };
    let mut next = dev.watch();
    next(&|frame| frame["of"].is_array());
    let killed = inject("kill-leader");
    next(&|event| event["text"] == format!("{} was killed", killed[0]));
    // The dead member is neither the new leader nor a follower worth pausing.
    let paused = inject("pause-follower");
    assert!(paused.len() == 1 && paused != killed, "{paused:?}");
    dev.inject(&json!({"fault": "heal-all"}));
    assert_eq!(inject("bridge").len(), 1);
    assert_eq!(inject("kill-all").len(), 3);
    let (status, why) = dev.post("/dev/fault", &json!({"fault": "bridge", "member": "n1"}));
    assert!(status == 400 && why.to_string().contains("name none"));
}

#[test]
fn healing_a_healthy_cluster_adds_no_event() {
    let dev = Running::idle_with(&["--members", "1"]);
    let mut next = dev.watch();
    next(&|frame| frame["of"].is_array());
    dev.inject(&json!({"fault": "heal-all"}));
    dev.inject(&json!({"fault": "heal", "member": "n1"}));
    dev.inject(&json!({"fault": "kill", "member": "n1"}));
    // On a busy machine, the diagnosis can add events of its own at any time.
    let event = next(&|event| {
        let text = event["text"].as_str().unwrap_or_default();
        (text.contains(" was ") && !text.contains("elected")) || text.contains("connected")
    });
    assert_eq!(event["text"], "n1 was killed");
}

#[test]
fn member_that_another_program_has_stopped_counts_as_paused() {
    let dev = Running::idle_with(&["--members", "1"]);
    let parent = dev.child.id().to_string();
    let member = std::fs::read_dir("/proc").unwrap().flatten().find(|it| {
        let line = std::fs::read_to_string(it.path().join("cmdline")).unwrap_or_default();
        line.contains(&format!("\0dev-member\0{parent}\0"))
    });
    let pid = member.unwrap().file_name().to_str().unwrap().parse();
    let mut next = dev.watch();
    // The member list is known only once the member has answered a poll.
    next(&|frame| frame["serves"] == true);
    kill_process(Pid::from_raw(pid.unwrap()).unwrap(), Signal::STOP).unwrap();
    next(&|frame| frame["verdict"]["findings"][0]["next"] == "Click Heal everything to resume n1.");
    dev.inject(&json!({"fault": "heal-all"}));
    next(&|event| event["text"] == "n1 was resumed");
    assert_eq!(dev.client("put a 1"), "OK\n");
}

#[test]
fn load_flag_runs_the_load_beside_a_command() {
    let dev = Running::idle_with(&["--members", "1", "--load"]);
    dev.watch()(&|frame| frame["acknowledged"].as_u64() > Some(0));
    until(|| (dev.client("get flags/dark-mode --print-value-only") == "on\n").then_some(()));
}

#[test]
fn partitioned_leader_is_shown_appending_and_then_dropping_an_entry() {
    let dev = Running::idle();
    let mut next = dev.watch();
    let find = |frame: &Value, matches: &dyn Fn(&Value) -> bool| {
        frame["of"]
            .as_array()?
            .iter()
            .find(|it| matches(it))
            .cloned()
    };
    // Two consecutive frames that are closer together than the idle polling interval show that polling has sped up.
    let last = std::cell::Cell::new(0);
    let frame = next(&|frame| {
        let is_led = find(frame, &|it| {
            it["role"] == "leader" && it["id"] == frame["leader"]
        })
        .is_some();
        let t = frame["t"].as_u64().unwrap_or(0);
        is_led && t - last.replace(t) < 500
    });
    let id = &frame["leader"];
    dev.inject(&json!({"fault": "cut", "member": id}));
    next(&|frame| {
        frame["leader"] != *id && find(frame, &|it| it["id"] == *id && it["own"] != 0).is_some()
    });
    dev.inject(&json!({"fault": "heal-all"}));
    next(&|frame| find(frame, &|it| it["id"] == *id && it["own"] == 0).is_some());
    assert_eq!(dev.client("get load/ --prefix"), "");
}

#[test]
#[ignore = "slow"]
fn storm_loses_no_writes_and_its_cleanup_is_not_reported_as_a_mass_deletion() {
    let dev = Running::start(&["--no-open"]);
    let idle = json!({
        "state": "idle", "seconds": 0, "elapsed_ms": 0, "faults": 0,
        "acknowledged": 0, "missing": 0, "changed": 0, "longest_wait_ms": 0, "error": "",
    });
    assert_eq!(dev.storm(), idle);
    assert_eq!(dev.post("/dev/storm", &json!({"seconds": 601})).0, 400);
    let mut next = dev.watch();
    next(&|frame| frame["of"].is_array());
    // Run long enough to write more keys than the storm's cleanup keeps, so that the cleanup has keys to delete.
    let (status, started) = dev.post("/dev/storm", &json!({"seconds": 20}));
    assert_eq!((status, &started["state"]), (200, &json!("running")));
    assert_eq!(dev.post("/dev/storm", &json!({})).0, 409);
    next(&|event| event["kind"] == "fault");
    drop(next);
    let result = dev.storm_result();
    assert_eq!(result["state"], "done", "{result}");
    assert_eq!(result["missing"], 0, "{result}");
    for count in ["faults", "acknowledged", "longest_wait_ms"] {
        assert_ne!(result[count], 0, "{result}");
    }

    let mut deleted = std::collections::BTreeMap::new();
    let (begun, mut revision) = (Instant::now(), 0);
    // A watch ends if the cluster loses its leader, which a busy machine can cause at any time. The next one resumes.
    while deleted.values().sum::<u64>() < 500 {
        assert!(begun.elapsed() < 5 * TIMEOUT, "{deleted:?}");
        let mut watch = command(Path::new(BINARY));
        watch.args(["--endpoints", &dev.endpoints]);
        watch.args(format!("watch load/ --prefix --rev {} -w json", revision + 1).split(' '));
        let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
        for line in BufReader::new(watch.stdout.take().unwrap()).lines() {
            let response: Value = serde_json::from_str(&line.unwrap()).unwrap();
            for event in response["Events"].as_array().into_iter().flatten() {
                revision = event["kv"]["mod_revision"].as_u64().unwrap();
                if event["type"] == 1 {
                    *deleted.entry(revision).or_default() += 1;
                }
            }
            if deleted.values().sum::<u64>() >= 500 || begun.elapsed() >= 5 * TIMEOUT {
                break;
            }
        }
        watch.kill().unwrap();
        watch.wait().unwrap();
    }
    assert!(deleted.values().all(|keys| *keys < 50), "{deleted:?}");
    assert_eq!(dev.storm(), result);
}

#[test]
#[ignore = "slow"]
fn a_storm_counts_deleted_and_overwritten_keys_as_missing_but_not_as_lost() {
    let dev = Running::idle();
    let delete = || drop(dev.client("del load/ --prefix"));
    let (deleted, result) = dev.sabotaged_storm(delete, || {});
    assert_eq!(result["state"], "done", "{result}");
    assert!(result["missing"].as_u64().unwrap() >= deleted, "{result}");
    assert_eq!(result["changed"], result["missing"], "{result}");

    // Overwrite several keys, because the storm checks only acknowledged writes, and any one key may be unacknowledged.
    let overwrite = || {
        let keys = dev.client("get load/ --prefix --keys-only --limit 7");
        for key in keys.split_whitespace() {
            dev.client(&format!("put {key} changed"));
        }
    };
    delete();
    let (_, result) = dev.sabotaged_storm(overwrite, delete);
    assert_eq!(result["state"], "done", "{result}");
    assert!(
        (1..=7).contains(&result["missing"].as_u64().unwrap()),
        "{result}"
    );
    assert_eq!(result["changed"], result["missing"], "{result}");
}

#[test]
#[ignore = "slow"]
fn a_storm_that_cannot_read_its_writes_back_fails() {
    let dev = Running::idle();
    dev.client("user add root:secret");
    dev.client("user grant-role root root");
    let lock_out = || drop(dev.client("--user root:secret auth enable"));
    let let_in = || drop(dev.client("--user root:secret auth disable"));
    let (_, result) = dev.sabotaged_storm(lock_out, let_in);
    assert_eq!(result["state"], "failed", "{result}");
    let error = result["error"].as_str().unwrap();
    assert!(
        error.starts_with("cannot read the writes back: "),
        "{error}"
    );

    // The next storm can't write either. It must fail too, because losing none of zero writes proves nothing.
    assert_eq!(dev.post("/dev/storm", &json!({"seconds": 1})).0, 200);
    assert_eq!(dev.storm_result()["state"], "failed");
}

#[test]
#[ignore = "slow"]
fn key_presses_inject_faults_that_the_status_line_shows() {
    let dev = Dev::new();
    let mut pty = Pty::run(&dev, "stty cols 50; $dev; echo exit $?");
    let page = pty.expect("/ui/");
    let page = &page[page.find("http://").unwrap()..];
    pty.expect("Healthy");
    assert_eq!("Healthy".len() + pty.expect("\x1b[m").len(), 49);
    for (key, fault) in [("k", "killed"), ("p", "paused"), ("c", "cut off")] {
        // Retry the key press. A busy machine can cause an election at any time, and the fault is refused during one.
        until(|| {
            pty.press(&format!("{key}?"));
            let output = pty.expect("q  quit") + &pty.expect("\x1b[m");
            output.contains(&format!(" was {fault}. ")).then_some(())
        });
        until(|| {
            pty.expect("At risk");
            pty.expect("\x1b[m").contains(fault).then_some(())
        });
        pty.press("h");
        pty.expect("The cluster is healthy again");
        pty.expect("Healthy");
    }
    for member in ["n1", "n2"] {
        let kill = json!({"fault": "kill", "member": member}).to_string();
        assert_eq!(ask(page, "POST /dev/fault", "", &kill).0, 200);
    }
    pty.expect("Writes are blocked | n1 killed, n2 killed");
    pty.press("h");
    pty.expect("Healthy");
    assert_eq!(ask(page, "POST /dev/storm", "", "{\"seconds\":3}").0, 200);
    pty.expect("Storm finished: ");
    pty.expect(" 0 lost, longest wait ");
    pty.press("s");
    pty.expect("Storm started: 60 s");
    pty.press("q");
    pty.expect("exit 0");
    dev.left_nothing();
}

#[test]
#[ignore = "slow"]
fn the_terminal_is_restored_on_every_exit() {
    // q, Ctrl-C, Ctrl-\, and Ctrl-Z followed by SIGTERM in the background.
    for key in ["q", "\x03", "\x1c", "\x1a"] {
        let dev = Dev::new();
        let script = "set -m; before=$(stty -g); $dev; test $before = $(stty -g); echo restored $?
            kill %1 && bg && wait; echo over";
        let mut pty = Pty::run(&dev, script);
        pty.expect("Healthy");
        pty.press(key);
        pty.expect("restored 0");
        pty.expect("over");
        dev.left_nothing();
    }
}

#[test]
fn a_background_job_and_a_pipe_get_plain_output() {
    for script in [
        "set -m; $dev & read line; kill $!; wait",
        "trap : INT; $dev | (trap '' INT; cat)",
    ] {
        let dev = Dev::new();
        let mut pty = Pty::run(&dev, script);
        let mut output = pty.expect("deletes its data.");
        pty.press(if script.contains('|') { "\x03" } else { "\n" });
        output += &pty.expect(" writes acknowledged, 0 lost.");
        assert!(!output.contains('\x1b'), "{output:?}");
    }
}
