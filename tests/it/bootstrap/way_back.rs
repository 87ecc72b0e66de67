//! An upgrade from the last release can be taken back for a week. Every later feature must keep these tests passing.

use super::last_release::{self, initial_cluster, serve};
use crate::harness::authority::Authority;
use crate::harness::eventually;
use crate::harness::process::{BINARY, Place, Server, TIMEOUT, command, failure};
use quorate_store::mvcc::feature_level::{FLOOR, KNOWN, PREVIOUS};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Instant, SystemTime};

const WEEK_MS: u64 = 7 * 24 * 3600 * 1000;

fn now_ms() -> u64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    now.as_millis().try_into().unwrap()
}

fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn status_of(member: &Server) -> Value {
    let status = member.text(&["upgrade", "status", "-w", "json"]);
    status.parse().unwrap()
}

/// A cluster with TLS on both ports, users and an archive. It has addresses for a fourth member, which replaces one of
/// the first three.
struct Site {
    /// The feature level before the upgrade.
    level: u32,
    dir: tempfile::TempDir,
    flags: Vec<String>,
    client_flags: Vec<String>,
    endpoints: Vec<String>,
    peer_urls: Vec<String>,
}

impl Site {
    fn new(places: &[Place], level: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::new(dir.path(), "ca");
        let files = authority.issue("member", "", &["127.0.0.1"]);
        let (ca, cert, key) = (authority.file(), files.cert.display(), files.key.display());
        let archive = dir.path().join("archive");
        std::fs::create_dir(&archive).unwrap();
        let mut flags = vec![
            format!("--archive=file://{}", archive.display()),
            "--archive-interval=50ms".to_owned(),
            "--bcrypt-cost=4".to_owned(),
            "--undo-retention=1h".to_owned(),
            // Members then also get snapshots from the other release.
            "--snapshot-count=50".to_owned(),
        ];
        for port in ["", "peer-"] {
            flags.extend([
                format!("--{port}cert-file={cert}"),
                format!("--{port}key-file={key}"),
                format!("--{port}trusted-ca-file={}", ca.display()),
                format!("--{port}client-cert-auth"),
            ]);
        }
        Self {
            level,
            flags,
            client_flags: vec![
                format!("--cacert={}", ca.display()),
                format!("--cert={cert}"),
                format!("--key={key}"),
                "--user=root:secret".to_owned(),
            ],
            endpoints: Vec::from_iter(places.iter().map(|it| format!("https://{}", it.endpoint))),
            peer_urls: Vec::from_iter(places.iter().map(|it| it.peer_url.replace("http", "https"))),
            dir,
        }
    }

    fn member_flags(&self, number: usize) -> Vec<String> {
        let (listed, state) = match number {
            3 => ([0, 1, 3], "existing"),
            _ => ([0, 1, 2], "new"),
        };
        let cluster = listed.map(|it| format!("n{it}={}", self.peer_urls[it]));
        let (client_url, peer_url) = (&self.endpoints[number], &self.peer_urls[number]);
        let own = [
            format!("--name=n{number}"),
            format!("--initial-cluster={}", cluster.join(",")),
            format!("--initial-cluster-state={state}"),
            format!("--listen-client-urls={client_url}"),
            format!("--advertise-client-urls={client_url}"),
            format!("--listen-peer-urls={peer_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
        ];
        [&self.flags[..], &own].concat()
    }

    fn spawn(&self, program: &Path, number: usize, place: Place) -> (usize, Server) {
        let flags = self.member_flags(number);
        let flags = Vec::from_iter(flags.iter().map(String::as_str));
        (number, Server::spawn(serve(program), place, &flags))
    }

    fn switch(&self, (number, member): &mut (usize, Server), program: &Path) {
        let flags = self.member_flags(*number);
        let flags = Vec::from_iter(flags.iter().map(String::as_str));
        member.restart_with(serve(program), &flags);
        member.becomes_ready();
    }

    fn run(&self, program: &Path, words: &[&str]) -> Output {
        let mut client = command(program);
        client.args(words).args(&self.client_flags);
        client.arg(format!("--endpoints={}", self.endpoints.join(",")));
        client.arg("--command-timeout=30s").output().unwrap()
    }

    fn text(&self, words: &[&str]) -> String {
        succeeded(self.run(BINARY.as_ref(), words))
    }

    fn status(&self) -> Value {
        self.text(&["upgrade", "status", "-w=json"])
            .parse()
            .unwrap()
    }

    /// Repeats a command that a cluster refuses until all its members have been healthy for a moment.
    async fn change_members(&self, words: &[&str]) {
        let change = async || {
            self.run(BINARY.as_ref(), words)
                .status
                .success()
                .then_some(())
        };
        eventually("a healthy cluster", change).await;
    }

    /// Restores `source` with `program`, and returns the resulting sole member, which runs that program.
    fn restored(&self, program: &Path, source: &[&str]) -> Server {
        let place = Place::new();
        let mut restore = command(program);
        restore.args(["snapshot", "restore"]).args(source);
        restore.arg("--data-dir").arg(&place.data_dir);
        restore.arg(format!("--initial-cluster=default={}", place.peer_url));
        restore.args(["--initial-advertise-peer-urls", &place.peer_url]);
        succeeded(restore.output().unwrap());
        let member = Server::spawn(serve(program), place, &[]);
        member.becomes_ready();
        member
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }
}

/// Writes numbered keys, and repeats a write whose member was stopping.
#[derive(Default)]
struct Load {
    acknowledged: AtomicUsize,
    is_over: AtomicBool,
}

impl Load {
    fn run(&self, site: &Site) {
        while !self.is_over.load(SeqCst) {
            let (number, begun) = (self.acknowledged.load(SeqCst), Instant::now());
            let (key, value) = (format!("load/{number:06}"), "v".repeat(number % 7 * 1000));
            loop {
                let put = site.run(BINARY.as_ref(), &["put", &key, &value, "--ttl=3600"]);
                if put.status.success() {
                    break;
                }
                assert!(begun.elapsed() < TIMEOUT, "{key} failed for good: {put:?}");
            }
            self.acknowledged.fetch_add(1, SeqCst);
        }
    }

    /// Returns the number of acknowledged writes, once it has grown.
    async fn progresses(&self) -> usize {
        let before = self.acknowledged.load(SeqCst);
        let grown = async || Some(self.acknowledged.load(SeqCst)).filter(|it| *it > before + 2);
        eventually("more writes", grown).await
    }
}

/// Ends the load even if the test fails, so that its thread can be joined.
struct Ending<'a>(&'a Load);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

const LIST: [&str; 4] = ["get", "--prefix", "load/", "--keys-only"];

fn assert_has_writes(listing: &str, acknowledged: usize) {
    let keys = listing.split_whitespace().take(acknowledged);
    let expected = (0..acknowledged).map(|number| format!("load/{number:06}"));
    assert_eq!(Vec::from_iter(keys), Vec::from_iter(expected));
}

/// The complete objects under `dir`. An upload in progress has a temporary name that ends with `#` and a number.
fn objects(dir: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().contains('#') {
            continue;
        }
        match entry.file_type().unwrap().is_dir() {
            true => found.extend(objects(&entry.path())),
            false => drop(found.insert(entry.path())),
        }
    }
    found
}

/// Copies a consistent set of objects from an archive that is being written. Waits for two equal listings, because a
/// single listing could miss a new object and still show a later one.
async fn copy_live_archive(from: &Path, to: &Path) {
    let unchanged = async || Some(objects(from)).filter(|it| *it == objects(from));
    for object in eventually("two equal listings", unchanged).await {
        let copy = to.join(object.strip_prefix(from).unwrap());
        std::fs::create_dir_all(copy.parent().unwrap()).unwrap();
        std::fs::copy(object, copy).unwrap();
    }
}

/// Restores the archive with each program, and checks that it has all writes so far.
async fn assert_archive_restores(site: &Site, load: &Load, programs: &[&Path]) {
    let (acknowledged, url) = (
        load.progresses().await,
        format!("file://{}", site.path("archive")),
    );
    // This waits until the archive has the newest write.
    site.text(&["archive", "verify", &url]);
    for program in programs {
        // A restore from the original would tell the archive that the running cluster has been replaced.
        let copy = site.path("copy");
        std::fs::remove_dir_all(&copy).ok();
        copy_live_archive(site.path("archive").as_ref(), copy.as_ref()).await;
        let member = site.restored(program, &[&format!("file://{copy}")]);
        let listing = member.text(&[&LIST[..], &["--user=root:secret"]].concat());
        assert_has_writes(&listing, acknowledged);
    }
}

#[test]
#[ignore = "needs a released program"]
fn cluster_at_level_14_returns_to_7f174d5_with_every_write_until_the_upgrade_is_finished() {
    assert_returns_with_every_write(FLOOR);
}

#[test]
#[ignore = "needs a released program"]
fn cluster_at_level_15_returns_to_7f174d5_with_every_write_until_the_upgrade_is_finished() {
    assert_returns_with_every_write(PREVIOUS);
}

fn assert_returns_with_every_write(level: u32) {
    let places = Vec::from_iter((0..4).map(|_| Place::new()));
    let (site, load) = (Site::new(&places, level), Load::default());
    let cluster = initial_cluster(&site.peer_urls[..3]);
    for (number, place) in places.iter().enumerate().take(3) {
        let (name, peer_url) = (format!("n{number}"), &site.peer_urls[number]);
        last_release::prepare(level, &place.data_dir, &name, peer_url, &cluster);
    }
    let (old, mut places) = (last_release::program(), places.into_iter());
    let members = (0..3).zip(&mut places);
    let mut members =
        Vec::from_iter(members.map(|(number, place)| site.spawn(&old, number, place)));
    members.iter().for_each(|it| it.1.becomes_ready());
    site.text(&["user", "add", "root:secret"]);
    site.text(&["auth", "enable"]);
    std::thread::scope(|scope| {
        let _ending = Ending(&load);
        scope.spawn(|| load.run(&site));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.unwrap().block_on(async {
            let first_end = upgrade(&site, &load, &mut members).await;
            use_the_new_release(&site, &load, &mut members, places.next().unwrap()).await;
            assert_eq!(site.status()["rises_at_ms"], first_end);
            for member in &mut members {
                site.switch(member, &old);
                load.progresses().await;
            }
            assert_archive_restores(&site, &load, &[&old, BINARY.as_ref()]).await;
            upgrade(&site, &load, &mut members).await;
            hold_and_finish(&site, &load, &mut members).await;
        });
    });
    assert_has_writes(&site.text(&LIST), load.acknowledged.load(SeqCst));
}

/// Upgrades one member at a time. Returns the time, in Unix milliseconds, until which the upgrade can be taken back.
async fn upgrade(site: &Site, load: &Load, members: &mut [(usize, Server)]) -> u64 {
    let (last, others) = members.split_last_mut().unwrap();
    for member in others {
        site.switch(member, BINARY.as_ref());
        load.progresses().await;
    }
    let status = site.status();
    assert_eq!(
        (&status["level"], &status["rises_at_ms"]),
        (&site.level.into(), &Value::Null)
    );
    let commit = status["members"][2]["commit"].as_str().unwrap();
    assert!(commit.starts_with(last_release::COMMIT), "{status}");
    let (error, _) = failure(&site.run(BINARY.as_ref(), &["upgrade", "finish"]));
    assert!(
        error.contains(&format!("upgrade n{} first", last.0)),
        "{error}"
    );

    let before = now_ms();
    site.switch(last, BINARY.as_ref());
    load.progresses().await;
    let status = site.status();
    let end = status["rises_at_ms"].as_u64().unwrap();
    assert!(
        end >= before + WEEK_MS && end < now_ms() + WEEK_MS + 120_000,
        "{status}"
    );
    assert_eq!(status["level"], site.level);
    end
}

/// Takes a snapshot and replaces a member. The last release must be able to read all that this writes.
async fn use_the_new_release(
    site: &Site,
    load: &Load,
    members: &mut Vec<(usize, Server)>,
    place: Place,
) {
    let (old, new) = (last_release::program(), PathBuf::from(BINARY));
    let (acknowledged, backup) = (load.progresses().await, site.path("backup.db"));
    let mut save = command(&new);
    save.args([
        "snapshot",
        "save",
        &backup,
        "--endpoints",
        &site.endpoints[0],
    ]);
    succeeded(save.args(&site.client_flags).output().unwrap());
    for (restoring, running) in [(&old, &new), (&new, &old)] {
        let mut member = site.restored(restoring, &[&backup]);
        member.restart_with(serve(running), &[]);
        member.becomes_ready();
        let listing = member.text(&[&LIST[..], &["--user=root:secret"]].concat());
        assert_has_writes(&listing, acknowledged);
    }

    site.change_members(&["member", "remove", "n2"]).await;
    members.pop();
    site.change_members(&["member", "add", "n3", "--peer-urls", &site.peer_urls[3]])
        .await;
    members.push(site.spawn(&new, 3, place));
    members[2].1.becomes_ready();
    eventually("three voters", async || {
        let doctor = site.run(&new, &["doctor", "-w=json"]).stdout;
        let report: Value = serde_json::from_slice(&doctor).ok()?;
        let rows = report["members"].as_array()?;
        (rows.iter().filter(|it| it["votes"] == true).count() == 3).then_some(())
    })
    .await;
    assert_archive_restores(site, load, &[&old, &new]).await;
}

async fn hold_and_finish(site: &Site, load: &Load, members: &mut [(usize, Server)]) {
    site.text(&["upgrade", "hold"]);
    for member in &mut *members {
        site.switch(member, BINARY.as_ref());
    }
    let status = site.status();
    assert_eq!(
        (&status["level"], &status["is_held"]),
        (&site.level.into(), &true.into())
    );
    site.text(&["upgrade", "finish"]);
    load.progresses().await;
    assert_eq!(site.status()["level"], KNOWN);
    assert_archive_restores(site, load, &[BINARY.as_ref()]).await;
}

/// No other member sees the last release here.
#[test]
#[ignore = "needs a released program"]
fn sole_member_starts_a_new_week_after_a_return_to_7f174d5_and_keeps_it_across_restarts() {
    assert_return_starts_a_new_week(FLOOR);
    assert_return_starts_a_new_week(PREVIOUS);
}

fn assert_return_starts_a_new_week(level: u32) {
    let (old, mut member) = (last_release::program(), last_release::sole(level));
    let mut switch = |program: &Path| {
        member.restart_with(serve(program), &[]);
        member.becomes_ready();
        member.text(&["put", "k", "v"]);
        (program != old).then(|| status_of(&member)["rises_at_ms"].as_u64().unwrap())
    };
    let first = switch(BINARY.as_ref());
    assert_eq!(switch(BINARY.as_ref()), first);
    switch(&old);
    let before = now_ms();
    let end = switch(BINARY.as_ref()).unwrap();
    assert!(end >= before + WEEK_MS);

    let summary = status_of(&member)["summary"].as_str().unwrap().to_owned();
    assert!(member.text(&["doctor"]).contains(&summary));
    let metrics = member.page("/metrics");
    let rise = format!(
        "quorate_feature_level_rise_timestamp_seconds {}\n",
        end / 1000
    );
    let gauge = format!("\nquorate_feature_level {level}\n");
    assert!(
        metrics.contains(&gauge) && metrics.contains(&rise),
        "{metrics}"
    );
}

/// Restarts a sole member with `program`, and returns its level and whether that is on hold.
fn level_and_hold_under(member: &mut Server, program: &Path) -> (u32, bool) {
    member.restart_with(serve(program), &[]);
    member.becomes_ready();
    let status = status_of(member);
    let level = u32::try_from(status["level"].as_u64().unwrap()).unwrap();
    (level, status["is_held"].as_bool().unwrap())
}

#[test]
#[ignore = "needs a released program"]
fn hold_of_7f174d5_survives_an_upgrade_and_a_return() {
    let (old, new) = (last_release::program(), Path::new(BINARY));
    let mut member = last_release::sole(FLOOR);
    member.text(&["upgrade", "hold"]);
    for program in [new, old.as_path(), new] {
        assert_eq!(level_and_hold_under(&mut member, program), (FLOOR, true));
    }
    member.text(&["upgrade", "finish"]);
    assert_eq!(status_of(&member)["level"], KNOWN);
}

#[test]
#[ignore = "needs a released program"]
fn finished_hold_of_7f174d5_does_not_count_and_a_new_one_survives_a_return() {
    let (old, new) = (last_release::program(), Path::new(BINARY));
    let mut member = last_release::sole(FLOOR);
    member.text(&["upgrade", "hold"]);
    member.text(&["upgrade", "finish"]);
    assert_eq!(level_and_hold_under(&mut member, new), (PREVIOUS, false));
    member.text(&["upgrade", "hold"]);
    assert_eq!(level_and_hold_under(&mut member, &old), (PREVIOUS, false));
    assert_eq!(level_and_hold_under(&mut member, new), (PREVIOUS, true));
}

#[test]
#[ignore = "needs a released program"]
fn week_that_has_passed_under_7f174d5_does_not_shorten_the_next() {
    let mut member = last_release::sole(FLOOR);
    member.kill();
    let notes = member.place.data_dir.join("member/upgrade.json");
    std::fs::write(notes, r#"{"level": 15, "since_ms": 1, "is_held": false}"#).unwrap();
    let before = now_ms();
    member.spawn_again(serve(BINARY.as_ref()), &[]);
    member.becomes_ready();
    let status = status_of(&member);
    assert_eq!(status["level"], FLOOR);
    let end = status["rises_at_ms"].as_u64().unwrap();
    assert!(end >= before + WEEK_MS, "{status}");
}

/// Without the hold, a leader of the last release would raise the level to its own.
#[test]
#[ignore = "needs a released program"]
fn members_of_7f174d5_get_a_hold_at_level_14_and_are_not_asked_to_finish() {
    let (mut members, flags) = last_release::three(FLOOR);
    let [name, cluster] = &flags[0];
    members[0].restart_with(serve(BINARY.as_ref()), &[name, cluster]);
    members[0].becomes_ready();
    members[0].text(&["upgrade", "hold"]);
    for member in &members[1..] {
        let status = status_of(member);
        assert_eq!(status["supported_level"], PREVIOUS);
        assert_eq!(status["is_held"], true, "{status}");
    }
    let (error, _) = members[1].fails(&["upgrade", "finish"]);
    assert!(error.contains("add an upgraded member"), "{error}");
    assert_eq!(status_of(&members[0])["level"], FLOOR);
}

#[test]
#[ignore = "needs a released program"]
fn cluster_of_7f174d5_keeps_its_level_and_its_data_while_a_member_is_absent() {
    let old = last_release::program();
    let places = Vec::from_iter((0..5).map(|_| Place::new()));
    let cluster = places.iter().enumerate();
    let cluster = Vec::from_iter(cluster.map(|(number, it)| format!("n{number}={}", it.peer_url)));
    let cluster = format!("--initial-cluster={}", cluster.join(","));
    let names = ["--name=n0", "--name=n1", "--name=n2", "--name=n3"];
    let members = places.into_iter().zip(names);
    let members = members.map(|(place, name)| Server::spawn(serve(&old), place, &[name, &cluster]));
    let mut members = Vec::from_iter(members);
    members.iter().for_each(Server::becomes_ready);
    members[0].text(&["put", "k", "old"]);
    members[0].restart_with(serve(BINARY.as_ref()), &[names[0], &cluster]);
    members[0].becomes_ready();
    assert_eq!(status_of(&members[0])["level"], PREVIOUS);
    assert_eq!(members[1].text(&["get", "k"]), "k\nold\n");
}

#[test]
fn new_cluster_has_the_top_level_before_its_first_write_although_a_member_is_absent() {
    let places = Vec::from_iter((0..5).map(|_| Place::new()));
    let cluster = places.iter().enumerate();
    let cluster = Vec::from_iter(cluster.map(|(number, it)| format!("n{number}={}", it.peer_url)));
    let cluster = format!("--initial-cluster={}", cluster.join(","));
    let members = places
        .into_iter()
        .zip(["--name=n0", "--name=n1", "--name=n2", "--name=n3"]);
    let members = members
        .map(|(place, name)| Server::spawn(serve(BINARY.as_ref()), place, &[name, &cluster]));
    let members = Vec::from_iter(members);
    members[0].becomes_ready();
    assert!(
        members[0]
            .page("/metrics")
            .contains(&format!("\nquorate_feature_level {KNOWN}\n"))
    );
    members[0].text(&["upgrade", "finish"]);
    let (error, _) = members[0].fails(&["upgrade", "hold"]);
    let expected = format!("already at feature level {KNOWN}");
    assert!(error.contains(&expected), "{error}");
}

#[test]
#[ignore = "needs a released program"]
fn member_of_7f174d5_cannot_join_a_new_cluster_and_harms_nothing() {
    let (first, place) = (Server::started(&[]), Place::new());
    first.text(&["member", "add", "late", "--peer-urls", &place.peer_url]);
    let cluster = format!(
        "--initial-cluster=default={},late={}",
        first.place.peer_url, place.peer_url
    );
    let flags = ["--name=late", &cluster, "--initial-cluster-state=existing"];
    let mut late = Server::spawn(serve(&last_release::program()), place, &flags);
    let said = late.remaining_log().join("\n");
    assert!(
        said.contains(&format!("the cluster runs at feature level {KNOWN}")),
        "{said}"
    );
    first.text(&["put", "k", "v"]);
    late.spawn_again(serve(BINARY.as_ref()), &flags);
    late.becomes_ready();
    assert_eq!(late.text(&["get", "k"]), "k\nv\n");
}

#[test]
#[ignore = "needs a released program"]
fn after_a_full_stop_of_7f174d5_a_silent_member_keeps_the_level() {
    assert_silent_member_keeps(FLOOR);
    assert_silent_member_keeps(PREVIOUS);
}

fn assert_silent_member_keeps(level: u32) {
    let (mut members, flags) = last_release::three(level);
    members.iter_mut().for_each(Server::kill);
    for (member, [name, cluster]) in members.iter_mut().zip(&flags).take(2) {
        member.spawn_again(serve(BINARY.as_ref()), &[name, cluster]);
    }
    members[0].becomes_ready();
    let (error, _) = members[0].fails(&["upgrade", "finish"]);
    assert!(error.contains("start or remove"), "{error}");
    let status = status_of(&members[0]);
    assert_eq!(status["level"], level);
    let rows = status["members"].as_array().unwrap().iter();
    assert_eq!(rows.filter(|it| it["supported_level"].is_null()).count(), 1);
}
