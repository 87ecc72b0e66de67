//! `quorate init`: real members run from its folders, and its steps work as printed.

use crate::bootstrap::joining::roles;
use crate::harness::process::{BINARY, TIMEOUT, command, etcd, free_port};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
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

/// A cluster's folder, and the administrator's shell.
struct Site(tempfile::TempDir);

impl Site {
    const LOAD: &str = ". quorate-cluster/clients/root/env";

    fn address(name: &str) -> String {
        format!("{name}=127.0.0.1:{}:{}", free_port(), free_port())
    }

    fn run(&self, script: &str) -> Result<String, String> {
        run_in(self.0.path(), &format!("{}; {script}", Self::LOAD))
    }

    fn spawn(&self, script: &str) -> Running {
        Running(shell(self.0.path(), script).spawn().unwrap())
    }

    fn start(&self, name: &str) -> Running {
        self.spawn(&format!(
            "exec sh quorate-cluster/members/{name}/serve.sh 2>> {name}.log"
        ))
    }

    /// Repeats `script` until it succeeds with an output that is `wanted`.
    #[track_caller]
    fn wait(&self, script: &str, is_wanted: impl Fn(&str) -> bool) {
        let deadline = Instant::now() + TIMEOUT * 2;
        loop {
            let output = self.run(script);
            if output.as_deref().is_ok_and(&is_wanted) {
                return;
            }
            let logs = || self.run("tail -n 15 ./*.log").unwrap();
            assert!(
                Instant::now() < deadline,
                "{script}: {output:?}\n{}",
                logs()
            );
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    #[track_caller]
    fn wait_for_roles(&self, expected: &str) {
        self.wait("quorate member list 2> /dev/null", |it| {
            roles(it) == expected
        });
    }

    fn add_replica(&self, name: &str) -> Running {
        let add = format!(
            "quorate init --add-member {} --replica",
            Self::address(name)
        );
        self.run(&add).unwrap();
        self.start(name)
    }

    /// Returns the keys whose writes were acknowledged.
    fn write_until(&self, is_done: &AtomicBool) -> Vec<String> {
        let numbers = (0..).take_while(|_| !is_done.load(Ordering::SeqCst));
        let keys = numbers.map(|number: u32| format!("shop/{number:05}"));
        let put = |key: &String| self.run(&format!("quorate put {key} v")).is_ok();
        keys.filter(put).collect()
    }
}

/// Sets its flag when it is dropped, so that a failed test doesn't wait for its writer forever.
struct Done<'a>(&'a AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
#[ignore = "slow"]
fn every_machine_is_replaced_under_load_and_the_archive_still_restores_by_itself() {
    let site = Site(tempfile::tempdir().unwrap());
    let create = format!(
        r#"mkdir archive; quorate init {} --archive "file://$PWD/archive"
        printf 'QUORATE_%s\n' REPLACE_AFTER=3s REMOVE_AFTER=6s ARCHIVE_AUTO_RESTORE=true | tee -a quorate-cluster/members/*/settings"#,
        ["n1", "n2", "n3"].map(Site::address).join(" ")
    );
    run_in(site.0.path(), &create).unwrap();
    let mut machines = Vec::from(["n1", "n2", "n3"].map(|it| site.start(it)));
    site.wait("quorate endpoint health", |_| true);
    let users = "quorate user add root --interactive=false < quorate-cluster/clients/root/password
        quorate auth enable; quorate quota set shop/ 5MB; quorate init --add-client guest";
    site.run(users).unwrap();
    // These two know only the first three machines.
    let follow = |words: &str| {
        site.spawn(&format!(
            "{}; exec quorate --follow-members {words}",
            Site::LOAD
        ))
    };
    let mut holder = follow("lock --ttl 30 deploy > lock");
    let watcher = follow("watch --prefix shop/ --rev 1 > watched");
    site.wait("cat lock", |it| it.starts_with("deploy/"));

    let is_done = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let (writer, done) = (scope.spawn(|| site.write_until(&is_done)), Done(&is_done));
        for (name, with_spare, after_death) in [
            ("n4", "n1 n2 n3 (n4)", "(n1) n2 n3 n4"),
            ("n5", "n2 n3 n4 (n5)", "(n2) n3 n4 n5"),
            ("n6", "n3 n4 n5 (n6)", "(n3) n4 n5 n6"),
        ] {
            machines.push(site.add_replica(name));
            site.wait_for_roles(with_spare);
            drop(machines.remove(0));
            site.wait_for_roles(after_death);
        }
        machines.push(site.add_replica("n7"));
        site.wait_for_roles("n4 n5 n6 (n7)");
        drop(done);
        writer.join().unwrap()
    });
    assert!(written.len() > 10, "{written:?}");
    site.wait("quorate put shop/last v", |_| true);
    let keys = |text: &str| {
        Vec::from_iter(
            text.lines()
                .filter(|it| it.starts_with("shop/"))
                .map(str::to_owned),
        )
    };
    let list = "quorate get --prefix shop/ --keys-only";
    let stored = keys(&site.run(list).unwrap());
    assert!(written.iter().all(|it| stored.contains(it)));
    site.wait("cat watched", |it| {
        // A put that was repeated after an unknown outcome has two events.
        let mut watched = keys(it);
        watched.dedup();
        watched == stored
    });
    assert!(holder.0.try_wait().unwrap().is_none());
    let locks = site
        .run("quorate get --prefix deploy/ --keys-only")
        .unwrap();
    assert_eq!(
        locks.lines().next(),
        site.run("cat lock").unwrap().lines().next()
    );

    site.run(r#"quorate archive base "file://$PWD/archive""#)
        .unwrap();
    drop((machines, holder, watcher));
    site.run("rm -r quorate-cluster/members/*/*.etcd").unwrap();
    let _machines = ["n4", "n5", "n6", "n7"].map(|it| site.start(it));
    site.wait_for_roles("n4 n5 n6 (n7)");
    site.wait(list, |it| keys(it) == stored);
    site.wait("quorate quota list", |it| it.contains("shop/"));
    let denied = site.run(&format!(". quorate-cluster/clients/guest/env; {list}"));
    assert!(denied.unwrap_err().contains("permission denied"));
}

#[test]
#[ignore = "slow"]
fn a_machine_with_a_revoked_certificate_cannot_join() {
    let site = Site(tempfile::tempdir().unwrap());
    let script = format!(
        "quorate init {}; quorate init --add-member {} --replica
        cp -r quorate-cluster/members/n2 stolen; quorate init --revoke n2",
        Site::address("n1"),
        Site::address("n2")
    );
    run_in(site.0.path(), &script).unwrap();
    let _first = site.start("n1");
    site.wait("quorate endpoint health", |_| true);
    let _stolen = site.spawn("exec sh stolen/serve.sh 2> stolen.log");
    site.wait("cat n1.log", |it| {
        it.contains("rejected connection on peer endpoint")
    });
    let _third = site.add_replica("n3");
    site.wait_for_roles("n1 (n3)");
}

#[test]
#[ignore = "slow"]
fn a_founder_that_has_become_a_replica_joins_after_an_automatic_restore() {
    let (site, names) = (Site(tempfile::tempdir().unwrap()), ["n1", "n2", "n3"]);
    let create = format!(
        r#"mkdir archive; quorate init {} --archive "file://$PWD/archive"
        echo QUORATE_ARCHIVE_AUTO_RESTORE=true | tee -a quorate-cluster/members/*/settings"#,
        names.map(Site::address).join(" ")
    );
    run_in(site.0.path(), &create).unwrap();
    let machines = names.map(|it| site.start(it));
    site.wait("quorate member demote n3 || :; quorate member list", |it| {
        it.lines().any(|it| it.ends_with(", true"))
    });
    site.run(r#"quorate archive base "file://$PWD/archive""#)
        .unwrap();
    drop(machines);
    site.run("rm -r quorate-cluster/members/*/*.etcd").unwrap();
    let _machines = names.map(|it| site.start(it));
    site.wait_for_roles("n1 n2 (n3)");
}
