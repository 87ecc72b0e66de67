//! Takes a snapshot out of an archive. k3s and RKE2 write zip files, and k0s writes a tar.gz with its certificates too.
//!
//! The snapshot is recognized by its first bytes, so the names in an archive are never used.

use anyhow::{Result, anyhow, ensure};
use flate2::bufread::MultiGzDecoder;
use quorate_base::env::{Disk, DiskFile, disk};
use quorate_directory::restore::open_as_etcd;
use quorate_etcd_files::bbolt::page::{Meta, ParsedMeta};
use quorate_store::backup::begins_as_ours;
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;
use zip::ZipArchive;
use zip::result::ZipError;

const GZIP: &[u8] = b"\x1f\x8b";
const ZIP_ENTRY: &[u8] = b"PK\x03\x04";
/// The magic bytes of xz, zstd and bzip2 files.
const OTHER_COMPRESSIONS: [&[u8]; 3] = [b"\xfd7zX", b"\x28\xb5\x2f\xfd", b"BZh"];
/// The block size of tar, which is also enough to recognize any file.
const BLOCK_BYTES: u64 = 512;
const BUFFER_BYTES: usize = 1 << 20;
const DAMAGED: &str = "the archive is damaged";
const UNSUPPORTED: &str = "this kind of archive is not supported: unpack it first";

/// Opens a snapshot in etcd's format. It is unpacked and converted in `TMPDIR` if necessary.
pub(super) fn open(path: &Path, disk: &Arc<dyn Disk>) -> Result<Box<dyn DiskFile>> {
    let file = disk.open_to_read(path)?;
    let start = first_block(&mut Stream(file.as_ref(), 0))?;
    let begins = |magic: &[u8]| start.starts_with(magic);
    ensure!(
        !OTHER_COMPRESSIONS.into_iter().any(begins),
        "the file is compressed: unpack it first"
    );
    if is_snapshot(&start) || !(begins(GZIP) || begins(ZIP_ENTRY) || is_tar(&start)) {
        return open_as_etcd(path, disk);
    }
    let dir = disk::private_temporary_dir()?;
    let unpacked = dir.path().join("snapshot");
    let copy = disk.create(&unpacked)?;
    let mut input = BufReader::with_capacity(BUFFER_BYTES, Stream(file.as_ref(), 0));
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, Stream(copy.as_ref(), 0));
    extract(&mut input, &mut output).map_err(|error| {
        let advice = match error.downcast_ref::<io::Error>().map(io::Error::kind) {
            Some(ErrorKind::UnexpectedEof) => "the archive is truncated",
            Some(ErrorKind::InvalidInput | ErrorKind::InvalidData | ErrorKind::Other) => DAMAGED,
            Some(ErrorKind::Unsupported) => UNSUPPORTED,
            Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                "TMPDIR has no room to unpack it"
            }
            _ => return error,
        };
        error.context(advice)
    })?;
    // The file stays readable after its directory is removed.
    open_as_etcd(&unpacked, disk)
}

/// Copies an archive's only snapshot to `output`.
fn extract(archive: &mut (impl BufRead + Seek), output: &mut dyn Write) -> Result<()> {
    let mut count = 0;
    for_each_file(archive, &mut |file| {
        let start = first_block(file)?;
        if is_snapshot(&start) {
            count += 1;
            ensure!(
                count == 1,
                "the archive has several snapshots: unpack it, and choose one"
            );
            io::copy(&mut Read::chain(start.as_slice(), file), output)?;
        }
        Ok(())
    })?;
    ensure!(count == 1, "the archive has no etcd snapshot");
    Ok(output.flush()?)
}

type Visit<'v> = &'v mut dyn FnMut(&mut dyn Read) -> Result<()>;

fn for_each_file(archive: &mut (impl BufRead + Seek), visit: Visit<'_>) -> Result<()> {
    let start = archive.fill_buf()?;
    let (is_zip, is_gzip) = (start.starts_with(ZIP_ENTRY), start.starts_with(GZIP));
    if is_zip {
        return zip(archive, visit);
    }
    let mut plain: Box<dyn Read + '_> = match is_gzip {
        true => Box::new(MultiGzDecoder::new(archive)),
        false => Box::new(archive),
    };
    let start = first_block(&mut plain)?;
    let mut whole = Read::chain(start.as_slice(), plain);
    match is_tar(&start) {
        true => tar(&mut whole, visit)?,
        false => visit(&mut whole)?,
    }
    // gzip's checksum is at the very end.
    io::copy(&mut whole, &mut io::sink())?;
    Ok(())
}

fn tar(archive: &mut dyn Read, visit: Visit<'_>) -> Result<()> {
    for file in tar::Archive::new(archive).entries()? {
        let mut file = file?;
        if file.header().entry_type().is_file() {
            visit(&mut file)?;
        }
    }
    Ok(())
}

fn zip(archive: impl Read + Seek, visit: Visit<'_>) -> Result<()> {
    let explain = |error: ZipError| match error {
        ZipError::Io(error) => error.into(),
        ZipError::InvalidArchive(_) => {
            anyhow!(error).context("the archive is truncated or damaged")
        }
        _ => anyhow!(error).context(UNSUPPORTED),
    };
    let mut archive = ZipArchive::new(archive).map_err(explain)?;
    for index in 0..archive.len() {
        let mut file = archive.by_index(index).map_err(explain)?;
        visit(&mut file)?;
        // Read to the end, so that the checksum is verified. Otherwise a snapshot with damaged first bytes would be
        // skipped as an unrelated file.
        io::copy(&mut file, &mut io::sink())?;
    }
    Ok(())
}

fn is_snapshot(start: &[u8]) -> bool {
    begins_as_ours(start) || Meta::read(start) != ParsedMeta::Nothing
}

fn is_tar(start: &[u8]) -> bool {
    start.get(257..).is_some_and(|it| it.starts_with(b"ustar"))
}

fn first_block(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut block = Vec::new();
    Read::take(input, BLOCK_BYTES).read_to_end(&mut block)?;
    Ok(block)
}

/// A file, and the offset at which it is read or written next.
struct Stream<'f>(&'f dyn DiskFile, u64);

impl Read for Stream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = usize::try_from(self.0.len()?.saturating_sub(self.1));
        let length = rest.unwrap_or(usize::MAX).min(buffer.len());
        self.0.read_exact_at(&mut buffer[..length], self.1)?;
        self.1 += length as u64;
        Ok(length)
    }
}

impl Seek for Stream<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let offset = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(change) => self.1.checked_add_signed(change),
            SeekFrom::End(change) => self.0.len()?.checked_add_signed(change),
        };
        self.1 = offset.ok_or(ErrorKind::InvalidInput)?;
        Ok(self.1)
    }
}

impl Write for Stream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all_at(bytes, self.1)?;
        self.1 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use proptest::prelude::*;
    use zip::write::SimpleFileOptions;
    use zip::{CompressionMethod, ZipWriter};

    const SNAPSHOT: &[u8] = b"QRATEBAK and the rest of a snapshot";
    const OTHER: &[u8] = b"a certificate";

    fn gzipped(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn tarred(files: &[&[u8]]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for &file in files {
            let mut header = tar::Header::new_ustar();
            header.set_size(file.len() as u64);
            archive.append_data(&mut header, "n", file).unwrap();
        }
        archive.into_inner().unwrap()
    }

    /// Writes as Go does, with the checksum and two sizes of `size_bytes` after the data. With 0, doesn't compress.
    fn zipped(files: &[&[u8]], size_bytes: usize) -> Vec<u8> {
        let method = match size_bytes {
            0 => CompressionMethod::Stored,
            _ => CompressionMethod::Deflated,
        };
        let options = SimpleFileOptions::default()
            .compression_method(method)
            .large_file(size_bytes == 8);
        let mut archive = ZipWriter::new_stream(Vec::new());
        for (number, file) in files.iter().enumerate() {
            archive.start_file(number.to_string(), options).unwrap();
            archive.write_all(file).unwrap();
        }
        archive.finish().unwrap().into_inner()
    }

    /// Every format that has several files and a checksum.
    fn archives(files: &[&[u8]]) -> [Vec<u8>; 4] {
        let [stored, small, large] = [0, 4, 8].map(|size_bytes| zipped(files, size_bytes));
        [stored, small, large, gzipped(&tarred(files))]
    }

    fn extracted(archive: &[u8]) -> Result<Vec<u8>, String> {
        let mut output = Vec::new();
        let result = extract(&mut io::Cursor::new(archive), &mut output);
        result.map(|()| output).map_err(|error| error.to_string())
    }

    #[test]
    fn the_snapshot_is_found_among_other_files() {
        let files = [OTHER, SNAPSHOT, OTHER];
        let others = [tarred(&files), gzipped(SNAPSHOT)];
        for archive in archives(&files).into_iter().chain(others) {
            assert_eq!(extracted(&archive), Ok(SNAPSHOT.to_vec()));
        }
    }

    #[test]
    fn an_archive_must_have_exactly_one_snapshot() {
        for (file, why) in [(OTHER, "no etcd snapshot"), (SNAPSHOT, "several snapshots")] {
            for archive in archives(&[file, file]) {
                let error = extracted(&archive).unwrap_err();
                assert!(error.contains(why), "{error}");
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn damage_never_gives_a_wrong_snapshot(
            format in 0..4_usize,
            place in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let mut archive = archives(&[OTHER, SNAPSHOT])[format].clone();
            prop_assert!(extracted(&archive[..place.index(archive.len())]).is_err());
            *place.get_mut(&mut archive) = byte;
            if let Ok(snapshot) = extracted(&archive) {
                prop_assert_eq!(snapshot, SNAPSHOT.to_vec());
            }
            // Without gzip, the damage reaches tar's headers.
            let mut plain = tarred(&[OTHER, SNAPSHOT]);
            *place.get_mut(&mut plain) = byte;
            if let Ok(snapshot) = extracted(&plain) {
                prop_assert_eq!(snapshot.len(), SNAPSHOT.len());
            }
        }
    }
}
