//! Describes calls and values for a finding's timeline.

use super::super::transcript::Exchange;
use super::super::truth::Event;
use super::history::Write;
use lab_judges::report::proof::Step;
use lab_judges::report::text::counted;

const CHARS_MAX: usize = 60;
const LISTED_MAX: usize = 3;

/// A key or a value on one line, without anything that a terminal would act on.
pub(super) fn text(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes[..bytes.len().min(4 * CHARS_MAX + 4)].utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '"' | '\'' => text.push(letter),
                _ => text.extend(letter.escape_debug()),
            }
        }
        text += &chunk.invalid().escape_ascii().to_string();
    }
    match text.char_indices().nth(CHARS_MAX) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text,
    }
}

/// Returns "once" or, for example, "26 times".
pub(super) fn times(count: usize) -> String {
    match count {
        1 => "once".to_owned(),
        _ => counted(count as u64, "time", "times"),
    }
}

pub(super) fn pair(change: &Event) -> String {
    format!("{} = {}", text(&change.key), text(&change.value))
}

pub(super) fn change(change: &Event) -> String {
    match change.is_delete {
        true => format!("deletes {}", text(&change.key)),
        false => format!("puts {}", pair(change)),
    }
}

fn listed(items: impl ExactSizeIterator<Item = String>) -> String {
    let more = items.len().saturating_sub(LISTED_MAX);
    let shown = Vec::from_iter(items.take(LISTED_MAX)).join(", ");
    match more {
        0 => shown,
        _ => format!("{shown} and {more} more"),
    }
}

/// Something that happens at one moment, to a copy or in the cluster.
pub(super) fn moment(copy: Option<usize>, at: u64, text: String) -> Step {
    Step {
        copy,
        from: at,
        to: at,
        text,
        is_offender: false,
    }
}

pub(super) fn call(call: &Exchange, text: String) -> Step {
    Step {
        to: call.seen.unwrap_or(call.sent),
        ..moment(Some(call.origin.copy), call.sent, text)
    }
}

/// A write from its sending to its effect. `subject` is the change to name first, and `remark` can be empty.
pub(super) fn write(write: &Write<'_>, subject: &Event, remark: &str) -> Step {
    let others = write.changes.iter().filter(|it| it.key != subject.key);
    let changes = Vec::from_iter([subject].into_iter().chain(others));
    let changes = listed(changes.into_iter().map(change));
    let guard = match write.compares.is_empty() {
        true => "without a comparison".to_owned(),
        false => {
            let keys = write.compares.iter().map(|it| text(&it.key));
            format!("comparing {}", listed(keys))
        }
    };
    let text = format!("{changes}, {guard} (revision {}). {remark}", write.revision);
    Step {
        to: write.applied.max(write.call.sent),
        ..call(write.call, text.trim_end().to_owned())
    }
}

pub(super) fn offending(step: Step) -> Step {
    Step {
        is_offender: true,
        ..step
    }
}
