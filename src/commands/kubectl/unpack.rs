//! Takes a snapshot out of an archive. k3s and RKE2 write zip files, and k0s writes a tar.gz with its certificates too.
//!
//! The snapshot is recognized by its first bytes, so the names in an archive are never used.

use anyhow::{Result, bail, ensure};
use flate2::CrcReader;
use flate2::bufread::{DeflateDecoder, MultiGzDecoder};
use quorate_base::env::{Disk, DiskFile, disk};
use quorate_etcd_files::bbolt::page::{Meta, ParsedMeta};
use quorate_server::start::restore::open_as_etcd;
use quorate_store::backup::begins_as_ours;
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;

const GZIP: &[u8] = b"\x1f\x8b";
const ZIP_ENTRY: &[u8] = b"PK\x03\x04";
const ZIP_DIRECTORY: &[u8] = b"PK\x01\x02";
const ZIP_DESCRIPTOR: &[u8] = b"PK\x07\x08";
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
            Some(ErrorKind::InvalidInput | ErrorKind::InvalidData) => DAMAGED,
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
fn extract(archive: &mut dyn BufRead, output: &mut dyn Write) -> Result<()> {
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

fn for_each_file(archive: &mut dyn BufRead, visit: Visit<'_>) -> Result<()> {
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
    let octal = |field: &[u8]| {
        let digits = str::from_utf8(field).ok()?.trim_matches(['\0', ' ']);
        u64::from_str_radix(digits, 8).ok()
    };
    loop {
        let mut header: [u8; 512] = next(archive)?;
        if header == [0; 512] {
            return Ok(());
        }
        // The checksum counts its own field as spaces.
        let checksum = octal(&header[148..156]);
        header[148..156].fill(b' ');
        let sum: u64 = header.iter().copied().map(u64::from).sum();
        // Files of 8 GiB or more have their size in an extension, and end up here too.
        let Some(size) = octal(&header[124..136]).filter(|_| checksum == Some(sum)) else {
            bail!("{DAMAGED}, or has a file of 8 GiB or more: try to unpack it first");
        };
        let mut file = Read::take(&mut *archive, size);
        if matches!(header[156], b'0' | 0) {
            visit(&mut file)?;
        }
        let rest = file.limit() + (size.next_multiple_of(BLOCK_BYTES) - size);
        skip(archive, rest)?;
    }
}

/// Reads the entries in order, without the directory. Compressed data marks its own end, so its size doesn't matter, and
/// files over 4 GiB need no extra code.
fn zip(mut archive: &mut dyn BufRead, visit: Visit<'_>) -> Result<()> {
    let mut signature: [u8; 4] = next(&mut archive)?;
    while signature == ZIP_ENTRY {
        let header: [u8; 26] = next(&mut archive)?;
        let number = |at: usize, length: usize| {
            let bytes = header[at..at + length].iter().rev();
            bytes.fold(0, |sum, byte| (sum << 8) | u64::from(*byte))
        };
        let (flags, method, size) = (number(2, 2), number(4, 2), number(14, 4));
        let (is_encrypted, has_descriptor) = (flags & 1 != 0, flags & 8 != 0);
        skip(&mut archive, number(22, 2) + number(24, 2))?;
        let has_size = size != u64::from(u32::MAX) && (size != 0 || !has_descriptor);
        let contents: Box<dyn Read + '_> = match method {
            _ if is_encrypted => bail!(UNSUPPORTED),
            0 if has_size => Box::new(Read::take(&mut *archive, size)),
            8 => Box::new(DeflateDecoder::new(&mut *archive)),
            _ => bail!(UNSUPPORTED),
        };
        let mut file = CrcReader::new(contents);
        visit(&mut file)?;
        io::copy(&mut file, &mut io::sink())?;
        let found = file.crc().sum();
        drop(file);
        let mut expected = number(10, 4);
        if has_descriptor {
            let mut checksum: [u8; 4] = next(&mut archive)?;
            if checksum == ZIP_DESCRIPTOR {
                checksum = next(&mut archive)?;
            }
            expected = u32::from_le_bytes(checksum).into();
            skip(&mut archive, 8)?;
        }
        ensure!(expected == u64::from(found), "{DAMAGED}: CRC mismatch");
        signature = next(&mut archive)?;
        // A descriptor ends with two sizes, which have eight bytes each for a large file.
        if has_descriptor && signature != ZIP_ENTRY && signature != ZIP_DIRECTORY {
            skip(&mut archive, 4)?;
            signature = next(&mut archive)?;
        }
    }
    ensure!(signature == ZIP_DIRECTORY, DAMAGED);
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

fn next<const N: usize>(input: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn skip(input: &mut dyn Read, bytes: u64) -> io::Result<()> {
    match io::copy(&mut Read::take(input, bytes), &mut io::sink())? == bytes {
        true => Ok(()),
        false => Err(ErrorKind::UnexpectedEof.into()),
    }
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
    use flate2::write::{DeflateEncoder, GzEncoder};
    use flate2::{Compression, Crc};
    use proptest::prelude::*;

    const SNAPSHOT: &[u8] = b"QRATEBAK and the rest of a snapshot";
    const OTHER: &[u8] = b"a certificate";

    fn gzipped(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn tarred(files: &[&[u8]]) -> Vec<u8> {
        let mut archive = Vec::new();
        for file in files {
            let mut header = [0_u8; 512];
            header[124..135].copy_from_slice(format!("{:011o}", file.len()).as_bytes());
            header[148..157].copy_from_slice(b"        0");
            header[257..262].copy_from_slice(b"ustar");
            let sum: u64 = header.iter().copied().map(u64::from).sum();
            header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
            archive.extend_from_slice(&header);
            archive.extend_from_slice(file);
            archive.resize(archive.len().next_multiple_of(512), 0);
        }
        [archive, vec![0; 1024]].concat()
    }

    /// Compresses as Go does, with the checksum and two sizes of `size_bytes` after the data. With 0, stores the files
    /// uncompressed and without a descriptor.
    fn zipped(files: &[&[u8]], size_bytes: usize) -> Vec<u8> {
        let mut archive = Vec::new();
        for &file in files {
            let mut crc = Crc::new();
            crc.update(file);
            let (crc, length) = (crc.sum().to_le_bytes(), (file.len() as u64).to_le_bytes());
            let mut header = [0_u8; 26];
            header[22] = 1;
            let mut data = file.to_vec();
            if size_bytes == 0 {
                header[10..14].copy_from_slice(&crc);
                header[14..18].copy_from_slice(&length[..4]);
            } else {
                (header[2], header[4]) = (8, 8);
                let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
                encoder.write_all(file).unwrap();
                data = encoder.finish().unwrap();
                let compressed = (data.len() as u64).to_le_bytes();
                let sizes = [&compressed[..size_bytes], &length[..size_bytes]].concat();
                data.extend([ZIP_DESCRIPTOR, &crc[..], &sizes[..]].concat());
            }
            archive.extend([ZIP_ENTRY, &header[..], &b"n"[..], &data[..]].concat());
        }
        [archive, ZIP_DIRECTORY.to_vec()].concat()
    }

    /// Every format that has several files and a checksum.
    fn archives(files: &[&[u8]]) -> [Vec<u8>; 4] {
        let [stored, small, large] = [0, 4, 8].map(|size_bytes| zipped(files, size_bytes));
        [stored, small, large, gzipped(&tarred(files))]
    }

    fn extracted(mut archive: &[u8]) -> Result<Vec<u8>, String> {
        let mut output = Vec::new();
        let result = extract(&mut archive, &mut output);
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
