//! A member from `quorate init`, whose revocation lists are missing, older or from a stranger.

use crate::doctor::{finding, wait_for};
use crate::harness::eventually;
use crate::harness::process::{BINARY, command, free_port};
use serde_json::Value;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// The member runs from a copy of its folder in `machine`.
struct Site {
    dir: TempDir,
    member: Option<Child>,
}

impl Drop for Site {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Site {
    fn new(names: &[&str]) -> Self {
        let mut site = Self {
            dir: tempfile::tempdir().unwrap(),
            member: None,
        };
        let members = names
            .iter()
            .map(|it| format!("{it}=127.0.0.1:{}:{}", free_port(), free_port()));
        site.run(&format!(
            "quorate init {}",
            Vec::from_iter(members).join(" ")
        ));
        site.run("cp -r quorate-cluster/members/n1 machine");
        site.restart();
        site
    }

    fn shell(&self, script: &str) -> Command {
        let programs = Path::new(BINARY).parent().unwrap().display();
        let mut shell = command(Path::new("/bin/sh"));
        shell.env("PATH", format!("{programs}:/usr/bin:/bin"));
        shell.current_dir(self.dir.path()).args(["-ec", script]);
        shell
    }

    fn run(&self, script: &str) {
        let output = self.shell(script).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn stop(&mut self) {
        if let Some(mut member) = self.member.take() {
            member.kill().ok();
            member.wait().ok();
        }
    }

    fn restart(&mut self) {
        self.stop();
        let mut serve = self.shell(r#"exec sh machine/serve.sh --data-dir "$PWD/data""#);
        self.member = Some(serve.stderr(Stdio::null()).spawn().unwrap());
    }

    /// Waits until these are all the findings about revocations, and returns the diagnosis.
    async fn finds(&self, kinds: &[&str]) -> Value {
        let mut doctor = self.shell(r#". quorate-cluster/clients/root/env; quorate doctor "$@""#);
        doctor.arg("sh");
        let has_them = |report: &Value| {
            let all = report["findings"].as_array().unwrap().iter();
            let all = all.filter_map(|it| it["kind"].as_str());
            report["members"][0]["role"] == "leader"
                && all
                    .filter(|it| it.starts_with("revocation"))
                    .eq(kinds.iter().copied())
        };
        wait_for(doctor, has_them).await.0
    }

    /// What the client in this folder gets for a call.
    fn answer(&self, folder: &str) -> String {
        let files = format!(
            "ETCDCTL_CACERT={folder}/client-ca.crt ETCDCTL_CERT={folder}/client.crt ETCDCTL_KEY={folder}/client.key"
        );
        let script = format!(". ./endpoints; {files} quorate put k v 2>&1");
        String::from_utf8(self.shell(&script).output().unwrap().stdout).unwrap()
    }

    async fn answers(&self, folder: &str, text: &str) {
        eventually(text, async || {
            self.answer(folder).contains(text).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn revocation_is_checked_and_outlasts_an_older_list_until_it_is_taken_back() {
    let mut site = Site::new(&["n1"]);
    site.run("quorate init --add-client app; cp -r quorate-cluster/clients/app leaked; cp leaked/env endpoints");
    site.run("cp machine/client.crl older.crl; quorate init --revoke app");
    site.finds(&["revocations-outdated"]).await;
    site.answers("leaked", "OK").await;

    site.run("cp quorate-cluster/members/n1/client.crl machine");
    site.finds(&[]).await;
    site.answers("leaked", "revoked").await;
    let record = site.dir.path().join("data/member/revoked-client");
    eventually("the record", async || record.exists().then_some(())).await;

    site.run("cp older.crl machine/client.crl");
    site.finds(&["revocations-kept"]).await;
    site.restart();
    site.finds(&["revocations-kept"]).await;
    site.answers("leaked", "revoked").await;

    std::fs::remove_file(record).unwrap();
    site.restart();
    site.answers("leaked", "OK").await;
}

/// Returns a member that keeps the revocation of the client in `leaked`, although its list lacks it.
async fn with_kept_revocation() -> Site {
    let site = Site::new(&["n1"]);
    site.run("quorate init --add-client app; cp -r quorate-cluster/clients/app leaked; cp leaked/env endpoints");
    site.run("cp machine/client.crl older.crl; quorate init --revoke app");
    site.run("cp quorate-cluster/members/n1/client.crl machine");
    site.answers("leaked", "revoked").await;
    let record = site.dir.path().join("data/member/revoked-client");
    eventually("the record", async || record.exists().then_some(())).await;
    site.run("cp older.crl machine/client.crl");
    site.finds(&["revocations-kept"]).await;
    site
}

#[tokio::test]
async fn member_that_is_restored_in_place_keeps_its_revocations() {
    let mut site = with_kept_revocation().await;
    site.run(". quorate-cluster/clients/root/env; quorate snapshot save backup.db");
    site.stop();
    site.run("mv data old-1; quorate snapshot restore backup.db --data-dir data");
    site.restart();
    site.answers("leaked", "revoked").await;
    let record = site.dir.path().join("data/member/revoked-client");
    eventually("the record", async || record.exists().then_some(())).await;
}

#[tokio::test]
async fn backups_bring_their_revocations_to_a_new_disk() {
    let mut site = with_kept_revocation().await;
    site.run(
        ". quorate-cluster/clients/root/env; quorate snapshot save own.db
         quorate snapshot save --format etcd etcd.db",
    );
    site.stop();
    site.run("quorate snapshot rescue rescued.db data");
    for file in ["own.db", "etcd.db", "rescued.db"] {
        site.stop();
        site.run(&format!(
            "rm -r data; quorate snapshot restore {file} --data-dir data"
        ));
        site.restart();
        site.finds(&["revocations-kept"]).await;
        site.answers("leaked", "revoked").await;
    }
}

#[tokio::test]
async fn archive_brings_revocations_that_are_newer_than_the_restored_data() {
    let mut site = Site::new(&["n1"]);
    let bucket = site.dir.path().join("bucket");
    let url = format!("file://{}", bucket.display());
    site.run("mkdir bucket; cp machine/settings plain");
    let archived =
        format!("cp plain machine/settings; echo QUORATE_ARCHIVE={url} >> machine/settings");
    site.run(&archived);
    site.run("quorate init --add-client app; cp -r quorate-cluster/clients/app leaked; cp leaked/env endpoints");
    site.restart();
    site.answers("leaked", "OK").await;
    let exists = async |pattern: &str| {
        let mut list = site.shell(&format!("ls {pattern}"));
        let exists = async || list.output().unwrap().status.success().then_some(());
        eventually(pattern, exists).await;
    };
    exists("bucket/*/*/base").await;
    site.run(". quorate-cluster/clients/root/env; quorate snapshot save earlier.db");
    site.run("cp machine/client.crl older.crl; quorate init --revoke app");
    // This link to itself makes every survey fail, and the revocation must not wait for one.
    site.run("for file in bucket/*/origin.json; do ln -s proof ${file%/*}/proof; done");
    site.run("cp quorate-cluster/members/n1/client.crl machine");
    exists("bucket/notices/revoked-*").await;
    site.run("rm bucket/*/proof");
    for restore in [
        format!("cp plain machine/settings; quorate snapshot restore {url} --data-dir data"),
        format!("{archived}; echo QUORATE_ARCHIVE_AUTO_RESTORE=true >> machine/settings"),
        format!("{archived}; quorate snapshot restore earlier.db --data-dir data"),
        format!(
            "cp plain machine/settings; quorate snapshot restore earlier.db --archive {url} --data-dir data"
        ),
    ] {
        site.stop();
        site.run(&format!(
            "rm -r data; cp older.crl machine/client.crl; {restore}"
        ));
        site.restart();
        site.finds(&["revocations-kept"]).await;
        site.answers("leaked", "revoked").await;
    }
}

#[tokio::test]
async fn member_that_is_restored_during_an_outage_gets_the_archives_revocations_afterward() {
    let mut site = Site::new(&["n1"]);
    let bucket = site.dir.path().join("bucket");
    site.run(&format!(
        "mkdir bucket; echo QUORATE_ARCHIVE=file://{} >> machine/settings",
        bucket.display()
    ));
    site.run("quorate init --add-client app; cp -r quorate-cluster/clients/app leaked; cp leaked/env endpoints");
    site.restart();
    site.answers("leaked", "OK").await;
    let exists = async |pattern: &str| {
        let mut list = site.shell(&format!("ls {pattern}"));
        let exists = async || list.output().unwrap().status.success().then_some(());
        eventually(pattern, exists).await;
    };
    exists("bucket/*/*/base").await;
    site.run(". quorate-cluster/clients/root/env; quorate snapshot save earlier.db");
    site.run("cp machine/client.crl older.crl; quorate init --revoke app");
    site.run("cp quorate-cluster/members/n1/client.crl machine");
    exists("bucket/notices/revoked-*").await;
    site.stop();
    site.run("rm -r data; cp older.crl machine/client.crl; mv bucket away");
    site.run("quorate snapshot restore earlier.db --data-dir data");
    site.restart();
    site.answers("leaked", "OK").await;
    site.restart();
    site.run("test -e data/member/revocations-unread; mv away bucket");
    site.answers("leaked", "revoked").await;
    let mut is_read = site.shell("test ! -e data/member/revocations-unread");
    let is_read = async || is_read.output().unwrap().status.success().then_some(());
    eventually("the mark is removed", is_read).await;
}

#[tokio::test]
async fn member_that_joins_with_an_older_list_gets_the_revocations() {
    let site = with_kept_revocation().await;
    let (client, peer) = (free_port(), free_port());
    site.run(&format!(
        "quorate init --add-member n2=127.0.0.1:{client}:{peer}; cp -r quorate-cluster/members/n2 second
         cp older.crl second/client.crl; . quorate-cluster/clients/root/env
         quorate member add n2 --learner --peer-urls https://127.0.0.1:{peer} > added
         grep ^ETCD_ added >> second/settings
         echo export ETCDCTL_ENDPOINTS=https://127.0.0.1:{client} > endpoints"
    ));
    let mut serve = site.shell(r#"exec sh second/serve.sh --data-dir "$PWD/joined""#);
    let _second = Site {
        dir: tempfile::tempdir().unwrap(),
        member: Some(serve.stderr(Stdio::null()).spawn().unwrap()),
    };
    let record = site.dir.path().join("joined/member/revoked-client");
    eventually("the record", async || record.exists().then_some(())).await;
    site.answers("leaked", "revoked").await;
}

#[tokio::test]
async fn list_of_unknown_origin_is_critical_and_stops_no_member() {
    let mut site = Site::new(&["n1"]);
    site.finds(&[]).await;
    site.run("cp machine/peer.crl machine/client.crl");
    site.restart();
    let report = site.finds(&["revocation-list-unknown"]).await;
    assert_eq!(
        finding(&report, "revocation-list-unknown").unwrap()["severity"],
        "critical"
    );
    site.run("cp quorate-cluster/members/n1/client.crl machine");
    site.finds(&[]).await;
}

#[tokio::test]
async fn command_with_the_administrators_files_rejects_a_revoked_member() {
    let site = Site::new(&["n1", "n2", "n3"]);
    site.run(r#". quorate-cluster/clients/root/env; echo "export ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS%%,*}" > endpoints"#);
    site.run("quorate init --revoke n1");
    site.answers("quorate-cluster/clients/root", "certificate is revoked")
        .await;
}
