//! `quorate init`: real members run from its folders, and its steps work as printed.

use crate::harness::process::{BINARY, TIMEOUT, command, free_port};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn shell(dir: &Path, script: &str) -> Command {
    let programs = Path::new(BINARY).parent().unwrap().display();
    let mut shell = command(Path::new("/bin/sh"));
    shell.env("PATH", format!("{programs}:/usr/bin:/bin"));
    shell.current_dir(dir).args(["-ec", script]);
    shell
}

#[test]
fn the_printed_steps_give_a_cluster_with_tls_users_and_an_encrypted_archive() {
    let dir = tempfile::tempdir().unwrap();
    let run = |script: &str| {
        let output = shell(dir.path(), script).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    };
    let names = ["n1", "n2", "n3"];
    let members = names.map(|name| format!("{name}=127.0.0.1:{}:{}", free_port(), free_port()));
    let printed = run(&format!(
        r#"mkdir archive; quorate init {} --archive "file://$PWD/archive""#,
        members.join(" ")
    ))
    .unwrap();
    // An editor saves one file with Windows line ends.
    run(r"sed -i 's/$/\r/' quorate-cluster/members/n2/settings").unwrap();
    let _running = names.map(|name| {
        let script = format!("exec sh quorate-cluster/members/{name}/serve.sh");
        Running(
            shell(dir.path(), &script)
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        )
    });
    let steps = printed
        .lines()
        .filter_map(|it| it.trim().strip_prefix("$ "));
    let [load, doctor, enable_users] = Vec::from_iter(steps)[..] else {
        panic!("{printed}");
    };
    // Use one member, because the others may learn only a moment later that authentication is enabled.
    let first = "ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS%%,*}";
    let as_root = |script: &str| run(&format!("{load}; {first}; {script}"));
    let deadline = Instant::now() + TIMEOUT;
    while let Err(report) = as_root(doctor) {
        assert!(Instant::now() < deadline, "{report}");
        std::thread::sleep(Duration::from_millis(100));
    }
    as_root(enable_users).unwrap();
    as_root("quorate put k v").unwrap();

    run("quorate init --add-member n4=127.0.0.4").unwrap();
    let restore = r#"quorate snapshot restore "file://$PWD/archive""#;
    let key = "--archive-key-file quorate-cluster/members/n4/archive.key";
    while let Err(report) = run(&format!("{restore} {key} --data-dir with-key")) {
        assert!(Instant::now() < deadline + TIMEOUT, "{report}");
        std::thread::sleep(Duration::from_millis(100));
    }
    let refused = run(restore).unwrap_err();
    assert!(refused.contains("encrypted"), "{refused}");

    run("quorate init --add-client app").unwrap();
    let as_app = format!(". quorate-cluster/clients/app/env; {first}; quorate put k v");
    let denied = run(&as_app).unwrap_err();
    assert!(denied.contains("permission denied"), "{denied}");
    let lease = format!(". quorate-cluster/clients/app/env; {first}; quorate lease");
    for call in [
        "grant 60",
        "list",
        "revoke 1",
        "timetolive 1",
        "keep-alive --once 1",
    ] {
        let denied = run(&format!("{lease} {call}")).unwrap_err();
        assert!(denied.contains("permission denied"), "{call}: {denied}");
    }
    as_root("quorate user add app --no-password").unwrap();
    run(&format!("{lease} grant 60")).unwrap();
}
