//! What the kernel's error codes say about a disk. No other code lists them.

use rustix::io::Errno;
use std::io;

/// The codes with which a read reports bad data. `EIO` isn't the only one, because direct reads pass on the block
/// layer's own codes (`block/blk-core.c`).
const DAMAGE: [Errno; 5] = [
    Errno::IO,
    // A medium error.
    Errno::NODATA,
    // A failed integrity check of the device.
    Errno::ILSEQ,
    // A bad checksum or structure of the file system.
    Errno::BADMSG,
    Errno::UCLEAN,
];
const FULL: [Errno; 2] = [Errno::NOSPC, Errno::DQUOT];

/// Whether a read failed because of the file's contents: a bad sector, or a checksum mismatch that the file system
/// detected.
pub fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, UnexpectedEof};
    Errno::from_io_error(error).is_some_and(|it| DAMAGE.contains(&it))
        || matches!(error.kind(), InvalidData | UnexpectedEof)
}

/// Whether a write failed because the file system, or a quota in it, has no room.
pub fn is_full(error: &io::Error) -> bool {
    let mut kinds = FULL.into_iter().map(|it| io::Error::from(it).kind());
    kinds.any(|it| it == error.kind())
}

/// Whether the file system or the device can't do direct I/O, or needs larger blocks for it.
pub(super) fn is_unsupported(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, Unsupported};
    matches!(error.kind(), InvalidInput | Unsupported)
}

/// Like [`is_damage`], for libraries that keep only the text of the system's error.
pub fn names_damage(text: &str) -> bool {
    names(text, &DAMAGE)
}

/// Like [`is_full`], for libraries that keep only the text of the system's error.
pub fn names_full(text: &str) -> bool {
    names(text, &FULL)
}

fn names(text: &str, codes: &[Errno]) -> bool {
    codes.iter().any(|code| {
        let described = io::Error::from(*code).to_string();
        text.contains(described.split(" (os error").next().unwrap_or(&described))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_and_its_text_have_one_meaning() {
        for (code, meaning) in [
            (Errno::IO, (true, false, false)),
            (Errno::NODATA, (true, false, false)),
            (Errno::ILSEQ, (true, false, false)),
            (Errno::NOSPC, (false, true, false)),
            (Errno::DQUOT, (false, true, false)),
            (Errno::INVAL, (false, false, true)),
            (Errno::OPNOTSUPP, (false, false, true)),
            (Errno::TIMEDOUT, (false, false, false)),
        ] {
            let error = io::Error::from(code);
            let found = (is_damage(&error), is_full(&error), is_unsupported(&error));
            assert_eq!(found, meaning, "{error}");
            let text = format!("IO error: 000012.sst: {error}");
            assert_eq!((names_damage(&text), names_full(&text)), (found.0, found.1));
        }
    }
}
