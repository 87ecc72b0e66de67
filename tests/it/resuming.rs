//! Takes every stream of the Rust client, and every command that keeps running, through the same events.

use crate::harness::authority::Authority;
use crate::harness::eventually;
use crate::harness::process::{BINARY, Place, Server, cached, command, etcd, serve, signal};
use quorate::client::{
    Client, ClientError, Feed, KeepAlive, Mirror, Op, Options, Place as Queued, Session, Watch,
};
use quorate::config::CertificateFiles;
use quorate::proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, WatchCreateRequest};
use rustix::process::Signal;
use std::fmt::Debug;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::JoinHandle;

const TTL: Duration = Duration::from_secs(60);
/// Longer than the default, because all subjects start at once, and a first renewal gets little more time than a dial.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
const APP_SERIAL: u64 = 7;

/// What a subject does after an event.
#[derive(Clone, Copy)]
enum Then {
    /// It shows the next write.
    Follows,
    /// It keeps running, and has nothing to show.
    Stays,
    /// It says this, whether or not it then ends.
    Says(&'static str),
    /// It ends, and says this.
    Ends(&'static str),
}
use Then::{Ends, Follows, Says, Stays};

const REPLACED: Then = Ends("history was replaced");
const REJECTED: Then = Ends("handshake was rejected");
const EXPIRED: Then = Ends("expired");
const STOPPED: Then = Ends("the command was stopped");

/// Each subject, with what it does after a disruption, after a restore, and after its certificate was revoked.
const TABLE: &[(&str, [Then; 3])] = &[
    ("watch()", [Follows, REPLACED, REJECTED]),
    ("watch_prefix()", [Follows, REPLACED, REJECTED]),
    ("watch_prefix_after()", [Follows, REPLACED, REJECTED]),
    ("Watch", [Follows, REPLACED, REJECTED]),
    (
        "mirror()",
        [Follows, Follows, Says("handshake was rejected")],
    ),
    ("watch_leader()", [Follows, Follows, REJECTED]),
    ("KeepAlive", [Stays, Ends("None"), REJECTED]),
    ("lock()", [Stays, Ends("lost"), Ends("lost")]),
    ("lock(), waiting", [Stays, Ends("won"), REJECTED]),
    ("campaign()", [Stays, Ends("lost"), Ends("lost")]),
    ("Session", [Stays, Ends("lost"), Ends("lost")]),
    ("watch data/k", [Follows, REPLACED, REJECTED]),
    (
        "watch data/k -- printenv ETCD_WATCH_VALUE",
        [Follows, REPLACED, REJECTED],
    ),
    ("elect -l chair", [Follows, Follows, REJECTED]),
    (
        "make-mirror --prefix data/ COPY",
        [Follows, REPLACED, REJECTED],
    ),
    ("shell", [Follows, Follows, REJECTED]),
    ("lease keep-alive LEASE", [Stays, EXPIRED, REJECTED]),
    ("lock --ttl 60 own", [Stays, Ends("Error"), Ends("Error")]),
    ("lock --ttl 60 taken", [Stays, Ends("Error"), Ends("Error")]),
    ("elect seat me", [Stays, Ends("Error"), Ends("Error")]),
    ("lock --ttl 60 job -- sleep 3600", [Stays, STOPPED, STOPPED]),
    ("elect post me -- sleep 3600", [Stays, STOPPED, STOPPED]),
];

/// Three members that require client certificates.
struct Cluster {
    is_etcd: bool,
    dir: TempDir,
    authority: Authority,
    members: Vec<Server>,
    flags: Vec<Vec<String>>,
    app: CertificateFiles,
}

fn program(is_etcd: bool) -> Command {
    match is_etcd {
        true => command(&etcd()),
        false => serve(),
    }
}

fn words(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

impl Cluster {
    fn start(is_etcd: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::new(dir.path(), "ca");
        let own = authority.issue("member", "", &["127.0.0.1"]);
        let app = authority.issue_as("app", &["app"], |it| {
            it.serial_number = Some(APP_SERIAL.into());
        });
        let list = authority.revoke("list", &[]);
        let places = [(); 3].map(|()| Place::new());
        let all = [0, 1, 2].map(|at| format!("n{at}={}", places[at].peer_url));
        let flags = Vec::from_iter(places.iter().enumerate().map(|(at, place)| {
            vec![
                format!("--name=n{at}"),
                format!("--initial-cluster={}", all.join(",")),
                format!("--listen-client-urls=https://{}", place.endpoint),
                format!("--advertise-client-urls=https://{}", place.endpoint),
                format!("--cert-file={}", own.cert.display()),
                format!("--key-file={}", own.key.display()),
                format!("--trusted-ca-file={}", authority.file().display()),
                format!("--client-crl-file={}", list.display()),
                "--client-cert-auth".to_owned(),
            ]
        }));
        let members = places.into_iter().zip(&flags);
        let members = Vec::from_iter(
            members.map(|(place, it)| Server::spawn(program(is_etcd), place, &words(it))),
        );
        members.iter().for_each(Server::becomes_ready);
        Self {
            is_etcd,
            dir,
            authority,
            members,
            flags,
            app,
        }
    }

    fn endpoints(&self) -> String {
        Vec::from_iter(self.members.iter().map(|it| it.place.endpoint.as_str())).join(",")
    }

    async fn client(&self, shown: &CertificateFiles) -> Client {
        let options = Options::new(&self.endpoints()).ca_file(self.authority.file());
        let options = options.certificate(&shown.cert, &shown.key);
        let options = options.dial_timeout(DIAL_TIMEOUT).timeout(TTL / 3);
        options.connect().await.unwrap()
    }

    fn command(&self) -> Command {
        let mut client = self.members[0].client();
        client.env("ETCDCTL_ENDPOINTS", self.endpoints());
        client.env("ETCDCTL_DIAL_TIMEOUT", format!("{DIAL_TIMEOUT:?}"));
        client.env("ETCDCTL_CACERT", self.authority.file());
        client.env("ETCDCTL_CERT", &self.app.cert);
        client.env("ETCDCTL_KEY", &self.app.key);
        client
    }

    /// Stops these members, runs `meanwhile`, and starts them again.
    fn restart(&mut self, which: &[usize], signal: Signal, meanwhile: impl FnOnce(&Self)) {
        for &at in which {
            self.members[at].signal(signal);
            self.members[at].child.wait().unwrap();
        }
        meanwhile(self);
        for &at in which {
            self.members[at].spawn_again(program(self.is_etcd), &words(&self.flags[at]));
        }
        which
            .iter()
            .for_each(|&at| self.members[at].becomes_ready());
    }

    fn backup(&self) -> PathBuf {
        self.dir.path().join("backup")
    }

    /// Doesn't bump the revision.
    fn restore(&self) {
        let tool = match self.is_etcd {
            true => cached("etcd-3.7.5/etcdutl"),
            false => Path::new(BINARY).to_owned(),
        };
        for (Server { place, .. }, flags) in self.members.iter().zip(&self.flags) {
            std::fs::remove_dir_all(&place.data_dir).unwrap();
            let mut restore = command(&tool);
            restore.args(["snapshot", "restore"]).arg(self.backup());
            restore
                .arg("--data-dir")
                .arg(&place.data_dir)
                .args(&flags[..2]);
            restore.args(["--initial-advertise-peer-urls", &place.peer_url]);
            restore.arg("--bump-revision=0");
            let output = restore.output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
    }
}

/// Everything that a subject has shown or said.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<String>>);

impl Log {
    fn add(&self, what: impl Debug) {
        self.0.lock().unwrap().push_str(&format!("{what:?}\n"));
    }

    fn text(&self) -> String {
        self.0.lock().unwrap().clone()
    }

    async fn drain<T: Debug>(&self, mut feed: Feed<T>) -> Result<(), ClientError> {
        while let Some(next) = feed.next().await {
            self.add(next?);
        }
        Ok(())
    }
}

/// A stream in a task, or a command in a process. Both stop when this is dropped.
struct Subject {
    log: Log,
    tasks: Vec<JoinHandle<()>>,
    child: Option<Child>,
}

impl Drop for Subject {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        if let Some(child) = &mut self.child {
            child.kill().ok();
            child.wait().ok();
        }
    }
}

impl Subject {
    fn has_ended(&mut self) -> bool {
        match &mut self.child {
            Some(child) => child.try_wait().unwrap().is_some(),
            None => self.tasks[0].is_finished(),
        }
    }

    fn of_stream(name: &'static str, client: Client, lease: i64, revision: i64) -> Self {
        let log = Log::default();
        let own = log.clone();
        let task = tokio::spawn(async move {
            own.add(Box::pin(run_stream(name, &client, lease, revision, &own)).await);
        });
        Self {
            log,
            tasks: vec![task],
            child: None,
        }
    }

    fn of_command(mut client: Command, line: &str) -> Self {
        let ((reader, writer), log) = (std::io::pipe().unwrap(), Log::default());
        client.args(line.split(' ')).stdin(Stdio::piped());
        client.stdout(writer.try_clone().unwrap()).stderr(writer);
        let (child, own) = (client.spawn().unwrap(), log.clone());
        let lines = BufReader::new(reader).lines().map_while(Result::ok);
        std::thread::spawn(move || lines.for_each(|line| own.add(line)));
        Self {
            log,
            tasks: Vec::new(),
            child: Some(child),
        }
    }
}

async fn run_stream(
    name: &str,
    client: &Client,
    lease: i64,
    revision: i64,
    log: &Log,
) -> Result<(), ClientError> {
    match name {
        "watch()" => log.drain(client.watch("data/k").await?).await?,
        "watch_prefix()" => log.drain(client.watch_prefix("data/").await?).await?,
        "watch_prefix_after()" => {
            log.drain(client.watch_prefix_after("data/", revision))
                .await?;
        }
        "watch_leader()" => log.drain(client.watch_leader("chair")).await?,
        "Watch" => {
            let request = WatchCreateRequest {
                key: "data/k".into(),
                ..Default::default()
            };
            let mut watch = Watch::new(client, request);
            while let Some(response) = watch.next().await {
                log.add(response?);
            }
        }
        "mirror()" => {
            let mut mirror = client.mirror("data/").await?;
            loop {
                log.add(mirror.changed().await.map(|it| it.get("data/k").cloned()));
            }
        }
        "KeepAlive" => {
            let mut keep_alive = KeepAlive::new(client, lease);
            while keep_alive.next().await.is_some() {}
            log.add(keep_alive.refusal());
        }
        "lock()" => {
            client.lock("mine", TTL).await?.lost().await;
            log.add("lost");
        }
        "lock(), waiting" => {
            drop(client.lock("taken", TTL).await?);
            log.add("won");
        }
        "campaign()" => {
            client.campaign("throne", "me", TTL).await?.lost().await;
            log.add("lost");
        }
        "Session" => {
            let mut session = Session::begin(client, 60).await?;
            let mut place = Queued::join(&session, b"place", "".into()).await?;
            place.wait_turn().await?;
            tokio::select! {
                () = session.expired() => {}
                () = place.lost() => {}
            }
            log.add("lost");
        }
        _ => unreachable!("{name}"),
    }
    Ok(())
}

struct Trial {
    cluster: Cluster,
    admin: Client,
    /// The destination of `make-mirror`.
    copy: Server,
    subjects: Vec<Subject>,
    writes: usize,
}

impl Trial {
    /// Writes a new value to the keys that the subjects follow, and returns it with its revision.
    async fn write(&mut self) -> (String, i64) {
        self.writes += 1;
        let value = format!("value-{}.", self.writes);
        let both = self.admin.transaction().then(Op::put("data/k", &value));
        let both = both.then(Op::put("chair/first", &value));
        let done = eventually("a write", async || both.clone().commit().await.ok()).await;
        (value, done.revision)
    }

    async fn start_subjects(&mut self) {
        self.subjects.clear();
        let revision = self.write().await.1;
        for name in [
            "job/", "mine/", "own/", "place/", "post/", "seat/", "taken/", "throne/",
        ] {
            self.admin.delete_prefix(name).await.unwrap();
        }
        let holder = self
            .admin
            .lease_grant(LeaseGrantRequest { ttl: 3600, id: 0 });
        let holder = Op::put_with_lease("taken/holder", "", holder.await.unwrap().id);
        self.admin
            .transaction()
            .then(holder)
            .commit()
            .await
            .unwrap();
        let client = self.cluster.client(&self.cluster.app).await;
        for (name, _) in TABLE {
            let lease = self.admin.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 });
            let lease = lease.await.unwrap().id;
            let is_stream = name.contains('(') || name.starts_with(char::is_uppercase);
            let line = name.replace("LEASE", &format!("{lease:x}"));
            let line = line.replace("COPY", &self.copy.place.endpoint);
            let mut subject = match is_stream {
                true => Subject::of_stream(name, client.clone(), lease, revision),
                false => Subject::of_command(self.cluster.command(), &line),
            };
            if name.contains("COPY") {
                let copy = Client::connect(&self.copy.place.endpoint).await.unwrap();
                let (copied, log) = (copy.watch("data/k").await.unwrap(), subject.log.clone());
                subject.tasks.push(tokio::spawn(
                    async move { log.add(log.drain(copied).await) },
                ));
            }
            self.subjects.push(subject);
        }
        eventually("all subjects to start", async || {
            self.write().await;
            let keys = self.admin.list("").to_vec().await.unwrap();
            let mut rows = TABLE.iter().zip(&self.subjects);
            let is_started = rows.all(|((name, then), it)| {
                *name == "shell" || !matches!(then[0], Follows) || it.log.text().contains("value-")
            });
            // The two keys above, `taken/holder`, and nine contenders.
            (is_started && keys.len() == 12).then_some(())
        })
        .await;
    }

    /// Checks one column of the table.
    async fn check(&mut self, column: usize, event: &str) {
        let value = self.write().await.0;
        for ((name, then), subject) in TABLE.iter().zip(&mut self.subjects) {
            if let Some(shell) = subject.child.as_mut().filter(|_| *name == "shell") {
                writeln!(shell.stdin.as_ref().unwrap(), "get data/k").unwrap();
            }
            let log = subject.log.clone();
            eventually(&format!("{name} after {event}"), async || {
                let (has_ended, text) = (subject.has_ended(), log.text());
                let may_end = matches!(then[column], Ends(_));
                assert!(may_end || !has_ended, "{name} ended after {event}: {text}");
                match then[column] {
                    Follows => text.contains(&value),
                    Stays => true,
                    Says(words) => text.contains(words),
                    Ends(words) => has_ended && text.contains(words),
                }
                .then_some(())
            })
            .await;
        }
    }

    /// Restarts each member in turn, so that every stream loses its connection.
    async fn roll(&mut self, signal: Signal, event: &str) {
        for at in 0..3 {
            self.cluster.restart(&[at], signal, |_| {});
            self.check(0, event).await;
        }
    }

    /// Compacts revisions that only other keys have, once quiet watches have had the time to pass them.
    async fn compact(&self) {
        self.admin.set("other", "1").await.unwrap();
        let revision = self.admin.set("other", "2").await.unwrap();
        let quiet = self.admin.mirror("quiet/").await.unwrap();
        for _ in 0..4 {
            is_confirmed_again(&quiet).await;
        }
        let request = CompactionRequest {
            revision,
            physical: true,
        };
        self.admin.compact(request).await.unwrap();
    }
}

async fn is_confirmed_again(mirror: &Mirror) {
    let mut age = mirror.age();
    eventually("a mirror's age to drop", async || {
        (std::mem::replace(&mut age, mirror.age()) > age).then_some(())
    })
    .await;
}

async fn go_through_all_events(is_etcd: bool) {
    let cluster = Cluster::start(is_etcd);
    let admin = cluster.authority.issue("admin", "admin", &[]);
    let mut save = cluster.command();
    save.env("ETCDCTL_ENDPOINTS", &cluster.members[0].place.endpoint);
    let saved = save
        .args(["snapshot", "save"])
        .arg(cluster.backup())
        .output();
    assert!(saved.as_ref().unwrap().status.success(), "{saved:?}");
    let mut trial = Trial {
        admin: cluster.client(&admin).await,
        cluster,
        copy: Server::started(&[]),
        subjects: Vec::new(),
        writes: 0,
    };
    trial.start_subjects().await;
    trial.roll(Signal::TERM, "a clean stop").await;
    trial.roll(Signal::KILL, "a kill").await;
    for at in 0..3 {
        trial.cluster.members[at].signal(Signal::STOP);
        trial.check(0, "a freeze").await;
        trial.cluster.members[at].signal(Signal::CONT);
    }

    trial.compact().await;
    for at in 0..3 {
        trial.cluster.restart(&[at], Signal::KILL, |_| {});
    }
    trial.check(0, "a compaction").await;

    let mirror = trial.admin.mirror("data/").await.unwrap();
    trial.cluster.restart(&[0, 1, 2], Signal::KILL, |cluster| {
        let mut get = cluster.command();
        get.env("ETCDCTL_COMMAND_TIMEOUT", "3s")
            .args(["get", "data/k"]);
        assert!(!get.output().unwrap().status.success());
        assert!(mirror.current().is_ok() && mirror.age() > Duration::from_secs(2));
    });
    trial.check(0, "an outage").await;

    trial
        .cluster
        .restart(&[0, 1, 2], Signal::KILL, Cluster::restore);
    trial.check(1, "a restore").await;

    trial.start_subjects().await;
    trial.check(0, "a new start").await;
    trial.cluster.authority.revoke("list", &[APP_SERIAL]);
    match is_etcd {
        // etcd checks only new connections.
        true => trial.cluster.restart(&[0, 1, 2], Signal::KILL, |_| {}),
        false => trial
            .cluster
            .members
            .iter()
            .for_each(|it| drop(it.wait_for_log("no longer trusted"))),
    }
    trial.check(2, "a revocation").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes two minutes"]
async fn streams_and_commands_go_through_all_events() {
    Box::pin(go_through_all_events(false)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn streams_and_commands_go_through_all_events_on_etcd() {
    Box::pin(go_through_all_events(true)).await;
}

/// A watch of `k` from its first change on, which has received `events`. It reconnects only when it is awaited again.
async fn watch_after(client: &Client, events: usize) -> Watch<'static> {
    let request = WatchCreateRequest {
        key: "k".into(),
        start_revision: 1,
        ..Default::default()
    };
    let mut watch = Watch::new(client, request);
    assert_eq!(watch.next().await.unwrap().unwrap().events.len(), events);
    watch
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_notices_a_restore_that_has_passed_its_revision() {
    let mut server = Server::started(&[]);
    let (place, client) = (&server.place, Client::connect(&server.place.endpoint).await);
    let (client, backup) = (client.unwrap(), place.data_dir.with_file_name("backup"));
    server.run(&["put", "k", "saved"]);
    let mut save = server.client();
    save.args(["snapshot", "save"]).arg(&backup);
    assert!(save.output().unwrap().status.success());
    let mut unharmed = watch_after(&client, 1).await;
    server.restart_with(serve(), &[]);
    server.becomes_ready();
    server.run(&["put", "k", "lost"]);
    let mut overtaken = watch_after(&client, 2).await;
    let mut command = Subject::of_command(server.client(), "watch k --rev 1");
    let has_shown = async || command.log.text().contains("lost").then_some(());
    eventually("the event", has_shown).await;
    signal(command.child.as_ref().unwrap(), Signal::STOP);

    server.kill();
    let place = &server.place;
    std::fs::remove_dir_all(&place.data_dir).unwrap();
    let mut restore = server.client();
    restore.args(["snapshot", "restore", "--keep-revisions"]);
    restore.arg(backup).arg("--data-dir").arg(&place.data_dir);
    restore.arg(format!("--initial-cluster=default={}", place.peer_url));
    restore.args(["--initial-advertise-peer-urls", &place.peer_url]);
    let restored = restore.output().unwrap();
    assert!(restored.status.success(), "{restored:?}");
    server.spawn_again(serve(), &[]);
    server.becomes_ready();
    server.run(&["put", "k", "new"]);
    server.run(&["put", "k", "newer"]);

    let last = overtaken.next().await.unwrap().unwrap();
    assert!(
        last.cancel_reason.ends_with("it was restored or rebuilt"),
        "{last:?}"
    );
    assert!(ClientError::of_canceled_watch(&last).is_history_replaced());
    let events = unharmed.next().await.unwrap().unwrap().events;
    assert_eq!(events[0].kv.as_ref().unwrap().value, "new");
    signal(command.child.as_ref().unwrap(), Signal::CONT);
    eventually("the command to end", async || {
        (command.has_ended() && command.log.text().contains("history was replaced")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn piped_shell_writes_after_its_member_has_restarted() {
    let mut server = Server::started(&[]);
    let mut shell = Subject::of_command(server.client(), "shell");
    for expected in 1..=2 {
        writeln!(
            shell.child.as_ref().unwrap().stdin.as_ref().unwrap(),
            "put k v"
        )
        .unwrap();
        eventually("the put", async || {
            assert!(!shell.has_ended(), "{}", shell.log.text());
            (shell.log.text().matches("OK").count() == expected).then_some(())
        })
        .await;
        server.restart_with(serve(), &[]);
        server.becomes_ready();
    }
}

#[tokio::test]
async fn streams_do_not_block_calls_at_a_member_that_allows_only_two() {
    let server = Server::started(&["--max-concurrent-streams=2"]);
    let network = quorate::client::env::Env::real().network;
    let client = Client::new(
        &network,
        std::slice::from_ref(&server.place.endpoint),
        TTL,
        TTL,
    );
    // These all start before the client has learned the limit.
    let mut watches = [(); 4].map(|()| client.watch_prefix_after("k", 1));
    let all = async {
        client.set("k", "v").await.unwrap();
        let lock = client.lock("job", TTL).await.unwrap();
        for watch in &mut watches {
            watch.next().await.unwrap().unwrap();
        }
        lock.release().await.unwrap();
    };
    tokio::time::timeout(TTL, Box::pin(all)).await.unwrap();
}

#[tokio::test]
async fn only_delete_all_deletes_every_key() {
    let server = Server::started(&[]);
    let client = Client::connect(&server.place.endpoint).await.unwrap();
    client.set("k", "v").await.unwrap();
    let inside = client.transaction().then(Op::delete_prefix(""));
    for refused in [
        client.delete_prefix("").await.err(),
        inside.commit().await.err(),
    ] {
        assert!(matches!(
            refused,
            Some(quorate::client::WriteError::NotApplied(_))
        ));
    }
    assert_eq!(client.delete_all().await.unwrap(), 1);
}
