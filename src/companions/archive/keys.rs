//! Encrypts and decrypts with the operator's keys, in the age format (<https://age-encryption.org/v1>).
//!
//! The `age` crate draws its file keys from the operating system, not from `Env`. That is intended, because a seeded
//! source must never produce a real key. So encrypted bytes, and their length, differ from run to run.

use super::key_file::{self, Identity, Recipient};
use super::object_error::ObjectError;
use age::DecryptError;
use age::stream::{StreamReader, StreamWriter};
use anyhow::Context;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::env::{Disk, DiskFile, Env};
use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;
use std::sync::Arc;

/// The first bytes of every age file.
const MAGIC: &[u8] = b"age-encryption.org/";
/// The limits of a header. A key adds up to 1.6 kB in two lines. The `age` crate has no limit, and parses the header again
/// after each line.
const HEADER_BYTES_MAX: usize = 128 << 10;
const HEADER_LINES_MAX: usize = 256;
/// How much of a file is decrypted at a time.
const PIECE_BYTES: usize = 1 << 20;

const BAD_HEADER: ObjectError = ObjectError::Damaged("its encryption header is invalid");
const BAD_CONTENT: ObjectError =
    ObjectError::Damaged("its encrypted contents are truncated or altered");

/// The keys of `--archive-key-file`. Data is encrypted to all of them, and any one secret key decrypts it. The default
/// has no keys, and encrypts nothing.
#[derive(Clone, Default)]
pub struct Keys {
    secret: Arc<[Identity]>,
    /// Includes the public halves of the secret keys. Sorted by their text, without duplicates.
    public: Arc<[Recipient]>,
}

impl Keys {
    /// Reads a file from `age-keygen`. The result has at least one secret key, and no error contains one.
    pub fn from_file(path: &Path, env: &Env) -> anyhow::Result<Self> {
        anyhow::ensure!(
            !key_file::is_secret(&path.to_string_lossy()),
            "--archive-key-file takes the path of a file, not the key itself"
        );
        key_file::read(&*env.disk, path)
            .map_err(anyhow::Error::from)
            .and_then(|bytes| Self::parse(&bytes))
            .with_context(|| format!("cannot read --archive-key-file {}", path.display()))
    }

    /// Like [`Self::from_file`], for the file's contents.
    pub fn parse(bytes: &[u8]) -> anyhow::Result<Self> {
        let (secret, public) = key_file::parse(bytes)?;
        Ok(Self {
            secret: secret.into(),
            public: public.into(),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.public.is_empty()
    }

    /// Starts an age file. Returns `None` if there are no keys.
    pub fn encryptor(&self) -> io::Result<Option<Encryptor>> {
        if self.is_empty() {
            return Ok(None);
        }
        let recipients = self.public.iter().map(|key| key as &dyn age::Recipient);
        let output = Output::default();
        let writer = age::Encryptor::with_recipients(recipients)
            .map_err(|error| io::Error::other(format!("cannot encrypt: {error}")))?
            .wrap_output(output.clone())?;
        Ok(Some(Encryptor { writer, output }))
    }

    /// Replaces an encrypted file by its plaintext, and leaves any other file alone. After an error, the file is
    /// unchanged. This blocks, and needs disk space for a second copy while it runs.
    pub fn decrypt_file(&self, disk: &dyn Disk, path: &Path) -> Result<(), ObjectError> {
        let failed = |error: io::Error| {
            ObjectError::Io(format!("cannot decrypt {}: {error}", path.display()))
        };
        let file = disk.open_to_read(path).map_err(failed)?;
        let len = file.len().map_err(failed)?;
        let input = FileReader { file, at: 0, len };
        let mut input = BufReader::with_capacity(PIECE_BYTES, input);
        if !input.fill_buf().map_err(failed)?.starts_with(MAGIC) {
            return Ok(());
        }
        // An age file has no checksum that works without the key, so a wrong key can't be told from a damaged copy of
        // the file key.
        let mut plain = self.open(input, " (or its first bytes are damaged)")?;
        let mut beside = path.as_os_str().to_owned();
        beside.push(".decrypted");
        let beside = Path::new(&beside);
        if disk.exists(beside).map_err(failed)? {
            disk.remove_file(beside).map_err(failed)?;
        }
        let output = disk.create(beside).map_err(failed)?;
        let copied = copy(&mut plain, &*output);
        drop(output);
        let replaced = copied.and_then(|()| disk.rename(beside, path).map_err(disk_error));
        replaced.map_err(|error| {
            // The first error says more than a failed cleanup would.
            disk.remove_file(beside).ok();
            match error.kind() {
                io::ErrorKind::Other => failed(error),
                _ => BAD_CONTENT,
            }
        })
    }

    /// Decrypts an age file that has passed a checksum. The plaintext is shorter than `encrypted`.
    pub(super) fn decrypt(&self, encrypted: &[u8]) -> Result<Vec<u8>, ObjectError> {
        let mut plain = Vec::with_capacity(encrypted.len());
        let mut reader = self.open(encrypted, "")?;
        reader.read_to_end(&mut plain).map_err(|_| BAD_CONTENT)?;
        Ok(plain)
    }

    /// `input` must have its whole header buffered. `doubt` is added to the error for a wrong key.
    fn open<R: BufRead>(&self, mut input: R, doubt: &str) -> Result<StreamReader<R>, ObjectError> {
        if !input.fill_buf().is_ok_and(has_bounded_header) {
            return Err(BAD_HEADER);
        }
        let decryptor = age::Decryptor::new_buffered(input).map_err(|_| BAD_HEADER)?;
        if self.is_empty() {
            return Err(ObjectError::Key(
                "the archive is encrypted: pass its key with --archive-key-file".into(),
            ));
        }
        let identities = self.secret.iter().map(|key| &**key as &dyn age::Identity);
        decryptor.decrypt(identities).map_err(|error| match error {
            DecryptError::NoMatchingKeys => ObjectError::Key(format!(
                "no secret key in --archive-key-file decrypts this part of the archive{doubt}: \
                 add the key that was in use when it was written"
            )),
            _ => BAD_HEADER,
        })
    }
}

/// Whether an age header ends within the limits. Its last line starts with three dashes.
fn has_bounded_header(bytes: &[u8]) -> bool {
    let head = bytes.get(..HEADER_BYTES_MAX).unwrap_or(bytes);
    head.split_inclusive(|byte| *byte == b'\n')
        .take(HEADER_LINES_MAX)
        .any(|line| line.starts_with(b"--- ") && line.ends_with(b"\n"))
}

/// Keys are equal if they encrypt to the same public keys.
impl PartialEq for Keys {
    fn eq(&self, other: &Self) -> bool {
        self.public == other.public
    }
}

impl Eq for Keys {}

/// Shows how each public key begins, because a whole one has up to 2,000 characters. The leader also hashes this text
/// into an object's name, so changing it would cause an extra base.
impl fmt::Display for Keys {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return out.write_str("none");
        }
        let short = |key: &Recipient| format!("{:.24}...", key.text);
        let keys: Vec<_> = self.public.iter().map(short).collect();
        out.write_str(&keys.join(", "))
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Keys({self})")
    }
}

/// Encrypts a stream. The bytes that its methods return form an age file, in that order.
pub struct Encryptor {
    writer: StreamWriter<Output>,
    output: Output,
}

impl Encryptor {
    /// Returns the encrypted bytes that are ready. There can be none, because up to 64 KiB are held back.
    pub fn push(&mut self, plain: &[u8]) -> io::Result<Bytes> {
        self.writer.write_all(plain)?;
        Ok(self.output.take())
    }

    pub fn finish(self) -> io::Result<Bytes> {
        Ok(self.writer.finish()?.take())
    }
}

/// A buffer with two owners, because age's writer gives no access to its output until the end.
#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<u8>>>);

impl Output {
    fn take(&self) -> Bytes {
        std::mem::take(&mut *self.0.lock()).into()
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Gives a disk's error the kind `Other`, which age never uses for damage, so that a failing disk isn't mistaken for a
/// damaged archive.
fn disk_error(error: io::Error) -> io::Error {
    io::Error::other(error)
}

struct FileReader {
    file: Box<dyn DiskFile>,
    at: u64,
    len: u64,
}

impl Read for FileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = usize::try_from(self.len - self.at).unwrap_or(usize::MAX);
        let count = rest.min(buffer.len());
        if count > 0 {
            let read = self.file.read_exact_at(&mut buffer[..count], self.at);
            read.map_err(disk_error)?;
            self.at += count as u64;
        }
        Ok(count)
    }
}

fn copy(plain: &mut impl Read, output: &dyn DiskFile) -> io::Result<()> {
    let (mut piece, mut at) = (Vec::with_capacity(PIECE_BYTES), 0);
    loop {
        piece.clear();
        let mut next = plain.by_ref().take(PIECE_BYTES as u64);
        if next.read_to_end(&mut piece)? == 0 {
            return Ok(());
        }
        output.write_all_at(&piece, at).map_err(disk_error)?;
        at += piece.len() as u64;
    }
}

#[cfg(test)]
mod tests;
