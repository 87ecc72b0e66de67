//! Members as processes of their own: the real binary, or another program.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

pub const BINARY: &str = env!("CARGO_BIN_EXE_quorate");
/// Long enough for anything that will ever happen on a loaded machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Without the variables of whoever runs the tests.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear();
    command
}

/// Nobody else's, now or later: neither another test's, nor one that the system gives to a client on its way out.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id().wrapping_mul(97);
    loop {
        let next = first.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let port = u16::try_from(10_000 + next % 20_000).unwrap();
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

pub fn serve() -> Command {
    let mut program = command(Path::new(BINARY));
    program.arg("serve");
    program
}

/// The etcd that `scripts/test` builds.
pub fn etcd() -> Option<PathBuf> {
    cached("etcd-3.7.1/etcd")
}

/// Debian's etcd 3.4, which `scripts/test` unpacks.
pub fn old_etcd() -> Option<PathBuf> {
    cached("tools/server/usr/bin/etcd")
}

pub fn cached(name: &str) -> Option<PathBuf> {
    let cache = std::env::var("QUORATE_CACHE").map(PathBuf::from);
    let home = std::env::var("HOME").map(|home| Path::new(&home).join(".cache/quorate"));
    let home = home.unwrap_or_default();
    let places = [cache.unwrap_or_default(), home.join("ci"), home];
    let mut programs = places.iter().map(|place| place.join(name));
    let program = programs.find(|program| program.is_file());
    if program.is_none() {
        println!("not run: there is no {name} here");
    }
    program
}

/// Where a member lives.
pub struct Place {
    _dir: tempfile::TempDir,
    pub data_dir: PathBuf,
    pub endpoint: String,
    pub peer_url: String,
}

impl Place {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            data_dir: dir.path().join("data"),
            _dir: dir,
            endpoint: format!("127.0.0.1:{}", free_port()),
            peer_url: format!("http://127.0.0.1:{}", free_port()),
        }
    }
}

/// A running member, killed when dropped.
pub struct Server {
    pub child: Child,
    pub place: Place,
    /// What it says on stderr.
    pub said: mpsc::Receiver<String>,
    /// What it said while something else was waited for.
    passed_over: RefCell<Vec<String>>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Server {
    pub fn started(flags: &[&str]) -> Self {
        Self::start(serve(), flags)
    }

    /// Returns once it said that it is ready.
    pub fn start(program: Command, flags: &[&str]) -> Self {
        let server = Self::spawn(program, Place::new(), flags);
        server.becomes_ready();
        server
    }

    pub fn spawn(program: Command, place: Place, flags: &[&str]) -> Self {
        let (child, said) = Self::begin(program, &place, flags);
        Self {
            child,
            place,
            said,
            passed_over: RefCell::default(),
        }
    }

    /// A running cluster of three, and the flags of each member.
    pub fn three(program: impl Fn() -> Command) -> (Vec<Self>, [[String; 2]; 3]) {
        let places = [(); 3].map(|()| Place::new());
        let cluster = [0, 1, 2]
            .map(|number| format!("n{number}={}", places[number].peer_url))
            .join(",");
        let flags = [0, 1, 2].map(|number| {
            [
                format!("--name=n{number}"),
                format!("--initial-cluster={cluster}"),
            ]
        });
        let servers = places.into_iter().zip(&flags);
        let servers: Vec<_> = servers
            .map(|(place, [name, cluster])| Self::spawn(program(), place, &[name, cluster]))
            .collect();
        servers.iter().for_each(Self::becomes_ready);
        (servers, flags)
    }

    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// The whole response to a GET.
    pub fn page(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(&self.place.endpoint).unwrap();
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"
        )
        .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    /// Another process in the place of the one before, which has ended.
    pub fn spawn_again(&mut self, program: Command, flags: &[&str]) {
        (self.child, self.said) = Self::begin(program, &self.place, flags);
        self.passed_over.take();
    }

    /// Asks it to stop, and starts another program in its place.
    pub fn give_way_to(&mut self, program: Command, flags: &[&str]) {
        self.signal(rustix::process::Signal::TERM);
        self.child.wait().unwrap();
        self.spawn_again(program, flags);
    }

    fn begin(
        mut program: Command,
        place: &Place,
        flags: &[&str],
    ) -> (Child, mpsc::Receiver<String>) {
        let client_url = format!("http://{}", place.endpoint);
        let mut child = program
            .arg("--data-dir")
            .arg(&place.data_dir)
            .args(["--listen-client-urls", &client_url])
            .args(["--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &place.peer_url])
            .args(["--initial-advertise-peer-urls", &place.peer_url])
            .args(flags)
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let (say, said) = mpsc::channel();
        // Reads on to the end, so that the member never waits for somebody to read.
        std::thread::spawn(move || {
            for line in stderr.lines().map_while(Result::ok) {
                say.send(line).ok();
            }
        });
        (child, said)
    }

    pub fn becomes_ready(&self) {
        self.says_in_its_log("\"msg\":\"ready to serve client requests\"");
    }

    /// What it says before it ends by itself.
    pub fn last_words(&mut self) -> Vec<String> {
        let said = self.said.iter().collect();
        self.child.wait().unwrap();
        said
    }

    /// The first line of its log with some words that nobody was told yet. Which of two things it says first does not matter.
    pub fn says_in_its_log(&self, words: &str) -> String {
        let mut passed = self.passed_over.borrow_mut();
        if let Some(found) = passed.iter().position(|line| line.contains(words)) {
            return passed.remove(found);
        }
        let until = Instant::now() + PATIENCE;
        loop {
            let line = self
                .said
                .recv_timeout(until.saturating_duration_since(Instant::now()));
            let line = line.unwrap_or_else(|_| panic!("no {words:?} in {passed:#?}"));
            if line.contains(words) {
                return line;
            }
            passed.push(line);
        }
    }

    /// Ends it as systemd does, and as a machine that loses its power does not.
    pub fn signal(&self, signal: rustix::process::Signal) {
        let id = i32::try_from(self.child.id()).unwrap();
        let id = rustix::process::Pid::from_raw(id).unwrap();
        rustix::process::kill_process(id, signal).unwrap();
    }

    pub fn client(&self) -> Command {
        let mut client = command(Path::new(BINARY));
        client.env("ETCDCTL_ENDPOINTS", &self.place.endpoint);
        // Tests share the machine.
        client.env("ETCDCTL_COMMAND_TIMEOUT", "30s");
        client
    }

    /// What a client's command prints; it must succeed.
    pub fn says<A: AsRef<OsStr>>(&self, arguments: &[A]) -> Vec<u8> {
        let output = self.client().args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(output.stderr, b"", "{output:?}");
        output.stdout
    }

    pub fn text(&self, arguments: &[&str]) -> String {
        String::from_utf8(self.says(arguments)).unwrap()
    }

    /// The sentence and exit code of a client's command that must fail.
    pub fn fails(&self, arguments: &[&str]) -> (String, i32) {
        failure(&self.client().args(arguments).output().unwrap())
    }

    pub fn txn(&self, script: &str) -> Output {
        let mut client = self.client();
        client.arg("txn").stdin(Stdio::piped());
        client.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut client = client.spawn().unwrap();
        let mut stdin = client.stdin.take().unwrap();
        stdin.write_all(script.as_bytes()).unwrap();
        drop(stdin);
        client.wait_with_output().unwrap()
    }
}

/// Starts a member's program there; answers the process, and the lines on its stderr.
pub fn failure(output: &Output) -> (String, i32) {
    let stderr = String::from_utf8(output.stderr.clone()).unwrap();
    assert_eq!(stderr.lines().count(), 1, "one sentence: {stderr}");
    (
        stderr.trim_end().to_owned(),
        output.status.code().expect("an exit, not a signal"),
    )
}
