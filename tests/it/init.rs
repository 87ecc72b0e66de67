//! `quorate init`: real members run from its folders, and its steps work as printed.

use crate::harness::process::{BINARY, TIMEOUT, command, etcd, free_port};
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

/// Returns the script's output, as an error if it fails.
fn run_in(dir: &Path, script: &str) -> Result<String, String> {
    let output = shell(dir, script).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    match output.status.success() {
        true => Ok(text),
        false => Err(text),
    }
}

/// A sole member's folder, in which `app` is revoked. `revoked` has its last certificate, and `unrecorded` has one for
/// the same key from a copy of the folder.
fn folder_with_revoked_client() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let script = format!(
        "quorate init n1=127.0.0.1:{}:{}; quorate init --add-client app
        cp -r quorate-cluster/clients/app revoked; cp -r quorate-cluster copy
        quorate init --renew app --dir copy; mv copy/clients/app unrecorded
        quorate init --revoke app; quorate init --add-client app",
        free_port(),
        free_port()
    );
    run_in(dir.path(), &script).unwrap();
    dir
}

/// Starts the member with this script, and checks that it admits the new `app`, but none of `rejected`.
fn check_revocation(dir: &Path, script: &str, rejected: &[&str]) {
    let _running = Running(shell(dir, script).stderr(Stdio::null()).spawn().unwrap());
    let put = |folder: &str| {
        let files = format!("ETCDCTL_CERT={folder}/client.crt ETCDCTL_KEY={folder}/client.key");
        let put = "quorate put k v --command-timeout 2s";
        run_in(
            dir,
            &format!(". quorate-cluster/clients/root/env; {files} {put}"),
        )
    };
    let deadline = Instant::now() + TIMEOUT;
    while let Err(report) = put("quorate-cluster/clients/app") {
        assert!(Instant::now() < deadline, "{report}");
        std::thread::sleep(Duration::from_millis(100));
    }
    for folder in rejected {
        put(folder).expect_err(folder);
    }
}

#[test]
fn a_revoked_key_is_rejected_with_a_certificate_that_the_folder_never_saw() {
    let dir = folder_with_revoked_client();
    let script = "exec sh quorate-cluster/members/n1/serve.sh";
    check_revocation(dir.path(), script, &["revoked", "unrecorded"]);
}

#[test]
#[ignore = "needs etcd"]
fn etcd_obeys_the_lists_once_they_are_converted_as_the_manual_says() {
    let dir = folder_with_revoked_client();
    let page = include_str!("../../docs/moving-from-etcd.md");
    let convert = page.lines().filter_map(|it| it.strip_prefix("$ "));
    let convert = Vec::from_iter(convert.filter(|it| it.starts_with("openssl crl"))).join("\n");
    let script = format!(
        "cd quorate-cluster/members/n1; {convert}
        sed 's,/etc/quorate,.,; s/[.]crl$/.der/' settings > for-etcd; set -a; . ./for-etcd; exec {}",
        quorate_base::shell::word(etcd().to_str().unwrap())
    );
    check_revocation(dir.path(), &script, &["revoked"]);
}

#[test]
fn the_printed_steps_give_a_cluster_with_tls_users_and_an_encrypted_archive() {
    let dir = tempfile::tempdir().unwrap();
    let run = |script: &str| run_in(dir.path(), script);
    let names = ["n1", "n2", "n3"];
    let members = names.map(|name| format!("{name}=127.0.0.1:{}:{}", free_port(), free_port()));
    let printed = run(&format!(
        r#"mkdir archive; quorate init {} --archive "file://$PWD/archive""#,
        members.join(" ")
    ))
    .unwrap();
    assert!(printed.contains("/ui/") && printed.contains("QUORATE_UI=write"));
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
