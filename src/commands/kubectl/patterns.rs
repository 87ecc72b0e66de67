//! `changes --count` and `--fights`: fields that change again and again.

use super::change::{Change, Field, What};
use super::target::Target;
use super::text::{note, table};
use crate::kubernetes::Location;
use quorate_ctl::go;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often a field must be changed back before it counts as a conflict between programs. Once is just an undo.
const REVERSALS_MIN: usize = 2;

/// The changes of one field of one object, oldest first. Never empty.
struct Series<'c> {
    object: String,
    path: String,
    changes: Vec<(&'c Change, &'c Field)>,
}

/// Groups the changes by object and field, with the most frequently changed field first.
fn series<'c>(target: &Target, changes: &'c [(&Location, Change)]) -> Vec<Series<'c>> {
    let mut fields = BTreeMap::<_, Vec<_>>::new();
    for (location, change) in changes {
        if let What::Field(field) = &change.what {
            let key = (target.label(location), field.path());
            fields.entry(key).or_default().push((change, field));
        }
    }
    let series = |((object, path), changes)| Series {
        object,
        path,
        changes,
    };
    let mut all: Vec<_> = fields.into_iter().map(series).collect();
    all.sort_by_key(|series| Reverse(series.changes.len()));
    all
}

impl Series<'_> {
    fn values(&self) -> String {
        let (first, last) = (self.changes[0].1, self.changes[self.changes.len() - 1].1);
        let ends = [&first.difference.old, &first.difference.new];
        let alternates = self
            .changes
            .iter()
            .all(|it| ends.contains(&&it.1.difference.new));
        let ([old, new], [_, latest]) = (first.values(), last.values());
        match self.changes.len() {
            _ if first.is_secret => "(hidden)".to_owned(),
            1 => format!("{old} -> {new}"),
            _ if alternates => format!("{old} <-> {new}"),
            _ => format!("{old} -> ... -> {latest}"),
        }
    }

    /// The average time between two changes.
    fn interval(&self) -> Option<String> {
        let first = self.changes.first()?.0.when.unix_ms()?;
        let last = self.changes.last()?.0.when.unix_ms()?;
        let ms = last
            .checked_sub(first)?
            .checked_div(self.changes.len() as u64 - 1)?;
        Some(go::duration(Duration::from_secs((ms + 500) / 1000)))
    }

    /// If programs keep reverting each other's changes to this field, describes the two latest values and who set each.
    fn fight(&self) -> Option<String> {
        let pairs = self
            .changes
            .array_windows()
            .filter(|[(one, first), (other, second)]| {
                one.manager != other.manager && first.difference.old == second.difference.new
            });
        let reversals: Vec<_> = pairs.collect();
        let sides = reversals
            .last()
            .filter(|_| reversals.len() >= REVERSALS_MIN)?;
        let side = |(change, field): (&Change, &Field)| {
            format!("{} by {}", field.values()[1], change.by())
        };
        Some(sides.map(side).join(" <-> "))
    }
}

pub(super) fn counts(target: &Target, changes: &[(&Location, Change)]) -> String {
    let row = |series: Series<'_>| {
        let managers: BTreeSet<_> = series.changes.iter().map(|it| it.0.by()).collect();
        [
            series.object.clone(),
            series.path.clone(),
            series.values(),
            series.changes.len().to_string(),
            series.interval().unwrap_or_default(),
            Vec::from_iter(managers).join(", "),
        ]
    };
    let rows: Vec<_> = series(target, changes).into_iter().map(row).collect();
    let object = target.header();
    table([object, "FIELD", "VALUES", "CHANGES", "EVERY", "BY"], &rows).concat()
}

pub(super) fn fights(target: &Target, changes: &[(&Location, Change)]) -> String {
    let row = |series: Series<'_>| {
        let (fight, count) = (series.fight()?, series.changes.len().to_string());
        Some([series.object, series.path, fight, count])
    };
    let rows: Vec<_> = series(target, changes)
        .into_iter()
        .filter_map(row)
        .collect();
    if rows.is_empty() {
        note("No two programs keep changing a field back.");
        return String::new();
    }
    table(["OBJECT", "FIELD", "VALUES", "CHANGES"], &rows).concat()
}
