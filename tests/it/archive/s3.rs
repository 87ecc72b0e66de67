//! versitygw, a real S3 server that checks signatures.

use super::Archive;
use crate::harness::eventually;
use crate::harness::process::{cached, command, free_port};
use rustix::process::Signal;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

pub(super) const SECRET: &str = "testsecret";

pub(super) struct S3 {
    program: PathBuf,
    root: PathBuf,
    address: String,
    process: Option<Child>,
}

impl S3 {
    pub(super) fn new() -> (Self, Archive) {
        let program = cached("versitygw-1.8.0/versitygw");
        let mut archive = Archive::in_directory();
        let server = Self {
            program,
            root: archive.files.clone(),
            address: format!("127.0.0.1:{}", free_port()),
            process: None,
        };
        std::fs::create_dir(server.bucket()).unwrap();
        archive.files = server.bucket().join("prod");
        archive.url = "s3://backups/prod".to_owned();
        archive.variables = vec![
            ("AWS_ACCESS_KEY_ID", "test".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SECRET.to_owned()),
            ("AWS_ENDPOINT_URL_S3", format!("http://{}", server.address)),
            ("AWS_ALLOW_HTTP", "true".to_owned()),
        ];
        (server, archive)
    }

    pub(super) async fn started() -> (Self, Archive) {
        let (mut server, archive) = Self::new();
        server.start(|program| program).await;
        (server, archive)
    }

    pub(super) fn bucket(&self) -> PathBuf {
        self.root.join("backups")
    }

    pub(super) async fn start(&mut self, wrap: impl FnOnce(Command) -> Command) {
        let mut program = command(&self.program);
        program.envs([("ROOT_ACCESS_KEY", "test"), ("ROOT_SECRET_KEY", SECRET)]);
        program
            .args(["--port", &self.address, "--quiet", "--keep-alive", "posix"])
            .arg(&self.root);
        self.process = Some(
            wrap(program)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        );
        eventually("the S3 server", async || {
            TcpStream::connect(&self.address).ok()
        })
        .await;
    }

    pub(super) fn signal(&self, signal: Signal) {
        crate::harness::process::signal(self.process.as_ref().unwrap(), signal);
    }

    /// Translates a path into the S3 server's view of the file system, because the server can have its own mounts.
    pub(super) fn inside(&self, path: &Path) -> PathBuf {
        let id = self.process.as_ref().unwrap().id();
        format!("/proc/{id}/root{}", path.display()).into()
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().ok();
            process.wait().ok();
        }
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.kill();
    }
}
