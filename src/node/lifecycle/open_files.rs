//! Checks that the limit on open files is high enough for the state's files.

use anyhow::ensure;

/// File descriptors needed besides the tables: for the log, peer connections and a few clients.
const OTHERS_MIN: u64 = 150;

/// Fails if the limit is already too low, and warns if it soon will be.
///
/// The engine keeps every table open. At the limit the next flush fails, which stops the member. All members hold the
/// same data, so they would all stop at about the same time.
pub(super) fn check(tables: usize, files_max: Option<u64>) -> anyhow::Result<()> {
    let Some(files_max) = files_max else {
        return Ok(());
    };
    let tables = tables as u64;
    ensure!(
        tables + OTHERS_MIN <= files_max,
        "the state has {tables} files that must stay open, but this process can only open \
         {files_max}: raise the hard limit on open files (LimitNOFILE= in a systemd unit, \
         `ulimit -Hn`) to {} or more",
        suggestion(tables)
    );
    if tables * 2 + OTHERS_MIN > files_max {
        tracing::warn!(
            tables,
            files_max,
            suggested_limit = suggestion(tables),
            "the number of data files will soon exceed the open file limit; raise the hard limit"
        );
    }
    Ok(())
}

/// A limit that allows four times as many tables as now, plus one client connection for each of those tables.
fn suggestion(tables: u64) -> u64 {
    (tables * 8).max(1024).next_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_fails_if_the_state_needs_more_files_than_the_limit() {
        assert!(check(usize::MAX, None).is_ok());
        assert!(check(106, Some(256)).is_ok());
        let refused = check(107, Some(256)).unwrap_err().to_string();
        assert!(refused.contains("has 107 files") && refused.contains("1024 or more"));
    }
}
