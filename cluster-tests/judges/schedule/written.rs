//! Schedules that a user writes on the command line: `isolate-leader at 5s for 10s`.

use super::fault::Fault;
use super::generate::step;
use super::nemesis::{self, Nemesis};
use super::{Schedule, Step};
use anyhow::{Context as _, Result, bail, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use std::time::Duration;

/// The default time before a fault, and after the last one.
pub const CALM_MS: u64 = 5000;
/// The default length of a fault.
pub const LENGTH_MS: u64 = 10_000;
const FORM: &str = "write NAME [at 5s] [for 10s] [by 200ms]";

/// Parses a duration such as "60s", "5m", "250ms" or "90".
pub fn duration(text: &str) -> Result<Duration> {
    let digits = text.find(|c: char| !c.is_ascii_digit());
    let (number, unit) = text.split_at(digits.unwrap_or(text.len()));
    match (number.parse::<u32>().map(u64::from), unit) {
        (Ok(number), "ms") => Ok(Duration::from_millis(number)),
        (Ok(number), "s" | "") => Ok(Duration::from_secs(number)),
        (Ok(number), "m") => Ok(Duration::from_secs(number * 60)),
        _ => bail!("{text:?} is not a duration such as 500ms, 60s or 5m"),
    }
}

/// Builds a schedule from the `--fault` arguments. The run lasts at least `total_ms`, and ends with a period without
/// faults.
pub fn schedule(faults: &[String], seed: u64, nodes: usize, total_ms: u64) -> Result<Schedule> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut schedule = Schedule {
        seed,
        nodes,
        ..Schedule::default()
    };
    for text in faults {
        let step = read(text, schedule.healed_ms() + CALM_MS, nodes, &mut random);
        schedule
            .steps
            .push(step.with_context(|| format!("--fault {text:?}"))?);
    }
    schedule.steps.sort_by_key(|it| it.at_ms);
    schedule.ends_ms = total_ms.max(schedule.healed_ms() + CALM_MS);
    Ok(schedule)
}

fn read(text: &str, at_ms: u64, nodes: usize, random: &mut StdRng) -> Result<Step> {
    let mut words = text.split_whitespace();
    let Nemesis {
        name,
        nodes_min,
        make,
        ..
    } = nemesis::injectable(words.next().context(FORM)?)?;
    ensure!(nodes >= *nodes_min, "it needs --nodes {nodes_min}");
    let (mut step, mut seen) = (step(name, at_ms, LENGTH_MS, make(random)), Vec::new());
    while let Some(word) = words.next() {
        ensure!(
            ["at", "for", "by"].contains(&word),
            "{word:?} is unexpected: {FORM}"
        );
        ensure!(!seen.contains(&word), "{word:?} is there twice");
        seen.push(word);
        let value = words
            .next()
            .with_context(|| format!("a duration must follow {word:?}"))?;
        let ms = u64::try_from(duration(value)?.as_millis())?;
        match (word, &mut step.fault) {
            ("at", _) => step.at_ms = ms,
            ("for", _) => step.for_ms = ms,
            (_, Fault::Degrade { quality, .. }) => quality.delay_ms = ms,
            _ => bail!("\"by\" is the delay of a fault such as slow-links"),
        }
    }
    ensure!(step.for_ms > 0, "a fault must last for some time");
    Ok(step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::seq::IndexedRandom as _;

    fn of(faults: &[&str]) -> Result<Schedule> {
        schedule(
            &Vec::from_iter(faults.iter().map(|it| (*it).to_owned())),
            1,
            3,
            0,
        )
    }

    #[test]
    fn durations_have_units() {
        for (text, ms) in [
            ("60s", 60_000),
            ("5m", 300_000),
            ("7", 7000),
            ("250ms", 250),
        ] {
            assert_eq!(duration(text).unwrap().as_millis(), ms);
        }
        assert!(duration("x").is_err() && duration("3h").is_err() && duration("").is_err());
    }

    #[test]
    fn fault_without_times_follows_the_others() {
        let schedule = of(&[
            " kill-leader  for 2s at 1s",
            "silence-leader",
            "slow-links at 0s for 1s by 70ms",
        ])
        .unwrap();
        let times = schedule.steps.iter().map(|it| (it.at_ms, it.for_ms));
        assert_eq!(
            Vec::from_iter(times),
            [(0, 1000), (1000, 2000), (8000, 10_000)]
        );
        assert_eq!(schedule.ends_ms, 23_000);
        assert!(
            matches!(&schedule.steps[0].fault, Fault::Degrade { quality, .. } if quality.delay_ms == 70)
        );
    }

    #[test]
    fn mistakes_are_named() {
        for (text, words) in [
            ("", "write NAME"),
            ("isolate", "there is no fault \"isolate\""),
            ("clock-jump", "only the simulation"),
            ("ring", "--nodes 5"),
            ("kill-one after 5s", "\"after\" is unexpected"),
            ("kill-one at", "must follow"),
            ("kill-one at 1s at 2s", "twice"),
            ("kill-one for 0s", "must last"),
            ("kill-one at 1.5s", "such as 500ms"),
            ("kill-one by 5ms", "slow-links"),
        ] {
            let error = format!("{:#}", of(&[text]).unwrap_err());
            assert!(error.contains(words), "{text}: {error}");
        }
    }

    #[test]
    fn any_words_give_a_schedule_or_an_error() {
        let words = [
            "slow",
            "kill-one",
            "at",
            "for",
            "by",
            "5s",
            "4294967295m",
            "0",
            "é",
            "-1",
        ];
        let mut random = StdRng::seed_from_u64(1);
        for length in (0..5000).map(|it| it % 8) {
            let text = Vec::from_iter((0..length).map(|_| *words.choose(&mut random).unwrap()));
            if let Ok(schedule) = of(&[&text.join(" ")]) {
                assert!(schedule.ends_ms > schedule.healed_ms());
            }
        }
    }
}
