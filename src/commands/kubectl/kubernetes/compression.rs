//! The frames in which an API server with `--storage-compression-config` stores objects, since Kubernetes 1.38.
//!
//! A frame has a prefix, one byte for the algorithm, a checksum and a body. The checksum is the CRC-32C of all
//! other bytes, in little-endian order. The API server compresses first, so an encrypted value has the frame inside.

use crc_fast::{CrcAlgorithm, Digest};
use flate2::{Decompress, FlushDecompress, Status};
use prost::encoding::decode_varint;

pub(super) const COMPRESSED: &[u8] = b"\0k8s";
/// The body is the object itself, because compression didn't make it smaller.
const STORED: u8 = 0;
/// The body is the object's length as a varint, and then a raw DEFLATE stream.
const DEFLATE: u8 = 1;
/// The API server neither compresses nor decompresses a larger object.
const OBJECT_BYTES_MAX: usize = 1472 * 1024;

/// Why a frame cannot be read. The text completes "the object is …".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFrame {
    #[error("damaged: its compressed data doesn't match its checksum")]
    Checksum,
    #[error("damaged: its compressed data is malformed")]
    Malformed,
    #[error("compressed with algorithm {0}, which this program doesn't know (upgrade Quorate)")]
    Algorithm(u8),
    #[error("too large to decompress: it declares {0} bytes, and Kubernetes allows 1472 KiB")]
    TooLarge(u64),
}

/// Returns the object in a frame.
pub(super) fn decompress(frame: &[u8]) -> Result<Vec<u8>, BadFrame> {
    let (start, rest) = frame.split_first_chunk::<5>().ok_or(BadFrame::Malformed)?;
    let (sum, body) = rest.split_first_chunk::<4>().ok_or(BadFrame::Malformed)?;
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(start);
    digest.update(body);
    // This comes first, so that a damaged algorithm byte isn't mistaken for a newer algorithm.
    if digest.finalize() != u64::from(u32::from_le_bytes(*sum)) {
        return Err(BadFrame::Checksum);
    }
    match start[4] {
        STORED => Ok(body.to_vec()),
        DEFLATE => inflate(body),
        other => Err(BadFrame::Algorithm(other)),
    }
}

/// Stops at the declared length, however much more the stream holds.
fn inflate(mut body: &[u8]) -> Result<Vec<u8>, BadFrame> {
    let declared = decode_varint(&mut body).map_err(|_| BadFrame::Malformed)?;
    let length = usize::try_from(declared).unwrap_or(usize::MAX);
    if length > OBJECT_BYTES_MAX {
        return Err(BadFrame::TooLarge(declared));
    }
    // With a spare byte, a full buffer always means that the stream is too long.
    let mut object = vec![0_u8; length + 1];
    let mut stream = Decompress::new(false);
    let status = stream.decompress(body, &mut object, FlushDecompress::Finish);
    let is_exact = stream.total_out() == declared && stream.total_in() == body.len() as u64;
    if !is_exact || !matches!(status, Ok(Status::StreamEnd)) {
        return Err(BadFrame::Malformed);
    }
    object.truncate(length);
    Ok(object)
}
