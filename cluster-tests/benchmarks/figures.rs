//! The measured figures, by system and round.

use super::system::System;
use std::collections::BTreeMap;
use std::fmt;

/// The unit of a figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    PerSecond,
    Micros,
    Millis,
    Seconds,
    Megabytes,
    MegabytesPerSecond,
    KbPerSecond,
    /// CPU time.
    MillisPerSecond,
    /// A count of occurrences.
    Times,
    /// The ratio of two figures from the same system.
    Ratio,
}

impl Unit {
    /// Formats a value for display, with more decimals for small values.
    pub fn show(self, value: f64) -> String {
        let (value, word) = match self {
            Self::PerSecond if value >= 10_000.0 => (value / 1e3, "k/s"),
            Self::PerSecond => (value, "/s"),
            Self::Micros => (value, " us"),
            Self::Millis => (value, " ms"),
            Self::Seconds => (value, " s"),
            Self::Megabytes => (value, " MB"),
            Self::MegabytesPerSecond => (value, " MB/s"),
            Self::KbPerSecond => (value, " kB/s"),
            Self::MillisPerSecond => (value, " ms/s"),
            Self::Times => return format!("{value:.0}"),
            Self::Ratio => (value, ""),
        };
        match value.abs() {
            large if large >= 100.0 => format!("{value:.0}{word}"),
            medium if medium >= 10.0 => format!("{value:.1}{word}"),
            _ => format!("{value:.2}{word}"),
        }
    }
}

/// One measurement of one system in one round.
#[derive(Clone, Debug)]
pub struct Figure {
    /// For example `put c=256, server`. The name is the same for every system.
    pub name: String,
    pub unit: Unit,
    pub value: f64,
}

impl fmt::Display for Figure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.name, self.unit.show(self.value))
    }
}

/// The results of a scenario on one system.
#[derive(Clone, Debug, Default)]
pub struct Figures(Vec<Figure>);

impl Figures {
    pub fn add(&mut self, name: impl Into<String>, unit: Unit, value: f64) {
        let name = name.into();
        self.0.push(Figure { name, unit, value });
    }
}

impl IntoIterator for Figures {
    type Item = Figure;
    type IntoIter = std::vec::IntoIter<Figure>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// One figure's values for all systems and rounds.
#[derive(Clone, Debug)]
pub struct Series {
    pub name: String,
    pub unit: Unit,
    values: BTreeMap<System, Vec<f64>>,
}

impl Series {
    /// The median over the rounds.
    pub fn of(&self, system: System) -> Option<f64> {
        median(self.values.get(&system)?)
    }
}

/// All figures of a run, in the order they were first measured.
#[derive(Clone, Debug, Default)]
pub struct Collection {
    series: Vec<Series>,
    /// What could not be measured, and why.
    failures: Vec<String>,
}

impl Collection {
    pub fn fail(&mut self, why: String) {
        self.failures.push(why);
    }

    pub fn failures(&self) -> &[String] {
        &self.failures
    }

    pub fn add(&mut self, system: System, figure: Figure) {
        let mut series = self.series.iter();
        let at = series.position(|series| series.name == figure.name);
        let at = at.unwrap_or_else(|| {
            self.series.push(Series {
                name: figure.name,
                unit: figure.unit,
                values: BTreeMap::new(),
            });
            self.series.len() - 1
        });
        if let Some(series) = self.series.get_mut(at) {
            let values = series.values.entry(system).or_default();
            values.push(figure.value);
        }
    }

    pub fn get(&self, name: &str) -> Option<&Series> {
        self.series.iter().find(|series| series.name == name)
    }

    /// The figure with this name, and its variants, which add their settings in parentheses.
    pub fn variants(&self, name: &str) -> impl Iterator<Item = &Series> {
        self.series.iter().filter(move |series| {
            let rest = series.name.strip_prefix(name);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(" ("))
        })
    }

    pub fn all(&self) -> &[Series] {
        &self.series
    }
}

/// For an even number of values, returns the mean of the middle two.
pub fn median(values: &[f64]) -> Option<f64> {
    let mut values = values.to_vec();
    values.sort_unstable_by(f64::total_cmp);
    let upper = *values.get(values.len() / 2)?;
    if values.len() % 2 == 1 {
        return Some(upper);
    }
    let lower = *values.get((values.len() / 2).checked_sub(1)?)?;
    Some(f64::midpoint(lower, upper))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_an_even_count_is_the_midpoint() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0]), Some(2.5));
        assert_eq!(median(&[7.0]), Some(7.0));
    }

    #[test]
    fn precision_depends_on_magnitude() {
        assert_eq!(Unit::PerSecond.show(47_226.4), "47.2k/s");
        assert_eq!(Unit::PerSecond.show(812.4), "812/s");
        assert_eq!(Unit::Micros.show(3.414), "3.41 us");
        assert_eq!(Unit::Times.show(12_896.0), "12896");
    }

    #[test]
    fn each_system_has_its_own_median() {
        let mut all = Collection::default();
        for (system, value) in [
            (System::Etcd, 4.0),
            (System::Quorate, 1.0),
            (System::Quorate, 3.0),
        ] {
            all.add(
                system,
                Figure {
                    name: "x".into(),
                    unit: Unit::Ratio,
                    value,
                },
            );
        }
        let series = all.get("x").unwrap();
        assert_eq!(series.of(System::Etcd), Some(4.0));
        assert_eq!(series.of(System::Quorate), Some(2.0));
    }
}
