//! Gives a file one sector that returns EIO until it is written again, as on a real disk.
//!
//! The file becomes a link to a FUSE mount. Intercepting system calls wouldn't do, because etcd reads through `mmap`. The
//! messages are those of `linux/fuse.h`, version 7.22.

use anyhow::{Context as _, Result, ensure};
use quorate_fault_injection::damage::block;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

const FORGET: u64 = 2;
const GETATTR: u64 = 3;
const SETATTR: u64 = 4;
const OPEN: u64 = 14;
const READ: u64 = 15;
const WRITE: u64 = 16;
const STATFS: u64 = 17;
const RELEASE: u64 = 18;
const INIT: u64 = 26;
const INTERRUPT: u64 = 36;
const BATCH_FORGET: u64 = 42;
const HEADER_BYTES: usize = 40;
const SETS_SIZE: u64 = 8;

/// Dropping it unmounts the file.
pub(super) struct BadSector(PathBuf);

impl BadSector {
    /// Makes the sector that holds byte `at` unreadable. `names` are all hard links of the file. `mount` is a new path
    /// outside the data directory.
    pub(super) fn at(names: &[PathBuf], at: u64, mount: PathBuf) -> Result<Self> {
        let open = |path: &Path| {
            File::options()
                .read(true)
                .write(true)
                .open(path)
                .with_context(|| format!("open {}", path.display()))
        };
        let (file, device) = (open(&names[0])?, open(Path::new("/dev/fuse"))?);
        File::create(&mount)?;
        let mut command = Command::new("mount");
        command.args([
            "-in",
            "-t",
            "fuse",
            "-o",
            "fd=0,rootmode=100000,user_id=0,group_id=0",
            "disk",
        ]);
        command.arg(&mount).stdin(device.try_clone()?);
        ensure!(command.status()?.success(), "cannot mount a FUSE file");
        let (mounted, bad) = (Self(mount), block(at, file.metadata()?.len()));
        std::thread::spawn(move || serve(&device, &file, bad));
        for name in names {
            fs::remove_file(name)?;
            symlink(&mounted.0, name)?;
        }
        // Test the sector from another process. This process serves the FUSE file, and could hang if it were killed
        // with that file open.
        let reads = |at: u64| {
            let mut dd = Command::new("dd");
            dd.args([
                "bs=1",
                "count=1",
                &format!("skip={at}"),
                &format!("if={}", names[0].display()),
            ]);
            dd.output().map(|it| it.status.success())
        };
        ensure!(
            !reads(at)? && reads(at ^ 4096)?,
            "the bad sector did not take effect"
        );
        Ok(mounted)
    }
}

impl Drop for BadSector {
    fn drop(&mut self) {
        // If this fails, the mount still goes away with the mount namespace.
        Command::new("umount").arg("-ln").arg(&self.0).status().ok();
    }
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rfold(0, |sum, it| sum << 8 | u64::from(*it))
}

/// Answers the kernel's FUSE requests until the file is unmounted.
fn serve(mut device: &File, file: &File, mut bad: Range<u64>) {
    let mut request = vec![0; 1 << 20];
    while let Ok(length) = device.read(&mut request) {
        let kind = number(&request[4..8]);
        if matches!(kind, FORGET | INTERRUPT | BATCH_FORGET) {
            continue;
        }
        let (error, body) = match answer(kind, &request[HEADER_BYTES..length], file, &mut bad) {
            Ok(body) => (0, body),
            Err(error) => (-error.raw_os_error().unwrap_or(libc::EIO), Vec::new()),
        };
        let length = (16 + body.len()).to_le_bytes();
        // Ignore errors, because the reply fails if the process that made the request was killed.
        device
            .write_all(&[&length[..4], &error.to_le_bytes(), &request[8..16], &body].concat())
            .ok();
    }
}

fn answer(kind: u64, body: &[u8], file: &File, bad: &mut Range<u64>) -> io::Result<Vec<u8>> {
    let words = |all: &[u32]| Vec::from_iter(all.iter().flat_map(|it| it.to_le_bytes()));
    let span = || (number(&body[8..16]), number(&body[16..20]));
    Ok(match kind {
        INIT => words(&[7, 22, 1 << 17, 0, 0, 1 << 17]),
        GETATTR | SETATTR => {
            if kind == SETATTR && number(&body[..4]) & SETS_SIZE != 0 {
                let size = number(&body[16..24]);
                file.set_len(size)?;
                bad.end = bad.end.min(size);
            }
            let size = file.metadata()?.len();
            let wide = [3600, 0, 1, size, size.div_ceil(512), 0, 0, 0].map(u64::to_le_bytes);
            [
                wide.concat(),
                words(&[0, 0, 0, 0o100_600, 1, 0, 0, 0, 4096, 0]),
            ]
            .concat()
        }
        READ => {
            let (at, size) = span();
            if at.max(bad.start) < bad.end.min(at + size) {
                return Err(io::Error::from_raw_os_error(libc::EIO));
            }
            let mut bytes = vec![0; usize::try_from(size).map_err(io::Error::other)?];
            let read = file.read_at(&mut bytes, at)?;
            bytes.truncate(read);
            bytes
        }
        WRITE => {
            let (at, size) = span();
            file.write_all_at(&body[40..], at)?;
            if at <= bad.start && bad.end <= at + size {
                *bad = 0..0;
            }
            size.to_le_bytes().to_vec()
        }
        OPEN => vec![0; 16],
        STATFS => vec![0; 80],
        RELEASE => Vec::new(),
        // After `ENOSYS`, the kernel treats syncs as successful, and handles file locks itself.
        _ => return Err(io::Error::from_raw_os_error(libc::ENOSYS)),
    })
}
