//! `cluster-tests list`: the faults, workloads, judges and scripted scenarios. The descriptions come from the code
//! itself, so the list is always complete.

use crate::application;
use crate::story::STORIES;
use anyhow::Result;
use lab_judges::feature::Feature;
use lab_judges::judge::judge;
use lab_judges::record::recording::Recording;
use lab_judges::schedule::nemesis::{
    COMBINED, FOR_PROGRAMS, Nemesis, WITH_REPLICAS, fitting, for_program, needs_replicas,
};
use lab_judges::workload::Workload;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use std::fmt::Write as _;

/// A name and its description.
type Entry = (String, String);

/// Formats the whole list. It shows the faults of a simulation if `for_simulation` is set, and otherwise those of a run
/// with real processes.
pub fn text(for_simulation: bool) -> Result<String> {
    let mut text = String::new();
    let sections = [
        (
            "Faults (--fault, --nemesis), with sample values",
            faults(for_simulation),
        ),
        (
            "Faults that hit your program (--fault, --nemesis)",
            Vec::from_iter(application::faults::described().filter(|_| !for_simulation)),
        ),
        ("Workloads (--workload)", described::<Workload>()),
        ("Features (--require)", described::<Feature>()),
        ("Judges of a run with faults", judges()),
        ("Stories (cluster-tests/golden/*.script)", stories()),
    ];
    for (title, entries) in sections.into_iter().filter(|it| !it.1.is_empty()) {
        let width = entries.iter().map(|(name, _)| name.len()).max();
        let width = width.unwrap_or(0);
        writeln!(text, "{title}:\n")?;
        for (name, what) in entries {
            writeln!(text, "  {name:width$}  {what}")?;
        }
        writeln!(text)?;
    }
    Ok(text)
}

fn faults(for_simulation: bool) -> Vec<Entry> {
    let describe = |nemesis: &Nemesis| {
        let fault = (nemesis.make)(&mut StdRng::seed_from_u64(0));
        let also = for_program(nemesis.name);
        let what = format!("{fault}{also} [{}]", conditions(nemesis));
        (nemesis.name.to_owned(), what)
    };
    let combined = (
        COMBINED.to_owned(),
        "two to four of these at once [safety]".to_owned(),
    );
    let for_programs = FOR_PROGRAMS.iter().filter(|_| !for_simulation);
    let all = fitting(usize::MAX, for_simulation)
        .chain(WITH_REPLICAS)
        .chain(for_programs);
    all.map(describe).chain([combined]).collect()
}

/// Describes what must hold under a fault, and which clusters support it.
fn conditions(nemesis: &Nemesis) -> String {
    let mut conditions = vec![match nemesis.expects.serves_within {
        Some(timeouts) => format!("serves within {timeouts} election timeouts"),
        None => format!(
            "safety only: {}",
            nemesis.expects.excuse.unwrap_or_default()
        ),
    }];
    if let Some(most) = nemesis.expects.elections_max {
        conditions.push(format!("at most {most} elections"));
    }
    if nemesis.nodes_min > 3 {
        conditions.push(format!("{} members", nemesis.nodes_min));
    }
    if needs_replicas(nemesis.name) {
        conditions.push("replicas".to_owned());
    }
    if !nemesis.real {
        conditions.push("simulation only".to_owned());
    }
    conditions.join(", ")
}

fn described<T: clap::ValueEnum>() -> Vec<Entry> {
    let describe = |value: &T| {
        let value = value.to_possible_value()?;
        Some((value.get_name().to_owned(), value.get_help()?.to_string()))
    };
    T::value_variants().iter().filter_map(describe).collect()
}

/// Collects each judge's guarantee, which it reports even for an empty run.
fn judges() -> Vec<Entry> {
    let findings = judge(&Recording::default()).into_iter();
    findings
        .map(|finding| (finding.judge, finding.promise))
        .collect()
}

/// The first line of a story is its description.
fn stories() -> Vec<Entry> {
    let describe = |(name, script): &(&str, &str)| {
        let title = script.lines().next().unwrap_or_default();
        (
            (*name).to_owned(),
            title.trim_start_matches("# ").to_owned(),
        )
    };
    STORIES.iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_list_entry_appears_once_with_a_description() {
        for (entries, at_least) in [
            (
                faults(true),
                lab_judges::schedule::nemesis::CATALOGUE.len() + 1,
            ),
            (faults(false), 50),
            (described::<Workload>(), Workload::ALL.len()),
            (judges(), 35),
            (stories(), 25),
        ] {
            assert!(entries.len() >= at_least, "{entries:?}");
            let names: BTreeSet<&String> = entries.iter().map(|(name, _)| name).collect();
            assert_eq!(names.len(), entries.len(), "{entries:?}");
            assert!(entries.iter().all(|(_, what)| !what.is_empty()));
        }
        assert!(!text(false).unwrap().contains("clock-jump"));
    }
}
