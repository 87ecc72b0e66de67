//! Whether the process may open as many files as the state has.

use anyhow::ensure;

/// Besides the tables: the log, connections to members, and a few clients.
const OTHERS_MIN: u64 = 150;

/// The engine keeps every table open. Beyond the limit the next flush fails, and with it the member, on all members at
/// about the same time: they hold the same.
///
/// # Errors
/// One sentence: the limit is too low even now.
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

/// Room for four times the state, and as many clients.
fn suggestion(tables: u64) -> u64 {
    (tables * 8).max(1024).next_power_of_two()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_with_more_files_than_may_be_open_is_refused() {
        assert!(check(usize::MAX, None).is_ok());
        assert!(check(106, Some(256)).is_ok());
        let refused = check(107, Some(256)).unwrap_err().to_string();
        assert!(refused.contains("has 107 files") && refused.contains("1024 or more"));
    }
}
