//! `--archive-auto-restore`: members restore themselves from the archive if all of them have lost their disks, and in
//! no other case.

use super::s3::S3;
use super::{Archive, BEHIND, between, caught_up, succeeded};
use crate::harness::pods::Pods;
use crate::harness::process::{BINARY, Server, command};
use crate::harness::{Cluster, Member, auth, eventually, http};
use quorate::config::{self, ArchiveSettings, Config, Secret};
use quorate::proto::etcdserverpb::{
    MemberAddRequest, MemberRemoveRequest, PutRequest, RangeRequest,
};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const KEY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/level-9/key.txt");
const BUMP: i64 = 1_000_000_000;

/// Members in this process that share an archive in a directory.
pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) archive: Archive,
    key_file: Option<PathBuf>,
    interval: Duration,
}

impl Site {
    /// `initial` of the `size` members are in `--initial-cluster`. None is started.
    pub(super) fn new(initial: usize, size: usize) -> Self {
        let mut cluster = Cluster::new(size);
        cluster.initial_members = initial;
        let archive = Archive::in_directory();
        Self {
            cluster,
            archive,
            key_file: None,
            interval: Duration::from_millis(50),
        }
    }

    /// Three running members, whose archive has the key `k`.
    pub(super) async fn with_data() -> Self {
        let mut site = Self::new(3, 3);
        site.start(&[0, 1, 2]);
        site.put_and_archive("k").await;
        site
    }

    fn with_setting(&self, config: Config) -> Config {
        Config {
            archive: config::Archive::To(ArchiveSettings {
                url: self.archive.url.parse().unwrap(),
                uses_machine_role: false,
                interval: self.interval,
                keep: None,
            }),
            archive_key_file: self.key_file.clone(),
            archive_auto_restore: true,
            ..config
        }
    }

    pub(super) fn start_with(&mut self, number: usize, config: Config) {
        let config = self.with_setting(config);
        self.cluster.start_with(number, config);
    }

    pub(super) fn start(&mut self, numbers: &[usize]) {
        for &number in numbers {
            self.start_with(number, self.cluster.config(number));
        }
    }

    pub(super) fn lose(&mut self, numbers: &[usize]) {
        for &number in numbers {
            self.cluster.stop(number);
            fs::remove_dir_all(self.cluster.data_dir(number)).unwrap();
        }
    }

    pub(super) async fn put_and_archive(&self, key: &str) {
        self.cluster.put(0, key, "v").await;
        self.has(0, key).await;
        self.archived().await;
    }

    async fn archived(&self) {
        eventually("the archive", async || {
            let page = http::get(&self.cluster, 0, "/metrics").await.body;
            let sample = page.lines().find_map(|line| line.strip_prefix(BEHIND))?;
            (sample.trim().parse() == Ok(0.0)).then_some(())
        })
        .await;
    }

    /// Waits until the member serves `key`. Returns its cluster ID and revision.
    pub(super) async fn has(&self, number: usize, key: &str) -> (u64, i64) {
        let range = async || self.cluster.kv(number).range(auth::get(key)).await.ok();
        let found = eventually("a read", range).await.into_inner();
        assert_eq!(found.kvs.len(), 1, "n{number} lacks {key}");
        let header = found.header.unwrap();
        (header.cluster_id, header.revision)
    }

    /// Waits until `/readyz` gives this cause, and returns the page.
    async fn waits(&self, number: usize, cause: &str) -> String {
        let page = eventually(cause, async || {
            let page = http::get(&self.cluster, number, "/readyz").await.body;
            (page.contains("waiting to restore") && page.contains(cause)).then_some(page)
        })
        .await;
        let commands = [
            "run: quorate snapshot restore ",
            ": quorate archive forget ",
        ];
        assert!(commands.iter().any(|it| page.contains(it)), "{page}");
        assert!(!self.cluster.data_dir(number).join("member").exists());
        page
    }

    pub(super) fn timelines(&self) -> BTreeSet<PathBuf> {
        let entries = fs::read_dir(&self.archive.files).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        paths
            .filter(|path| {
                path.is_dir() && !path.ends_with("revisions") && !path.ends_with("notices")
            })
            .collect()
    }

    /// Makes the archive unreadable by pointing its URL at a path under a regular file, or undoes that.
    pub(super) fn set_readable(&mut self, is_readable: bool) {
        fs::write(self.archive.files.join("file"), "").unwrap();
        let below = if is_readable { "" } else { "/file/below" };
        self.archive.url = format!("file://{}{below}", self.archive.files.display());
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_cluster_comes_back_after_each_total_loss_with_a_new_id() {
    let mut site = Site::with_data().await;
    let (first, mut revision) = site.has(0, "k").await;
    assert!(revision < BUMP, "an empty archive means a first start");
    let mut ids = BTreeSet::from([first]);
    for key in ["second", "third"] {
        site.put_and_archive(key).await;
        site.lose(&[0, 1, 2]);
        site.start(&[0, 1, 2]);
        let (id, bumped) = site.has(1, key).await;
        assert!(ids.insert(id) && bumped > BUMP.max(revision + 1000));
        assert_eq!(site.has(0, "k").await, (id, bumped));
        assert_eq!(site.has(2, "k").await, (id, bumped));
        site.cluster.converged().await;
        let old = RangeRequest {
            revision,
            ..auth::get("k")
        };
        let (_, refusal) = auth::refusal(site.cluster.kv(1).range(old).await);
        assert!(refusal.contains("compacted"), "{refusal}");
        revision = bumped;
    }
}

#[tokio::test]
async fn two_restores_of_the_same_entry_share_no_id_and_no_revision() {
    let mut site = Site::with_data().await;
    site.lose(&[0, 1, 2]);
    let before = site.timelines();
    site.start(&[0, 1, 2]);
    site.cluster.put(0, "lost", "v").await;
    let first = site.has(0, "lost").await;
    site.lose(&[0, 1, 2]);
    for timeline in site.timelines().difference(&before) {
        fs::remove_dir_all(timeline).unwrap();
    }
    site.start(&[0, 1, 2]);
    let second = site.has(0, "k").await;
    assert!(second.0 != first.0 && second.1 > first.1);
}

#[tokio::test]
#[ignore = "slow"]
async fn one_lost_disk_restores_nothing_and_needs_no_bucket() {
    let mut site = Site::with_data().await;
    // Run twice: with the original cluster, then with a restored one, whose ID can't be derived from the flags.
    for _ in 0..2 {
        let before = site.has(2, "k").await;
        site.lose(&[2]);
        site.set_readable(false);
        site.start(&[2]);
        let error = site.cluster.take(2).end().unwrap_err().to_string();
        assert!(error.contains("already been bootstrapped"), "{error}");
        assert_eq!(site.has(0, "k").await, before);
        site.lose(&[0, 1]);
        // What is left of n2's failed start counts as empty.
        site.set_readable(true);
        site.start(&[0, 1, 2]);
        assert_ne!(site.has(2, "k").await.0, before.0);
        site.archived().await;
    }
}

#[tokio::test]
async fn members_wait_for_a_silent_voter_and_for_one_without_the_setting() {
    let mut site = Site::with_data().await;
    site.lose(&[0, 1, 2]);
    site.start(&[0, 1]);
    for number in [0, 1] {
        site.waits(number, "n2 at http://peer-2:2380 has not confirmed")
            .await;
    }
    site.cluster.start(2);
    site.waits(0, "lacks --archive-auto-restore").await;
    site.cluster.stop(2);
    site.cluster.stop(1);
    site.start(&[1, 2]);
    site.has(2, "k").await;
}

#[tokio::test]
async fn a_voter_that_only_the_archive_names_must_be_empty_too() {
    let mut site = Site::new(1, 2);
    site.start(&[0]);
    site.cluster.put(0, "k", "v").await;
    let add = MemberAddRequest {
        peer_ur_ls: vec![site.cluster.peer_url(1)],
        is_learner: false,
    };
    site.cluster.cluster_api(0).member_add(add).await.unwrap();
    site.start_with(1, site.cluster.joining(1, &[0]));
    site.has(1, "k").await;
    site.put_and_archive("later").await;
    site.lose(&[0]);
    site.start(&[0]);
    site.waits(0, "http://peer-1:2380 has data").await;
    site.lose(&[1]);
    site.waits(0, "http://peer-1:2380 has not confirmed").await;
    site.start_with(1, site.cluster.joining(1, &[0]));
    assert_eq!(site.has(0, "later").await, site.has(1, "later").await);
    assert_eq!(site.cluster.inspect(0).await.unwrap().voters.len(), 2);
}

#[tokio::test]
async fn a_silent_replica_holds_up_the_restore_and_an_empty_one_gets_no_vote() {
    let mut site = Site::new(3, 4);
    site.cluster.replace_after = Duration::from_secs(1);
    site.start(&[0, 1, 2]);
    site.cluster.put(0, "k", "v").await;
    site.cluster.add_replica(3).await;
    let joining = site.cluster.joining(3, &[0, 1, 2]);
    site.start_with(3, joining.clone());
    site.has(3, "k").await;
    site.cluster.kill(2);
    site.cluster.voters_become(&[0, 1, 3]).await;
    site.put_and_archive("later").await;
    site.lose(&[0, 1, 3]);
    site.cluster.cuts.heal();
    site.start(&[0, 1]);
    site.start_with(3, joining);
    site.waits(0, "n2 at http://peer-2:2380 has not confirmed")
        .await;
    fs::remove_dir_all(site.cluster.data_dir(2)).unwrap();
    site.start(&[2]);
    assert_eq!(site.has(0, "later").await, site.has(3, "later").await);
    site.cluster.voters_become(&[0, 1, 3]).await;
}

#[tokio::test]
async fn the_printed_command_lets_the_restore_continue_without_a_dead_replica() {
    let mut site = Site::new(3, 4);
    site.start(&[0, 1, 2]);
    site.cluster.put(0, "k", "v").await;
    site.cluster.add_replica(3).await;
    site.put_and_archive("later").await;
    site.lose(&[0, 1, 2]);
    site.start(&[0, 1, 2]);
    let page = site.waits(0, "archive forget").await;
    let (_, printed) = page.split_once(": quorate ").unwrap();
    let words = printed.lines().next().unwrap().split(' ');
    let output = command(BINARY.as_ref()).args(words).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(site.has(0, "later").await, site.has(2, "later").await);
}

/// n1 of three was replaced with n3, and the others' flags weren't changed.
async fn with_replaced_member() -> (Site, [(usize, Config); 3]) {
    let mut site = Site::new(3, 4);
    site.start(&[0, 1, 2]);
    site.put_and_archive("k").await;
    let remove = MemberRemoveRequest {
        id: site.cluster.member_id(1).await,
    };
    site.lose(&[1]);
    let mut api = site.cluster.cluster_api(0);
    eventually("the removal", async || api.member_remove(remove).await.ok()).await;
    let add = MemberAddRequest {
        peer_ur_ls: vec![site.cluster.peer_url(3)],
        is_learner: false,
    };
    eventually("the addition", async || {
        api.member_add(add.clone()).await.ok()
    })
    .await;
    let configs = [
        (0, site.cluster.config(0)),
        (2, site.cluster.config(2)),
        (3, site.cluster.joining(3, &[0, 2])),
    ];
    site.start_with(3, configs[2].1.clone());
    site.has(3, "k").await;
    site.put_and_archive("later").await;
    (site, configs)
}

#[tokio::test]
async fn outdated_flags_delay_no_restore_even_of_a_restored_cluster() {
    let (mut site, configs) = with_replaced_member().await;
    // Release 0.2.0 posted no notices.
    let notices = site.archive.files.join("notices");
    let is_posted = || fs::read_dir(&notices).ok()?.next().map(drop);
    eventually("a notice", async || is_posted()).await;
    site.lose(&[0, 2, 3]);
    fs::remove_dir_all(&notices).unwrap();
    // The first restored cluster has never had n1, so the second restore needs the notice.
    for key in ["second", "third"] {
        for (number, config) in configs.clone() {
            site.start_with(number, config);
        }
        assert_eq!(site.has(0, "later").await, site.has(3, "later").await);
        assert_eq!(site.cluster.inspect(0).await.unwrap().voters.len(), 3);
        site.put_and_archive(key).await;
        eventually("a notice", async || is_posted()).await;
        site.lose(&[0, 2, 3]);
    }
}

#[tokio::test]
async fn members_with_different_flags_suggest_the_same_cluster() {
    let (mut site, [first, _, last]) = with_replaced_member().await;
    site.lose(&[0, 2, 3]);
    site.start_with(first.0, first.1);
    site.start_with(last.0, last.1);
    let expected = [0, 2, 3].map(|it| format!("n{it}={}", site.cluster.peer_url(it)));
    for number in [0, 3] {
        eventually("the archive's members in the command", async || {
            let page = site
                .waits(number, "n2 at http://peer-2:2380 has not confirmed")
                .await;
            (page.contains(&format!("--initial-cluster={} ", expected.join(",")))
                && !page.contains("peer-1"))
            .then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn snapshot_that_was_left_set_does_not_replace_newer_writes() {
    let source = Server::started(&[]);
    source.text(&["put", "k", "v"]);
    let file = source.place.data_dir.with_extension("db");
    source.text(&["snapshot", "save", file.to_str().unwrap()]);
    let site = Site::new(1, 1);
    let start = || {
        let config = Config {
            starts_from_snapshot: true,
            archive_auto_restore: false,
            ..site.with_setting(site.cluster.config(0))
        };
        let (file, env) = (Some(file.clone()), site.cluster.env(0));
        Member::spawn(|stopping| quorate_server::serve_with_snapshot(config, file, env, stopping))
    };
    let member = start();
    site.has(0, "k").await;
    site.put_and_archive("newer").await;
    member.stop().unwrap();
    fs::remove_dir_all(site.cluster.data_dir(0)).unwrap();
    let member = start();
    eventually("the member to wait", async || {
        let page = http::get(&site.cluster, 0, "/readyz").await.body;
        page.contains("startFromSnapshot works only once")
            .then_some(())
    })
    .await;
    member.stop().unwrap();
}

#[tokio::test]
async fn a_copy_with_the_same_peer_urls_waits_while_the_idle_original_runs() {
    let mut original = Site::new(1, 1);
    original.start(&[0]);
    original.put_and_archive("k").await;
    // The copy has its own network, so it finds only itself at the voter's peer URL.
    let mut copy = Site::new(1, 1);
    copy.archive.url.clone_from(&original.archive.url);
    // This gives the original the longest time to answer.
    copy.interval = Duration::from_secs(1);
    copy.start(&[0]);
    copy.waits(0, "may be running elsewhere").await;
    assert_eq!(original.timelines().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn pods_restore_only_when_all_have_lost_their_volumes() {
    let archive = Archive::in_directory();
    let mut pods = Pods::wanted(3).await;
    pods.archive = Some(archive.url.clone());
    pods.scale(3).await;
    let first = pods.become_voters(3).await;
    let put = PutRequest {
        key: "k".into(),
        ..PutRequest::default()
    };
    let put = eventually("a put", async || pods.client().put(put.clone()).await.ok()).await;
    let at = format!("--at={}", put.header.unwrap().revision);
    eventually("the archive", async || {
        archive.try_restore(&[&at]).status.success().then_some(())
    })
    .await;

    pods.stop(&[0, 1, 2]).await;
    for pod in 0..3 {
        fs::remove_dir_all(pods.data_dir(pod)).unwrap();
    }
    pods.start(0);
    pods.start(1);
    eventually("a pod that waits for the third", async || {
        let page = pods.readiness(0).await?;
        page.contains("archive: my-etcd-2 at").then_some(())
    })
    .await;
    pods.start(2);
    let restored = pods.become_voters(3).await;
    assert!(restored.iter().all(|id| !first.contains(id)));
    let read = async |pods: &Pods| {
        let range = async || pods.client().range(auth::get("k")).await.ok();
        let found = eventually("a read", range).await;
        assert_eq!(found.kvs.len(), 1);
        let header = found.header.unwrap();
        (header.cluster_id, header.revision)
    };
    let before = read(&pods).await;
    assert!(before.1 > BUMP);

    pods.stop(&[0]).await;
    fs::remove_dir_all(pods.data_dir(0)).unwrap();
    pods.start(0);
    assert_eq!(pods.become_voters(3).await[1..], restored[1..]);
    assert_eq!(read(&pods).await, before);
}

#[tokio::test]
async fn a_plan_survives_restarts_and_the_loss_of_its_picker() {
    let mut site = Site::new(3, 3);
    site.key_file = Some(KEY.into());
    site.start(&[0, 1, 2]);
    site.put_and_archive("k").await;
    site.lose(&[0, 1, 2]);
    site.start(&[0, 1]);
    // n2 is empty, but cannot restore.
    let without_key = Config {
        archive_key_file: None,
        ..site.with_setting(site.cluster.config(2))
    };
    site.cluster.start_with(2, without_key);
    site.waits(2, "the archive is encrypted").await;
    let late = "n2 at http://peer-2:2380 has not finished";
    site.waits(1, late).await;
    let plan = |site: &Site, dir: &str| {
        fs::read(site.cluster.data_dir(1).join(dir).join("auto-restore.json")).unwrap()
    };
    let staged = plan(&site, "member.restoring");
    site.cluster.stop(1);
    site.lose(&[0]);
    site.cluster.stop(2);
    site.start(&[1, 0, 2]);
    assert_eq!(site.has(0, "k").await, site.has(1, "k").await);
    assert_eq!(plan(&site, "member"), staged);
}

#[tokio::test]
async fn an_unreadable_bucket_or_a_gap_never_starts_an_empty_cluster() {
    let mut site = Site::new(1, 1);
    site.start(&[0]);
    for key in ["a", "b", "c"] {
        site.put_and_archive(key).await;
    }
    site.lose(&[0]);
    site.set_readable(false);
    site.start(&[0]);
    site.waits(0, "cannot read the archive").await;
    site.cluster.stop(0);
    site.set_readable(true);
    let logs = site.archive.logs();
    let object = &logs[logs.len() - 2];
    let bytes = fs::read(object).unwrap();
    fs::remove_file(object).unwrap();
    site.start(&[0]);
    site.waits(0, "missing").await;
    fs::write(object, bytes).unwrap();
    site.has(0, "c").await;
}

#[tokio::test]
async fn the_suggested_command_works_in_a_shell() {
    let mut site = Site::with_data().await;
    site.lose(&[0, 1, 2]);
    let data_dir = site.cluster.data_dir(0).join("it's $HOME; `here`");
    let config = Config {
        data_dir: data_dir.clone(),
        initial_cluster_token: "s3cret".to_owned(),
        ..site.cluster.config(0)
    };
    site.start_with(0, config);
    let page = site.waits(0, "has not confirmed").await + "\n";
    assert!(!page.contains("s3cret"), "{page}");
    site.cluster.stop(0);
    let mut shell = command(Path::new("/bin/sh"));
    shell.env("PATH", Path::new(BINARY).parent().unwrap());
    shell.args(["-c", between(&page, "run: ", "\n")]);
    let report = succeeded(shell.output().unwrap());
    let first: i64 = between(&report, "restored revision ", " ").parse().unwrap();
    assert!(first > BUMP, "{report}");
    assert!(data_dir.join("member").exists());
}

#[tokio::test]
async fn users_come_back_despite_another_root_password_setting() {
    let mut site = Site::new(1, 1);
    let config = |site: &Site, password: &str| Config {
        root_password: Some(Secret(password.to_owned())),
        ..site.cluster.config(0)
    };
    site.start_with(0, config(&site, "old"));
    let log_in = async |site: &Site| {
        let log_in = async || site.cluster.authenticate(0, "root", "old").await.ok();
        eventually("a login", log_in).await.into_inner().token
    };
    let token = log_in(&site).await;
    site.cluster.add_user(&token, "user").await;
    site.archived().await;
    site.lose(&[0]);
    site.start_with(0, config(&site, "new"));
    log_in(&site).await;
    site.cluster.token(0, "user").await;
    let anonymous = site.cluster.kv(0).range(auth::get("k")).await;
    auth::refused(anonymous, auth::NO_USER);
}

/// Every file below `dir`.
fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    let below = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => vec![path],
    };
    paths.flat_map(below).collect()
}

/// Deletes all three disks of real processes, starts them again and reads everything back. Returns whether any value
/// appears in the bucket.
async fn total_loss(variables: &[(&'static str, &str)]) -> bool {
    let (_s3, archive) = S3::started().await;
    let program = || {
        let mut member = archive.member();
        member.env("QUORATE_ARCHIVE_AUTO_RESTORE", "true");
        member.envs(variables.iter().copied());
        member
    };
    let (mut members, flags) = Server::three(program);
    // Random, so that compression leaves them recognizable.
    let values = [(); 20].map(|()| format!("{:032x}", rand::random::<u128>()));
    // The second round restores a base that holds the first round's values.
    for (round, values) in values.chunks(10).enumerate() {
        for (number, value) in values.iter().enumerate() {
            members[0].text(&["put", &format!("k/{round}/{number}"), value]);
        }
        caught_up(&members[0]).await;
        let before = members[0].text(&["get", "--prefix", "k/"]);
        for member in &mut members {
            member.kill();
            fs::remove_dir_all(&member.place.data_dir).unwrap();
        }
        for (member, [name, cluster]) in members.iter_mut().zip(&flags) {
            member.spawn_again(program(), &[name, cluster]);
        }
        for member in &members {
            member.becomes_ready();
            assert_eq!(member.text(&["get", "--prefix", "k/"]), before);
        }
    }
    caught_up(&members[0]).await;
    members.clear();
    // Log objects are compressed, so a search can't find values in them. Check for the encryption header instead.
    for object in archive.logs() {
        let text = String::from_utf8_lossy(&fs::read(object).unwrap()).into_owned();
        assert_eq!(text.contains("age-encryption.org"), !variables.is_empty());
    }
    files(&archive.files).iter().any(|file| {
        let text = String::from_utf8_lossy(&fs::read(file).unwrap()).into_owned();
        values.iter().any(|value| text.contains(value))
    })
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn processes_come_back_from_a_real_bucket() {
    let is_readable = total_loss(&[]).await;
    assert!(is_readable, "the search must find unencrypted values");
}

#[tokio::test]
#[ignore = "needs an S3 server"]
async fn processes_come_back_from_an_encrypted_bucket_that_shows_no_value() {
    assert!(!total_loss(&[("QUORATE_ARCHIVE_KEY_FILE", KEY)]).await);
}
