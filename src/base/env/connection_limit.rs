//! Divides the file descriptors between connections and the member's own files.

use super::process;

/// The minimum number of file descriptors reserved for the member itself, as in etcd. RocksDB keeps its SST files open,
/// so the actual reserve is the largest of three numbers: this minimum, a quarter of the open file limit, and twice the
/// number of files open when the member starts accepting clients.
const RESERVED_FILES_MIN: u64 = 150;

/// Returns the maximum number of open connections for a listener.
pub(super) fn connections_max() -> usize {
    let open = process::open_files().unwrap_or(0);
    connections_of(process::open_files_max(), open)
}

fn connections_of(files_max: Option<u64>, open: u64) -> usize {
    let Some(files) = files_max else {
        return usize::MAX;
    };
    let reserved = RESERVED_FILES_MIN
        .max(files / 4)
        .max(open.saturating_mul(2));
    let left = files.saturating_sub(reserved);
    usize::try_from(left).unwrap_or(usize::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_reserves_file_descriptors_for_the_member() {
        assert_eq!(connections_of(None, 5000), usize::MAX);
        assert_eq!(connections_of(Some(100), 40), 1);
        assert_eq!(connections_of(Some(256), 40), 106);
        assert_eq!(connections_of(Some(1024), 40), 768);
        assert_eq!(connections_of(Some(1024), 400), 224, "a large state");
    }
}
