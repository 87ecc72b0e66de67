//! What the command-line client adds to etcdctl: the shell, `ls`, names, hints and the output for terminals.

use crate::harness::eventually;
use crate::harness::process::{BINARY, Server, cached, command, etcd, free_port, serve, signal};
use crate::harness::terminal::Terminal;
use rustix::process::Signal;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Stdio;

const PROMPT: &str = "quorate> ";

/// The stdout of a command that succeeds, and prints nothing to stderr.
fn out(server: &Server, line: &str) -> String {
    server.text(&Vec::from_iter(line.split(' ')))
}

/// The stderr of a command that exits with `code`.
fn err(server: &Server, line: &str, code: i32) -> String {
    let output = server.client().args(line.split(' ')).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[track_caller]
fn has(text: &str, expected: &str) {
    assert!(text.contains(expected), "no {expected:?} in {text:?}");
}

fn check_ls(server: &Server) {
    assert_eq!(out(server, "ls"), "");
    // More than one page.
    let many = Vec::from_iter((0..1100).map(|number| format!("a/many/{number:04}")));
    let few = ["/x", "a", "a/", "a/b", "a0"].map(str::to_owned);
    for keys in many.chunks(125).chain([&few[..]]) {
        let puts = format!("\nput {} v\n\n\n", keys.join(" v\nput "));
        assert!(server.txn(&puts).status.success());
    }
    assert_eq!(out(server, "ls"), "/\na\na/\na0\n");
    assert_eq!(out(server, "ls a/"), "a/\na/b\na/many/\n");
    assert_eq!(out(server, "ls a/many/"), many.join("\n") + "\n");
    has(&out(server, "ls a/m -w json"), r#""folder":true"#);
}

#[test]
fn ls_lists_one_level() {
    let server = Server::started(&[]);
    check_ls(&server);
    let expected = "KEY      SIZE\na/       1 B\na/b      1 B\na/many/  1,100 keys\n";
    assert_eq!(Terminal::screen(&server, "$Q ls a/"), expected);
}

#[test]
#[ignore = "needs etcd"]
fn ls_lists_one_level_of_etcd() {
    check_ls(&Server::start(command(&etcd()), &["--name=old"]));
}

#[test]
fn put_with_a_ttl_leaves_a_lease_only_if_it_succeeds() {
    let server = Server::started(&[]);
    has(
        &err(&server, "put k --ignore-value --ttl 1h", 1),
        "key not found",
    );
    for line in ["put k v --ttl 1h", "put k"] {
        assert!(!server.txn(&format!("\n{line}\n\n\n")).status.success());
    }
    assert_eq!(out(&server, "lease list"), "found 0 leases\n");
    assert_eq!(out(&server, "put k v --ttl 1h"), "OK\n");
    let leases = out(&server, "lease list");
    let lease = out(
        &server,
        &format!("lease timetolive --keys {}", leases.lines().last().unwrap()),
    );
    has(&lease, "TTL(3600s)");
    has(&lease, "keys([k])");
}

#[test]
fn only_a_terminal_gets_headings_names_and_escaped_text() {
    let server = Server::started(&["--name=n1"]);
    out(&server, "put k\x1b[2J v\x1b[2J");
    assert_eq!(out(&server, "get --prefix k"), "k\x1b[2J\nv\x1b[2J\n");
    for line in ["$Q ls", "$Q get --prefix k", "$Q history --prefix k"] {
        let screen = Terminal::screen(&server, line);
        has(&screen, r"k\x1b[2J");
        assert!(!screen.contains('\x1b'), "{screen:?}");
    }
    for line in ["status", "member list", "endpoint hashkv"] {
        let screen = Terminal::screen(&server, &format!("$Q {line}"));
        assert!(
            screen.starts_with("NAME  ") && screen.contains("\nn1  "),
            "{screen}"
        );
        assert_eq!(out(&server, line).lines().count(), 1);
    }
    symlink(BINARY, server.place.data_dir.with_file_name("etcdctl")).unwrap();
    assert_eq!(
        Terminal::screen(&server, "~/etcdctl member list"),
        out(&server, "member list")
    );
}

#[test]
fn a_name_can_replace_a_member_id() {
    let server = Server::started(&["--name=n1"]);
    let update = format!("$Q member update n1 --peer-urls {}", server.place.peer_url);
    has(&Terminal::screen(&server, &update), "Member n1 (");
    has(&out(&server, "move-leader n1"), "Leadership transferred");
    has(
        &err(&server, "member remove n2", 128),
        "the members are n1 (",
    );
    // A member has no name until it starts.
    out(
        &server,
        &format!(
            "member add n2 --learner --peer-urls http://127.0.0.1:{}",
            free_port()
        ),
    );
    assert_eq!(server.fails(&["member", "remove", ""]).1, 128);
}

#[test]
fn a_name_that_is_also_hex_still_names_its_member() {
    let server = Server::started(&["--name=db1"]);
    let members = out(&server, "member list");
    let id = members.split(',').next().unwrap();
    has(&out(&server, "move-leader db1"), &format!("to {id}"));
}

#[test]
fn mistakes_are_reported() {
    let server = Server::started(&[]);
    has(&err(&server, "put a b c", 0), "extra argument \"c\"");
    has(&err(&server, "get a --prefx", 1), "did you mean --prefix?");
    for (line, code) in [("put a b", 1), ("elect -l a", 1), ("lease keep-alive 1", 0)] {
        let line = format!(
            "{line} --dial-timeout 30s --endpoints {}",
            server.place.peer_url
        );
        has(&err(&server, &line, code), "peer port");
    }
    has(&err(&server, "archive lst", 1), "\"archive list\"");
    has(
        &Terminal::screen(&server, "$Q get a > /dev/full"),
        "cannot write the output",
    );
    // A watch retries forever, so it must report the error while it is still running.
    let line = format!(
        "exec timeout --foreground 90 $Q watch a --endpoints 127.0.0.1:{}",
        free_port()
    );
    Terminal::run(&server, &line).expect("connection refused. Still trying");
}

#[test]
fn help_reaches_every_parser() {
    for (line, example) in [
        ("help put", "quorate put "),
        ("help lease grant", "quorate lease grant "),
        ("help past diff", "kubectl past diff "),
        (
            "--debug -wjson snapshot restore -h",
            "quorate snapshot restore ",
        ),
        (
            "--endpoints unused:1 archive base -h",
            "quorate archive base ",
        ),
    ] {
        let output = command(Path::new(BINARY))
            .args(line.split(' '))
            .output()
            .unwrap();
        let help = String::from_utf8(output.stdout).unwrap();
        has(help.lines().nth(1).unwrap_or_default(), example);
    }
}

#[tokio::test]
async fn without_a_quorum_the_hints_name_commands_that_work() {
    let (mut others, _) = Server::three(serve);
    let server = others.remove(0);
    for line in [
        "user add root:pw",
        "role add root",
        "user grant-role root root",
        "auth enable",
    ] {
        out(&server, line);
    }
    drop(others);
    eventually("the loss of the quorum", async || {
        server.page("/health").contains("NO LEADER").then_some(())
    })
    .await;
    let said = err(
        &server,
        "endpoint status --user root:pw --command-timeout 3s",
        2,
    );
    for expected in [
        "quorum",
        "`quorate doctor --endpoints ",
        "/member/admin.sock",
    ] {
        has(&said, expected);
    }
    assert!(!said.contains("endpoint status"), "{said}");
    let socket = format!(
        "--endpoints unix://{}/member/admin.sock",
        server.place.data_dir.display()
    );
    has(
        &out(&server, &format!("member list --consistency s {socket}")),
        "n1",
    );
    // These variables are meant for the client port, so they must not affect a call on the admin socket.
    let backup = server.place.data_dir.with_file_name("survivor.db");
    for user in ["root:pw", "root"] {
        let mut save = server.client();
        save.env("ETCDCTL_USER", user)
            .env("ETCDCTL_DISCOVERY_SRV", "invalid");
        for name in ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"] {
            save.env(name, backup.with_file_name("missing.pem"));
        }
        let output = save
            .args(socket.split(' '))
            .args(["snapshot", "save"])
            .arg(&backup)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    // The client can't tell that this link leads to the admin socket, so it logs in, as etcd's clients do.
    let link = backup.with_file_name("link");
    symlink(server.place.data_dir.join("member/admin.sock"), &link).unwrap();
    out(
        &server,
        &format!(
            "status --user root:pw --endpoints unix://{}",
            link.display()
        ),
    );
}

#[test]
fn names_neither_run_as_code_nor_forge_lines() {
    let server = Server::started(&[]);
    let dir = server.place.data_dir.parent().unwrap();
    let name = "$(>ran)`>ran`\"\n\nETCD_A=;>ran;";
    let url = format!("http://127.0.0.1:{}", free_port());
    let printed = server.text(&["member", "add", name, "--learner", "--peer-urls", &url]);
    let lines = Vec::from_iter(printed.lines().filter(|it| it.starts_with("ETCD_")));
    let sh = |script: &str| {
        let mut shell = command(Path::new("sh"));
        let output = shell
            .current_dir(dir)
            .env("Q", BINARY)
            .args(["-c", script])
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let script = format!("{}\nprintf %s \"$ETCD_NAME\"", lines.join("\n"));
    assert_eq!(sh(&script), name.replace('\n', "\\n"));

    out(&server, "put $(>ran)/k v");
    let said = err(&server, "check perf --prefix $(>ran)/", 3);
    let (_, advice) = said.split_once("first: quorate").unwrap();
    assert_eq!(sh(&format!("$Q --command-timeout 30s {advice}")), "1\n");
    assert!(!dir.join("ran").exists());

    has(
        &err(
            &server,
            "member add m --learner --peer-urls http://$(id):1",
            1,
        ),
        "invalid host",
    );
    for kind in ["user", "role"] {
        out(
            &server,
            &format!(
                "{kind} add a\nroot{}",
                if kind == "user" { ":pw" } else { "" }
            ),
        );
        assert_eq!(out(&server, &format!("{kind} list")), "a\\nroot\n");
    }
}

#[test]
fn shell_completes_survives_ctrl_c_and_keeps_a_private_history() {
    let server = Server::started(&[]);
    server.text(&["put", "my app/color", "blue"]);
    let mut shell = Terminal::run(
        &server,
        "trap : INT; $Q shell && $Q shell; echo exit $?; read line",
    );
    for (keys, expected, is_interrupted) in [
        ("ge\tm\t\t\r", "blue", false),
        ("user add alice:hunter2\r", "created", false),
        ("put db postgres://u:hunter2@h\r", "OK", false),
        ("set k v\r", "Did you mean", false),
        ("txn\r", "compares:", true),
        ("watch --prefix m --rev 1\r", "blue", true),
        ("del --prefix x -w fields\r", "Deleted", false),
        // The second shell recalls the first one's last command.
        ("exit\r", "Tab completes", false),
        ("\x10\r", "Deleted", false),
        ("\x04", "exit 0", false),
    ] {
        shell.expect(PROMPT);
        shell.press(keys);
        shell.expect(expected);
        if is_interrupted {
            shell.press("\x03");
        }
    }
    let file = server.place.data_dir.with_file_name(".quorate_history");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let history = std::fs::read_to_string(file).unwrap();
    has(&history, "get \"my app/color\"");
    assert!(!history.contains("hunter2"), "{history}");
}

#[test]
fn piped_shell_stops_at_the_first_error() {
    let server = Server::started(&[]);
    let file = server.place.data_dir.with_file_name("script");
    std::fs::write(
        &file,
        "# A comment\nput a '1 2'\ntxn\n\nget a\n\n\nput b\nput c 3\n",
    )
    .unwrap();
    let script = std::fs::File::open(file).unwrap();
    let output = server.client().arg("shell").stdin(script).output().unwrap();
    assert_eq!(output.stdout, b"OK\nSUCCESS\n\na\n1 2\n", "{output:?}");
    assert_eq!(output.status.code(), Some(128));
    assert_eq!(out(&server, "ls"), "a\n");
}

#[test]
fn partly_quoted_key_in_a_shell_transaction_deletes_nothing() {
    let server = Server::started(&[]);
    let file = server.place.data_dir.with_file_name("script");
    std::fs::write(&file, "put b 1\ntxn\n\ndel \"a/\"x\n\n\n").unwrap();
    let script = std::fs::File::open(file).unwrap();
    let output = server.client().arg("shell").stdin(script).output().unwrap();
    has(
        &String::from_utf8_lossy(&output.stderr),
        "invalid txn request",
    );
    assert_eq!(out(&server, "ls"), "b\n");
}

#[test]
fn pasted_lines_go_to_the_command_that_reads_them() {
    let server = Server::started(&[]);
    out(&server, "put a 1");
    let mut shell = Terminal::run(&server, "$Q shell");
    shell.expect(PROMPT);
    for (text, expected, keys) in [
        ("txn\n\nput b 1\n\ndel a\n\n", "SUCCESS", "a\nb\n"),
        (
            "txn\nmod(\"a\") = \"0\"\n\ndel a\n\ndel b\n\nput c 1",
            "FAILURE",
            "a\nc\n",
        ),
        ("txn\nbad\n\ndel a\n\n\n", "malformed", "a\nc\n"),
        ("user add alice\nhunter2\nhunter2\n", "created", "a\nc\n"),
        ("revert c --to 2\ny\n", "Continue?", "a\n"),
    ] {
        shell.press(&format!("\x1b[200~{text}\x1b[201~\r"));
        shell.expect(expected);
        shell.expect(PROMPT);
        assert_eq!(out(&server, "ls"), keys, "{text}");
    }
    shell.press("txn\r");
    shell.expect("compares:");
    shell.press("\nbad\ndel a\n\n\n");
    shell.expect(PROMPT);
    shell.press("version\r");
    shell.expect("API version");
    assert_eq!(out(&server, "ls"), "a\n");
}

#[test]
fn revision_filters_and_size_limits_take_effect() {
    let server = Server::started(&[]);
    for line in ["put a 1", "put b 2", "put a 3"] {
        out(&server, line);
    }
    for (flag, expected) in [
        ("--min-create-rev 3", "b\n2\n"),
        ("--max-create-rev 2", "a\n3\n"),
        ("--min-mod-rev 4", "a\n3\n"),
        ("--max-mod-rev 3", "b\n2\n"),
        (
            "--max-recv-bytes 999 --max-request-bytes 99",
            "a\n3\nb\n2\n",
        ),
    ] {
        assert_eq!(out(&server, &format!("get a z {flag}")), expected, "{flag}");
    }
    for (line, code, expected) in [
        ("get a --min-mod-rev 3 --max-mod-rev 2", 4, "getMinModRev"),
        ("put c 1 --max-request-bytes 2", 1, "(6 vs. 2)"),
        ("get a --max-recv-bytes 2", 1, "too large"),
        ("watch a --max-recv-bytes 2", 5, "too large"),
    ] {
        has(&err(&server, line, code), expected);
    }
    assert_eq!(out(&server, "del --range a z"), "2\n");
    has(&out(&server, "options"), "--max-recv-bytes");
}

#[test]
fn downgrade_works_only_under_etcdctls_name() {
    let server = Server::started(&[]);
    for line in ["downgrade", "downgrade enable 3.6"] {
        has(&err(&server, line, 1), "upgrade status");
    }
    assert!(!out(&server, "help").contains("downgrade"));
    let link = server.place.data_dir.with_file_name("etcdctl");
    symlink(BINARY, &link).unwrap();
    let etcdctl = |line: &str| {
        let mut client = command(&link);
        client.args(["--endpoints", &server.place.endpoint]);
        client.args(line.split(' ')).output().unwrap()
    };
    let printed = |line| String::from_utf8(etcdctl(line).stdout).unwrap();
    assert_eq!(etcdctl("downgrade enable").status.code(), Some(128));
    assert_eq!(
        etcdctl("downgrade enable 3.6 -w table").status.code(),
        Some(4)
    );
    has(
        &printed("downgrade validate 3.6 -w json"),
        r#""version":"3.7"#,
    );
    has(&printed("downgrade enable 3.6"), "Downgrade enable success");
    has(&out(&server, "status -w json"), r#""enabled":true"#);
    has(&printed("downgrade cancel"), "Downgrade cancel success");
}

#[test]
fn the_columns_of_3_7_are_opt_in() {
    let server = Server::started(&[]);
    for (version, leader) in [("", Some(4)), ("3.7", Some(8)), ("3.70", None)] {
        let mut client = server.client();
        client.env("QUORATE_ETCDCTL_VERSION", version);
        let output = client.args(["endpoint", "status"]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(text.split(", ").position(|it| it == "true"), leader);
    }
}

#[test]
fn status_fields_show_the_term_once() {
    let server = Server::started(&[]);
    for version in ["3.4", "3.7"] {
        let mut client = server.client();
        client.env("QUORATE_ETCDCTL_VERSION", version);
        client.args(["endpoint", "status", "-w", "fields"]);
        let text = String::from_utf8(client.output().unwrap().stdout).unwrap();
        assert_eq!(text.matches("\"RaftTerm\" : ").count(), 1, "{text}");
    }
}

#[test]
#[ignore = "needs etcd"]
fn the_columns_of_3_7_match_etcdctl() {
    let server = Server::start(command(&etcd()), &["--name=old"]);
    for name in ["status", "hashkv"] {
        for format in ["simple", "table", "fields"] {
            let run = |program: &Path| {
                let mut client = command(program);
                client.env("QUORATE_ETCDCTL_VERSION", "3.7");
                client.env("ETCDCTL_ENDPOINTS", &server.place.endpoint);
                let output = client
                    .args(["endpoint", name, "-w", format])
                    .output()
                    .unwrap();
                assert!(output.status.success(), "{output:?}");
                output.stdout
            };
            // The status can change between two calls while etcd starts.
            let is_same = |_| run(Path::new(BINARY)) == run(&cached("etcd-3.7.5/etcdctl"));
            assert!((0..5).any(is_same), "{name} -w {format}");
        }
    }
}

#[tokio::test]
async fn make_mirror_copies_a_prefix_and_follows_it() {
    let (source, copy) = (Server::started(&[]), Server::started(&["--max-txn-ops=1"]));
    for line in ["put a/1 v", "put a/2 v", "put other v"] {
        out(&source, line);
    }
    let flags = "--prefix a/ --dest-prefix b/ --max-txn-ops 1";
    let line = format!("exec $Q make-mirror {flags} {}", copy.place.endpoint);
    let _mirror = Terminal::run(&source, &line);
    let holds = |keys: &str| (out(&copy, "get a z") == keys).then_some(());
    eventually("the copy", async || holds("b/1\nv\nb/2\nv\n")).await;
    out(&source, "del --prefix a/");
    out(&source, "put a/3 w");
    eventually("the changes", async || holds("b/3\nw\n")).await;
}

#[tokio::test]
async fn make_mirror_exits_if_the_destination_has_lost_its_data() {
    let (source, mut copy) = (Server::started(&[]), Server::started(&[]));
    for line in ["put a/1 v", "put a/2 v", "put a/3 v"] {
        out(&source, line);
    }
    let line = format!(
        "$Q make-mirror --prefix a/ {}; echo code $?; read line",
        copy.place.endpoint
    );
    let mirror = Terminal::run(&source, &line);
    eventually("the copy", async || {
        (out(&copy, "get a/3") == "a/3\nv\n").then_some(())
    })
    .await;
    copy.kill();
    std::fs::remove_dir_all(&copy.place.data_dir).unwrap();
    copy.spawn_again(serve(), &[]);
    copy.becomes_ready();
    out(&source, "put a/4 v");
    has(&mirror.expect("code 1"), "the destination was replaced");
}

#[tokio::test]
async fn make_mirror_deletes_or_keeps_extra_keys_only_if_told_to() {
    let (source, copy) = (Server::started(&[]), Server::started(&[]));
    out(&source, "put a/1 v");
    for line in ["put b/0 stale", "put b/1 old", "put b/2 stale", "put c own"] {
        out(&copy, line);
    }
    let mirror =
        |to: &Server, flags: &str| format!("make-mirror --prefix a/ {flags} {}", to.place.endpoint);
    let refusal = err(&source, &mirror(&copy, "--dest-prefix b/"), 1);
    has(
        &refusal,
        "2 keys that the source doesn't have, starting with b/0, b/2",
    );
    assert_eq!(out(&copy, "get b/1"), "b/1\nold\n");
    for (flag, keys) in [
        ("--keep-extra", "b/0\nstale\nb/1\nv\nb/2\nstale\nc\nown\n"),
        ("--prune", "b/1\nv\nc\nown\n"),
    ] {
        let line = mirror(&copy, &format!("--dest-prefix b/ {flag}"));
        let _mirror = Terminal::run(&source, &format!("exec $Q {line}"));
        eventually(flag, async || (out(&copy, "get a z") == keys).then_some(())).await;
    }
    let onto_itself = mirror(&source, "--no-dest-prefix --prune");
    has(&err(&source, &onto_itself, 1), "the source's own keys");
}

#[tokio::test]
async fn make_mirror_rejects_a_loop_and_a_revision_in_the_future() {
    // Both clusters have the same ID and the same data.
    let place = crate::harness::process::Place::new();
    let twin = || {
        let url = format!("--initial-advertise-peer-urls={}", place.peer_url);
        let server = Server::started(&[&url]);
        out(&server, "put a/1 v");
        server
    };
    let (source, copy) = (twin(), twin());
    let mirror = |to: &Server, flags: &str| format!("make-mirror {flags} {}", to.place.endpoint);
    for flags in [
        "--keep-extra",
        "--prefix a/ --rev 2",
        "--prefix b/ --dest-prefix b/c/",
    ] {
        has(&err(&source, &mirror(&source, flags), 1), "its own writes");
    }
    has(
        &err(&source, &mirror(&copy, "--rev 4"), 1),
        "only at revision 2",
    );
    assert_eq!(out(&source, "lease list"), "found 0 leases\n");
    let _mirrors = [
        (&copy, "--prefix a/ --rev 3"),
        (&source, "--prefix a/ --dest-prefix b/"),
    ]
    .map(|(to, flags)| Terminal::run(&source, &format!("exec $Q {}", mirror(to, flags))));
    out(&source, "put a/2 w");
    for (server, key) in [(&copy, "a/2"), (&source, "b/2")] {
        let has_it =
            async || (out(server, &format!("get {key}")) == format!("{key}\nw\n")).then_some(());
        eventually(key, has_it).await;
    }
}

#[tokio::test]
async fn make_mirror_keeps_a_leased_key_only_while_it_runs() {
    let (source, copy) = (Server::started(&[]), Server::started(&[]));
    // Long enough for a busy machine to start the process that renews it.
    let granted = out(&source, "lease grant 8");
    let lease = granted.split(' ').nth(1).unwrap();
    let _holder = Terminal::run(&source, &format!("exec $Q lease keep-alive {lease}"));
    out(&source, &format!("put leader a --lease {lease}"));
    let mirror = Terminal::run(
        &source,
        &format!("exec $Q make-mirror {}", copy.place.endpoint),
    );
    let holds = |keys: &str| (out(&copy, "get leader") == keys).then_some(());
    eventually("the copy", async || holds("leader\na\n")).await;
    // This has the same effect as an outage that outlasts the TTL.
    let leases = out(&copy, "lease list");
    out(
        &copy,
        &format!("lease revoke {}", leases.lines().last().unwrap()),
    );
    eventually("the second copy", async || holds("leader\na\n")).await;
    drop(mirror);
    eventually("the expiry", async || holds("")).await;
}

#[test]
fn check_datascale_reports_memory_and_removes_only_its_keys() {
    let server = Server::started(&[]);
    let mut check = server.client();
    check.args(["check", "datascale", "--prefix", "app/"]);
    let mut check = check.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(check.stdout.take().unwrap()).lines();
    has(&lines.next().unwrap().unwrap(), "Start data scale check");
    signal(&check, Signal::STOP);
    out(&server, "put app/mine v");
    signal(&check, Signal::CONT);
    has(
        &lines.next().unwrap().unwrap(),
        "PASS: Approximate system memory",
    );
    assert!(check.wait().unwrap().success());
    assert_eq!(out(&server, "ls app/"), "app/mine\n");
}

#[test]
fn defrag_succeeds_only_when_the_member_has_finished() {
    let server = Server::started(&[]);
    for key in 0..20 {
        let value = String::from_iter((0..500_000).map(|_| rand::random_range('a'..='z')));
        assert!(
            server
                .txn(&format!("\nput {key} {value}\n\n\n"))
                .status
                .success()
        );
    }
    // Which of these timeouts is too short depends on the machine.
    for timeout in ["20ms", "60ms", "200ms", "600ms"] {
        let output = server
            .client()
            .args(["defrag", "--command-timeout", timeout])
            .output()
            .unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        match output.status.code().unwrap() {
            0 => has(&server.page("/metrics"), "\netcd_disk_defrag_inflight 0"),
            6 => has(&said, "continues in the background"),
            _ => has(&said, "Failed to defragment"),
        }
    }
    let mut patient = server.client();
    let output = patient
        .env_remove("ETCDCTL_COMMAND_TIMEOUT")
        .arg("defrag")
        .output()
        .unwrap();
    assert!(output.stdout.starts_with(b"Finished"), "{output:?}");
}

#[test]
fn first_mistakes_get_hints_and_units_are_understood() {
    let server = Server::started(&["--quota-backend-bytes=1GiB"]);
    out(&server, "put app/color blue --max-request-bytes 1KiB");
    has(&Terminal::screen(&server, "$Q get app/"), "Add --prefix");
    assert_eq!(out(&server, "get app/"), "");
    has(&out(&server, "lease grant 1d"), "TTL(86400s)");
    out(&server, "lock --ttl 1m jobs true");
    has(
        &err(&server, "txn", 3),
        "Error: EOF\nHint: nothing was sent",
    );
    has(&err(&server, "--name n1", 1), "`quorate serve --name ");
    assert!(!err(&server, "get a --name n1", 1).contains("serve"));
    has(&out(&server, "--help"), "snapshot rescue");
    for path in ["/v2", "/v2/machines"] {
        has(&server.page(path), "only etcd's v3 API");
    }
}

#[test]
fn deleting_a_range_or_everything_needs_a_confirmation() {
    let server = Server::started(&[]);
    symlink(BINARY, server.place.data_dir.with_file_name("etcdctl")).unwrap();
    let fill = || assert!(server.txn("\nput a 1\nput b 1\n\n\n").status.success());
    for words in ["a c", "--prefix ''", "--from-key ''"] {
        fill();
        let script = Terminal::screen(
            &server,
            &format!("$Q del {words} < /dev/null; echo exit $?"),
        );
        has(&script, "Add --range to confirm\nexit 128");
        assert_eq!(
            server.txn(&format!("\n\ndel {words}\n\n")).status.code(),
            Some(128)
        );
        for (answer, code, left) in [("\r", 5, "a\nb\n"), ("y\r", 0, "")] {
            let mut terminal =
                Terminal::run(&server, &format!("$Q del {words}; echo exit $?; read line"));
            let question = terminal.expect("[y/N]");
            has(&question, "This deletes 2 keys");
            has(&question, &server.place.endpoint);
            terminal.press(answer);
            terminal.expect(&format!("exit {code}"));
            assert_eq!(out(&server, "ls"), left, "{words}");
        }
        fill();
        assert_eq!(
            Terminal::screen(&server, &format!("$Q del {words} --range")),
            "2\n"
        );
        fill();
        let screen = Terminal::screen(&server, &format!("~/etcdctl del {words}"));
        assert!(screen.ends_with("2\n"), "{screen}");
        assert_eq!(screen.starts_with("Warning: Keys between"), words == "a c");
    }
}

#[test]
fn deleting_a_range_asks_in_the_shell() {
    let server = Server::started(&[]);
    let mut shell = Terminal::run(&server, "$Q shell");
    shell.expect(PROMPT);
    for text in ["del a c", "txn\n\ndel a c\n\n\n"] {
        server.txn("\nput a 1\nput b 1\nput c 1\n\n\n");
        for (answer, left) in [("\r", "a\nb\nc\n"), ("y\r", "c\n")] {
            shell.press(&format!("\x1b[200~{text}\x1b[201~\r"));
            has(&shell.expect("[y/N]"), "This deletes 2 keys");
            shell.press(answer);
            shell.expect(PROMPT);
            assert_eq!(out(&server, "ls"), left, "{text}");
        }
    }
}

#[test]
fn a_backup_streams_into_pipes_and_descriptors() {
    let server = Server::started(&[]);
    out(&server, "put a 1");
    // Use a link of our own instead of `/dev/stdout`, because a faulty client would replace the link with a file.
    let stdout = server.place.data_dir.with_file_name("stdout");
    symlink("/proc/self/fd/1", stdout).unwrap();
    for line in [
        "$Q snapshot save - 2>&1 | cat > copy",
        "$Q snapshot save stdout > copy && test -L stdout",
        "echo pw | $Q snapshot save stdout --user me | cat > copy",
        "$Q snapshot save /dev/fd/3 3> copy",
        "mkfifo pipe; cat pipe > copy & $Q snapshot save pipe && test -p pipe && wait",
    ] {
        let line = format!("cd; rm -f copy; {line} && $Q snapshot status copy -w json");
        has(&Terminal::screen(&server, &line), r#""revision":2"#);
    }
    has(
        &Terminal::screen(&server, "cd; $Q snapshot save -"),
        "on a terminal",
    );
    let full = "cd; $Q snapshot save - > /dev/full; echo exit $?";
    has(&Terminal::screen(&server, full), "exit 5");
}

#[test]
fn a_backup_of_an_emptied_cluster_keeps_the_one_that_it_replaces() {
    let (full, empty) = (Server::started(&[]), Server::started(&[]));
    out(&full, "put a 1");
    for format in ["quorate", "etcd"] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("b.db").display().to_string();
        for server in [&full, &full, &empty, &empty] {
            let save = ["snapshot", "save", "--format", format, &file];
            assert!(
                server
                    .client()
                    .args(save)
                    .output()
                    .unwrap()
                    .status
                    .success()
            );
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
        let kept = out(&full, &format!("snapshot status {file}.revision-2 -w json"));
        has(&kept, r#""totalKey":1"#);
    }
}

#[tokio::test]
async fn a_canceled_backup_leaves_nothing_behind() {
    let server = Server::started(&[]);
    server.signal(Signal::STOP);
    let dir = tempfile::tempdir().unwrap();
    let files = || dir.path().read_dir().unwrap().count();
    for (timeout, signal) in [
        ("300ms", None),
        ("5m", Some(Signal::HUP)),
        ("5m", Some(Signal::INT)),
        ("5m", Some(Signal::TERM)),
    ] {
        // Restore the default signal actions. A suite that runs in the background ignores some signals, and the client
        // would too.
        let mut client = command("/usr/bin/env".as_ref());
        client.args([
            "--default-signal",
            BINARY,
            "--endpoints",
            &server.place.endpoint,
        ]);
        client.args(["snapshot", "save", "backup", "--command-timeout", timeout]);
        let mut client = client.current_dir(&dir).spawn().unwrap();
        if let Some(signal) = signal {
            eventually("the partial file", async || (files() == 1).then_some(())).await;
            self::signal(&client, signal);
        }
        eventually("the client to exit", async || client.try_wait().unwrap()).await;
        assert_eq!((client.wait().unwrap().code(), files()), (Some(5), 0));
    }
}

#[test]
fn help_lists_every_command() {
    let output = |word| {
        let output = command(Path::new(BINARY)).arg(word).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    // A line such as `quorate lease grant|revoke` stands for `quorate-lease-grant` and more, as the man pages are named.
    let (help, mut listed) = (output("--help"), vec!["quorate".to_owned()]);
    let (_, usage) = help.split_once("Usage:").unwrap();
    for line in usage.lines().filter_map(|it| it.strip_prefix("  quorate ")) {
        let mut words = line.split(' ');
        let (commands, below) = (words.next().unwrap(), words.next().unwrap_or(""));
        for name in commands.split('|') {
            listed.push(format!("quorate-{name}"));
            listed.extend(below.split('|').map(|it| format!("quorate-{name}-{it}")));
        }
    }
    let pages = output("manual");
    has(&pages, "quorate-quota-set\n");
    let all = pages.lines().chain(["quorate-dev", "quorate-init"]);
    let missing = Vec::from_iter(all.filter(|page| !listed.iter().any(|it| it == page)));
    assert_eq!(missing, [""; 0]);
}

#[test]
fn command_of_a_watch_gets_its_events_revision_and_any_value() {
    let server = Server::started(&[]);
    let dir = server.place.data_dir.parent().unwrap();
    // The longest value that fits in the variable.
    let longest = (128 << 10) - "ETCD_WATCH_VALUE=\"\"\0".len();
    let values = [
        b"a\0\xff\n".to_vec(),
        vec![b'v'; longest],
        vec![b'v'; longest + 1],
        vec![0; 200_000],
    ];
    for value in &values {
        std::fs::write(dir.join("value"), value).unwrap();
        let input = std::fs::File::open(dir.join("value")).unwrap();
        let put = server.client().args(["put", "k"]).stdin(input).output();
        assert!(put.unwrap().status.success());
    }
    server.text(&["del", "k"]);
    let script = "r=$ETCD_WATCH_EVENT_REVISION; cat > $r; echo $r $ETCD_WATCH_REVISION ${#ETCD_WATCH_VALUE} >> seen
                  test $r != 6";
    let mut watch = server.client();
    watch.args(["watch", "k", "--rev=1", "--", "sh", "-c", script]);
    let said = String::from_utf8(watch.current_dir(dir).output().unwrap().stderr).unwrap();
    has(&said, "error (exit status 1)");
    assert_eq!(said.matches("too large").count(), 2, "{said}");
    let seen = std::fs::read_to_string(dir.join("seen")).unwrap();
    let lengths = [13, longest + 2, 0, 0, 2];
    assert_eq!(seen.lines().count(), lengths.len(), "{seen}");
    for ((revision, line), length) in (2..).zip(seen.lines()).zip(lengths) {
        let numbers = Vec::from_iter(line.split(' ').map(|it| it.parse::<usize>().unwrap()));
        assert_eq!([numbers[0], numbers[2]], [revision, length]);
        assert!(numbers[1] >= revision, "{line}");
        let input = std::fs::read(dir.join(revision.to_string())).unwrap();
        let expected = values.get(revision - 2).map_or(&[][..], Vec::as_slice);
        assert!(input == expected, "wrong input at revision {revision}");
    }
}
