//! Members that run as separate processes, using the real binary or another program.

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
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
/// The limit for every wait. It is generous enough for a heavily loaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A command that doesn't inherit the test's environment variables.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear();
    command
}

/// Sends a signal. After `STOP`, also waits until all threads have stopped, which can take long on a busy machine.
pub fn signal(child: &Child, signal: Signal) {
    let id = Pid::from_child(child);
    kill_process(id, signal).unwrap();
    if signal == Signal::STOP {
        // `NOWAIT` leaves an exit status for the owner of `child` to collect.
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(id), options).unwrap();
    }
}

/// Returns a free port that no other test in this process gets. It is below the ephemeral range, so no outgoing
/// connection takes it later.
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

pub fn etcd() -> PathBuf {
    cached("etcd-3.7.5/etcd")
}

/// Debian's etcd 3.4.
pub fn old_etcd() -> PathBuf {
    cached("tools/server/usr/bin/etcd")
}

/// The path of a program that `scripts/test ignored-tests` installs. Tests that need such a program are marked
/// `#[ignore]`, and that script runs them.
pub fn cached(name: &str) -> PathBuf {
    let variable = |name: &str| std::env::var_os(name).map(PathBuf::from);
    let user_cache =
        || variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let cache = variable("QUORATE_CACHE").or_else(|| Some(user_cache()?.join("quorate")));
    let program = cache.unwrap_or_default().join(name);
    assert!(
        program.is_file(),
        "{} is missing: run `scripts/test ignored-tests`",
        program.display()
    );
    program
}

/// A member's data directory and addresses.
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
    /// The lines of its stderr.
    pub said: mpsc::Receiver<String>,
    /// Lines that were skipped while waiting for a different line.
    skipped_lines: RefCell<Vec<String>>,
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

    /// Starts a member, and waits until it logs that it is ready.
    pub fn start(program: Command, flags: &[&str]) -> Self {
        let server = Self::spawn(program, Place::new(), flags);
        server.becomes_ready();
        server
    }

    pub fn spawn(program: Command, place: Place, flags: &[&str]) -> Self {
        let (child, said) = Self::launch(program, &place, flags);
        Self {
            child,
            place,
            said,
            skipped_lines: RefCell::default(),
        }
    }

    /// A running cluster of three, and the flags of each member.
    pub fn three(program: impl Fn() -> Command) -> (Vec<Self>, [[String; 2]; 3]) {
        Self::three_at([(); 3].map(|()| Place::new()), program)
    }

    pub fn three_at(
        places: [Place; 3],
        program: impl Fn() -> Command,
    ) -> (Vec<Self>, [[String; 2]; 3]) {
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

    /// Sends an HTTP GET for `path`, and returns the whole response.
    pub fn page(&self, path: &str) -> String {
        http(&self.place.endpoint, "GET", path, "")
    }

    pub fn post(&self, path: &str, body: &str) -> String {
        http(&self.place.endpoint, "POST", path, body)
    }

    /// Starts a new process with the same directory and addresses. The previous one must have exited.
    pub fn spawn_again(&mut self, program: Command, flags: &[&str]) {
        (self.child, self.said) = Self::launch(program, &self.place, flags);
        self.skipped_lines.take();
    }

    /// Stops the member with SIGTERM, and starts `program` in its place.
    pub fn restart_with(&mut self, program: Command, flags: &[&str]) {
        self.signal(Signal::TERM);
        self.child.wait().unwrap();
        self.spawn_again(program, flags);
    }

    fn launch(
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
        let (sender, said) = mpsc::channel();
        // Drain stderr, so that the member never blocks on a full pipe.
        std::thread::spawn(move || {
            for line in stderr.lines().map_while(Result::ok) {
                sender.send(line).ok();
            }
        });
        (child, said)
    }

    pub fn becomes_ready(&self) {
        self.wait_for_log("\"msg\":\"ready to serve client requests\"");
    }

    /// Waits until the cluster has raised its feature level, which can happen after a new member is ready. The last
    /// effect of that on the member's directory is the vote's second copy.
    pub fn gets_all_features(&self) {
        let (vote, begun) = (self.place.data_dir.join("member/vote"), Instant::now());
        while !vote.metadata().is_ok_and(|it| it.len() > 0) {
            assert!(begun.elapsed() < TIMEOUT, "the vote has no second copy");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Deletes a running member's log. It is moved first, because the member could otherwise add a file halfway through.
    pub fn delete_log(&self) {
        let aside = self.place.data_dir.with_extension("deleted");
        std::fs::rename(self.place.data_dir.join("member/log"), &aside).unwrap();
        std::fs::remove_dir_all(aside).unwrap();
    }

    /// Waits for the member to exit, and returns the unread lines of its stderr.
    pub fn remaining_log(&mut self) -> Vec<String> {
        let said = self.said.iter().collect();
        self.child.wait().unwrap();
        said
    }

    /// Waits for a log line that contains `words` and hasn't been returned before. Skipped lines are kept for later
    /// calls, so the order of the lines doesn't matter.
    pub fn wait_for_log(&self, words: &str) -> String {
        let mut passed = self.skipped_lines.borrow_mut();
        if let Some(found) = passed.iter().position(|line| line.contains(words)) {
            return passed.remove(found);
        }
        let until = Instant::now() + TIMEOUT;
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

    pub fn signal(&self, signal: Signal) {
        self::signal(&self.child, signal);
    }

    pub fn client(&self) -> Command {
        let mut client = command(Path::new(BINARY));
        client.env("ETCDCTL_ENDPOINTS", &self.place.endpoint);
        // A long timeout, because tests share the machine.
        client.env("ETCDCTL_COMMAND_TIMEOUT", "30s");
        client
    }

    /// Runs a client command that must succeed, and returns its stdout.
    pub fn run<A: AsRef<OsStr>>(&self, arguments: &[A]) -> Vec<u8> {
        let output = self.client().args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(output.stderr, b"", "{output:?}");
        output.stdout
    }

    pub fn text(&self, arguments: &[&str]) -> String {
        String::from_utf8(self.run(arguments)).unwrap()
    }

    /// Runs a client command that must fail, and returns its error message and exit code.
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

/// Sends an HTTP request, and returns the whole response.
pub fn http(address: &str, method: &str, path: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let length = body.len();
    let head = format!("host: localhost\r\nconnection: close\r\ncontent-length: {length}");
    let request = format!("{method} {path} HTTP/1.1\r\n{head}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

/// The one-line error message and the exit code of a failed command, without hints or the log's first line.
pub fn failure(output: &Output) -> (String, i32) {
    let stderr = String::from_utf8(output.stderr.clone()).unwrap();
    // Whether a restore shows its progress depends on the machine's speed.
    let progress = [
        "downloading the base: ",
        "unpacking the base: ",
        "replaying the log: ",
    ];
    let is_progress = |line: &&str| progress.iter().any(|start| line.starts_with(start));
    let lines = stderr.lines().skip_while(is_progress);
    let lines = lines.skip_while(|line| line.contains(r#""msg":"starting Quorate""#));
    let lines = Vec::from_iter(lines.filter(|line| !line.starts_with("Hint: ")));
    assert_eq!(lines.len(), 1, "expected one line: {stderr}");
    (
        lines[0].trim_end().to_owned(),
        output
            .status
            .code()
            .expect("the process was killed by a signal"),
    )
}

/// Wraps `program` so that it sees a tmpfs of `size` at `dir`. This needs user namespaces.
pub fn on_small_disk(dir: &Path, size: &str, program: &Command) -> Command {
    let mut outer = command(Path::new("/usr/bin/unshare"));
    let script = format!("/bin/mount -t tmpfs -o size={size} small \"$0\" && exec \"$@\"");
    outer
        .args(["--map-root-user", "--mount", "/bin/sh", "-c", &script])
        .arg(dir);
    outer.arg(program.get_program()).args(program.get_args());
    outer.envs(program.get_envs().filter_map(|it| Some((it.0, it.1?))));
    outer
}
