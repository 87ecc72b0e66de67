//! The client on a real pseudo-terminal, which util-linux's `script` provides.

use super::process::{BINARY, Server, TIMEOUT, command};
use std::io::{BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc;

pub struct Terminal {
    child: Child,
    output: mpsc::Receiver<u8>,
}

impl Terminal {
    /// Runs a shell command, in which `$Q` is the client of `server`. `$HOME` is a temporary directory.
    pub fn run(server: &Server, line: &str) -> Self {
        let mut child = command(Path::new("script"))
            .args(["-qec", line, "/dev/null"])
            .env("Q", BINARY)
            .env("HOME", server.place.data_dir.parent().unwrap())
            .env("ETCDCTL_ENDPOINTS", &server.place.endpoint)
            .env("ETCDCTL_COMMAND_TIMEOUT", "30s")
            .env("ETCDCTL_DIAL_TIMEOUT", "30s")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let bytes = BufReader::new(child.stdout.take().unwrap()).bytes();
        let (sender, output) = mpsc::channel();
        std::thread::spawn(move || {
            bytes
                .map_while(Result::ok)
                .try_for_each(|it| sender.send(it))
        });
        Self { child, output }
    }

    /// Everything that a command prints.
    pub fn screen(server: &Server, line: &str) -> String {
        let terminal = Self::run(server, &format!("{line}; echo THE END; read line"));
        terminal.expect("THE END").replace("\r\n", "\n")
    }

    pub fn press(&mut self, keys: &str) {
        let stdin = self.child.stdin.as_mut().unwrap();
        stdin.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits for `expected`, and returns the output before it.
    pub fn expect(&self, expected: &str) -> String {
        let mut seen = Vec::new();
        while !seen.ends_with(expected.as_bytes()) {
            let byte = self.output.recv_timeout(TIMEOUT);
            seen.push(
                byte.unwrap_or_else(|_| panic!("no {expected:?} in {}", seen.escape_ascii())),
            );
        }
        String::from_utf8_lossy(&seen[..seen.len() - expected.len()]).into_owned()
    }
}

impl Drop for Terminal {
    /// Closing the terminal sends SIGHUP to any process that still runs in it.
    fn drop(&mut self) {
        drop(self.child.kill());
        self.child.wait().unwrap();
    }
}
