//! Memory that is aligned for direct I/O.

use bytes::BufMut;
use std::io;
use std::ops::{Deref, DerefMut};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

/// The alignment for direct I/O. It must be a multiple of the disk's block size, which is rarely more than 4 KiB. A
/// file system that needs a larger alignment rejects the write.
pub(super) const BLOCK: usize = 4096;

/// A buffer that starts on a block boundary, so that it can be written to disk without a copy.
pub struct AlignedBuffer {
    /// The bytes before `start` are padding.
    bytes: Vec<u8>,
    start: usize,
}

impl AlignedBuffer {
    /// An empty buffer with this capacity.
    pub fn with_capacity(bytes: usize) -> Self {
        let mut space = Vec::<u8>::with_capacity(bytes + BLOCK);
        let start = space.as_ptr().align_offset(BLOCK).min(BLOCK);
        space.resize(start, 0);
        Self {
            bytes: space,
            start,
        }
    }

    pub fn zeros(bytes: usize) -> Self {
        let mut space = vec![0; bytes + BLOCK];
        let start = space.as_ptr().align_offset(BLOCK).min(BLOCK);
        space.truncate(start + bytes);
        Self {
            bytes: space,
            start,
        }
    }

    /// Joins `parts`, and fills the rest of the last block with zeros.
    pub(super) fn padded(parts: &[&[u8]]) -> Self {
        let length = parts
            .iter()
            .map(|part| part.len())
            .sum::<usize>()
            .next_multiple_of(BLOCK);
        let mut buffer = Self::with_capacity(length);
        for part in parts {
            buffer.bytes.extend_from_slice(part);
        }
        buffer.bytes.resize(buffer.start + length, 0);
        buffer
    }

    /// Replaces the contents with the next `count` bytes of a stream. Exceeding the capacity works, but can make the
    /// buffer slower to write.
    ///
    /// Fails with `UnexpectedEof` if the stream ends early, and with `TimedOut` if it is silent for `stall_timeout`.
    pub async fn fill(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        count: usize,
        stall_timeout: Duration,
    ) -> io::Result<()> {
        self.bytes.truncate(self.start);
        let end = self.start + count;
        while self.bytes.len() < end {
            let left = end - self.bytes.len();
            let mut space = (&mut self.bytes).limit(left);
            if timeout(stall_timeout, from.read_buf(&mut space)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.bytes.get(self.start..).unwrap_or_default()
    }
}

impl DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.bytes.get_mut(self.start..).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    const TIMEOUT: Duration = Duration::from_secs(1);

    #[test]
    fn padded_buffer_consists_of_whole_aligned_blocks() {
        for (length, zeros) in [(0, BLOCK - 2), (BLOCK - 2, 0), (40 * BLOCK - 1, BLOCK - 1)] {
            let body = vec![7; length];
            let buffer = AlignedBuffer::padded(&[&[1, 2], &body]);
            assert!(*buffer == [vec![1, 2], body, vec![0; zeros]].concat());
            assert_eq!(buffer.as_ptr().align_offset(BLOCK), 0);
        }
    }

    #[tokio::test]
    async fn fill_replaces_the_contents_and_stays_aligned() {
        let sent: Vec<u8> = (0..20_000_u32).map(|at| at.to_le_bytes()[0]).collect();
        let mut stream = sent.as_slice();
        let mut buffer = AlignedBuffer::with_capacity(9_000);
        for range in [0..9_000, 9_000..9_000, 9_000..12_000, 12_000..20_000] {
            buffer
                .fill(&mut stream, range.len(), TIMEOUT)
                .await
                .unwrap();
            assert_eq!(*buffer, sent[range]);
            assert_eq!(buffer.as_ptr().align_offset(BLOCK), 0);
        }
        let ended = buffer.fill(&mut stream, 1, TIMEOUT).await.unwrap_err();
        assert_eq!(ended.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test(start_paused = true)]
    async fn fill_waits_for_a_slow_sender_but_times_out_on_a_silent_one() {
        let (mut sender, mut stream) = tokio::io::duplex(1);
        let sent = tokio::spawn(async move {
            for byte in 0..9 {
                tokio::time::sleep(TIMEOUT / 2).await;
                sender.write_all(&[byte]).await.unwrap();
            }
            sender
        });
        let mut buffer = AlignedBuffer::with_capacity(10);
        buffer.fill(&mut stream, 9, TIMEOUT).await.unwrap();
        let _silent = sent.await.unwrap();
        let given_up = buffer.fill(&mut stream, 1, TIMEOUT).await.unwrap_err();
        assert_eq!(given_up.kind(), io::ErrorKind::TimedOut);
    }
}
