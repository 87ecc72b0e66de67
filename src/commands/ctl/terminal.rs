//! Text for a person at a terminal. Any client can choose what keys, values and names contain, so they are escaped.

use super::go;
use quorate_base::escape::is_unprintable;
pub(super) use quorate_base::escape::{lines as escaped, one_line};
use std::io::{IsTerminal, stderr, stdout};
use std::path::Path;
use std::sync::LazyLock;

/// The name that the program was started under, such as `etcdctl` for a link.
pub(super) fn own_name() -> String {
    let path = std::env::args_os().next().unwrap_or_default();
    let name = Path::new(&path).file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Whether to format this stream for a person. Never under etcd's program names, because many runbooks parse the output
/// of `kubectl exec -it POD etcdctl …`.
fn has_reader(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && !has_etcds_name()
}

pub(super) fn has_etcds_name() -> bool {
    matches!(own_name().as_str(), "etcdctl" | "etcdutl")
}

/// Whether stdout is formatted for a person.
pub(super) fn is_stdout() -> bool {
    static ANSWER: LazyLock<bool> = LazyLock::new(|| has_reader(&stdout()));
    *ANSWER
}

/// Whether stderr is formatted for a person.
pub(super) fn is_stderr() -> bool {
    has_reader(&stderr())
}

/// A key or a name as one word, quoted if needed. The result can be pasted into `quorate shell`.
pub(super) fn word(bytes: &[u8]) -> String {
    let is_special = |it: char| is_unprintable(it) || it.is_whitespace();
    match str::from_utf8(bytes) {
        Ok(text)
            if !text.is_empty()
                && !text.contains(['"', '\'', '\\'])
                && !text.contains(is_special) =>
        {
            text.to_owned()
        }
        _ => go::quote(bytes),
    }
}

/// Left-aligned columns under headings. A column whose cells are all empty is left out.
pub(super) fn columns<const COLUMNS: usize>(
    headings: [&str; COLUMNS],
    rows: impl IntoIterator<Item = [String; COLUMNS]>,
) -> String {
    let one_line = |cell: String| escaped(cell.as_bytes()).replace(['\n', '\t'], " ");
    let rows = Vec::from_iter(rows.into_iter().map(|row| row.map(one_line)));
    if rows.is_empty() {
        return String::new();
    }
    let widths: [Option<usize>; COLUMNS] = std::array::from_fn(|column| {
        let widest = rows.iter().map(|row| row[column].chars().count()).max()?;
        (widest > 0).then(|| widest.clamp(headings[column].len(), PADDED_MAX))
    });
    let mut text = String::new();
    for row in [headings.map(str::to_owned)].iter().chain(&rows) {
        let cells = row.iter().zip(widths);
        let cells = cells.filter_map(|(cell, width)| width.map(|width| format!("{cell:width$}  ")));
        text += cells.collect::<String>().trim_end();
        text.push('\n');
    }
    text
}

/// The widest that a column is padded. A longer cell overflows its column, instead of widening every row.
const PADDED_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::ffi::OsString;
    use std::os::unix::ffi::OsStringExt;

    #[test]
    fn columns_are_aligned_and_empty_ones_are_left_out() {
        let rows = [["a\nb", "", "1"], ["c", "", ""]].map(|row| row.map(str::to_owned));
        assert_eq!(columns(["A", "B", "C"], rows), "A    C\na b  1\nc\n");
        assert_eq!(columns(["A"], [["x".repeat(70_000)]]).len(), 70_003);
    }

    proptest! {
        #[test]
        fn any_word_is_read_back(key in prop::collection::vec(any::<u8>(), 0..6)) {
            prop_assert_eq!(go::unambiguous_words(&word(&key)), Some(vec![OsString::from_vec(key)]));
        }
    }
}
