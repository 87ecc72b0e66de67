use super::*;
use lab_judges::schedule::fault::{Fault, Who};
use lab_judges::schedule::generate::generate;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

const REDUCER: Reducer = Reducer { recovery_ms: 1000 };

/// A case with `faults` faults, ten seconds apart. Each has a unique name.
fn case(faults: u64, nodes: usize) -> Case {
    let step = |number: u64| Step {
        at_ms: 5000 + number * 10_000,
        for_ms: 8000,
        nemesis: format!("kill-{number}"),
        fault: Fault::Kill { who: Who::One },
        awaits_recovery: false,
    };
    let last_act = LastAct {
        trusts_doctor: false,
        at_ms: 5000 + faults * 10_000,
        for_ms: 4000,
        fault: Fault::Kill { who: Who::Rest },
    };
    Case {
        schedule: Schedule {
            seed: 1,
            nodes,
            replicas: None,
            steps: (0..faults).map(step).collect(),
            traps: Vec::new(),
            last_act: Some(last_act),
            ends_ms: faults * 10_000 + 30_000,
        },
        workloads: Workload::ALL.to_vec(),
        setup: Setup::default(),
    }
}

#[tokio::test]
async fn only_the_settings_that_the_failure_needs_are_kept() {
    let mut whole = case(2, 3);
    whole.setup.flags = ["--a", "--b", "--c"].map(str::to_owned).to_vec();
    (whole.setup.lacks_hard_links, whole.setup.padding_bytes_max) = (true, 9000);
    let mut fails = async |it: &Case| {
        Ok(it.setup.lacks_hard_links && it.setup.flags.contains(&"--b".to_owned()))
    };
    let needed = Setup {
        flags: vec!["--b".to_owned()],
        lacks_hard_links: true,
        ..Setup::default()
    };
    assert_eq!(
        REDUCER.reduce(whole, &mut fails).await.unwrap().setup,
        needed
    );
}

fn names(case: &Case) -> BTreeSet<String> {
    case.schedule.names().into_iter().collect()
}

/// Every case that has exactly one part less than `case`.
fn without_one(case: &Case) -> Vec<Case> {
    let parts = case.parts();
    let fewer = (0..parts.len()).map(|at| {
        let mut rest = parts.clone();
        rest.remove(at);
        case.with_parts(&rest)
    });
    fewer.collect()
}

#[tokio::test]
async fn shrinking_keeps_only_the_faults_and_workloads_that_cause_the_failure() {
    let mut tries = 0;
    let mut fails = async |case: &Case| {
        tries += 1;
        let names = names(case);
        Ok(names.contains("kill-3")
            && names.contains("kill-17")
            && case.workloads.contains(&Workload::Bank))
    };
    let smallest = REDUCER.reduce(case(20, 7), &mut fails).await.unwrap();
    assert!(tries < 80, "{tries}");
    assert_eq!(smallest.schedule.names(), ["kill-3", "kill-17"]);
    assert_eq!(smallest.schedule.last_act, None);
    assert_eq!(smallest.workloads, [Workload::Bank]);
    assert_eq!(smallest.schedule.nodes, 3);
    // The faults are as short and as early as possible, and back to back.
    let times = smallest.schedule.steps.iter().map(|s| (s.at_ms, s.for_ms));
    let times: Vec<(u64, u64)> = times.collect();
    assert_eq!(times, [(CALM_MS, 500), (CALM_MS + 500, 500)]);
    assert_eq!(
        smallest.schedule.ends_ms,
        smallest.schedule.healed_ms() + 1000
    );
}

#[tokio::test]
async fn shrinking_keeps_the_durations_that_the_failure_needs() {
    let mut fails = async |case: &Case| {
        let long = case.schedule.steps.iter().any(|step| step.for_ms >= 3000);
        Ok(long && case.schedule.ends_ms >= 33_333)
    };
    let smallest = REDUCER.reduce(case(6, 5), &mut fails).await.unwrap();
    assert_eq!(smallest.schedule.steps.len(), 1);
    assert_eq!(smallest.schedule.steps[0].for_ms, 4000);
    let ends = smallest.schedule.ends_ms;
    assert!((33_333..34_500).contains(&ends), "{ends}");
}

#[tokio::test]
async fn unconditional_failure_shrinks_to_no_faults() {
    let smallest = REDUCER
        .reduce(case(9, 3), &mut async |_: &Case| Ok(true))
        .await
        .unwrap();
    assert_eq!(smallest.schedule.faults().count(), 0);
    assert_eq!(smallest.workloads.len(), 1);
    assert_eq!(smallest.schedule.ends_ms, CALM_MS + 1000);
}

#[tokio::test]
async fn shrinking_stops_when_the_budget_ends() {
    let mut left = 3;
    let mut fails = async |_: &Case| {
        left -= 1;
        Ok(left >= 0)
    };
    let smallest = REDUCER.reduce(case(9, 3), &mut fails).await.unwrap();
    assert!(smallest.schedule.faults().count() <= 9);
    let never = &mut async |_: &Case| Ok(false);
    assert_eq!(REDUCER.reduce(case(9, 3), never).await.unwrap(), case(9, 3));
}

/// Fails if a case contains any of these sets of faults, unless one of the `hidden_by` faults masks the failure.
#[derive(Debug)]
struct Oracle {
    any_of: Vec<BTreeSet<String>>,
    hidden_by: BTreeSet<String>,
}

impl Oracle {
    fn draw(all: &[String], random: &mut StdRng) -> Self {
        let sets = random.random_range(1..4);
        let mut some = |count| {
            let count = random.random_range(count);
            all.sample(random, count).cloned().collect()
        };
        Self {
            any_of: (0..sets).map(|_| some(1..5)).collect(),
            hidden_by: some(0..3),
        }
    }

    fn fails(&self, case: &Case) -> bool {
        let there = names(case);
        let shown = there.len() % 2 == 1 || self.hidden_by.is_disjoint(&there);
        shown && self.any_of.iter().any(|set| set.is_subset(&there))
    }
}

/// For any oracle, even one in which extra faults hide the failure, the result must fail, be a subset of the original
/// and need each of its faults.
#[tokio::test]
async fn every_fault_in_a_shrunk_schedule_is_needed_for_the_failure() {
    let (mut checked, mut faults) = (0, 0);
    for seed in 0..400 {
        let mut random = StdRng::seed_from_u64(seed);
        let whole = case(random.random_range(1..16), 5);
        let oracle = Oracle::draw(&whole.schedule.names(), &mut random);
        if !oracle.fails(&whole) {
            continue;
        }
        let mut fails = async |case: &Case| Ok(oracle.fails(case));
        let smallest = REDUCER.reduce(whole.clone(), &mut fails).await.unwrap();
        assert!(oracle.fails(&smallest), "seed {seed}: {oracle:?}");
        assert!(names(&smallest).is_subset(&names(&whole)));
        for less in without_one(&smallest) {
            assert!(!oracle.fails(&less), "seed {seed}: {oracle:?}, {smallest}");
        }
        checked += 1;
        faults += smallest.schedule.steps.len();
    }
    assert!(checked > 150 && faults > checked, "{checked}, {faults}");
}

/// A reduced schedule must be runnable: its steps are sorted by time, and it ends after all of them.
#[tokio::test]
async fn reduced_schedule_is_valid() {
    for seed in 0..50 {
        let names = ["bridge", "kill-leader", "disk-hang", "minority"].map(str::to_owned);
        let schedule = generate(seed, 5, 60_000, &names).unwrap();
        let whole = Case {
            setup: Setup::default(),
            schedule,
            workloads: vec![Workload::Set],
        };
        let mut random = StdRng::seed_from_u64(seed);
        let mut fails = async |_: &Case| Ok(random.random());
        let smallest = REDUCER.reduce(whole, &mut fails).await.unwrap();
        let schedule = &smallest.schedule;
        assert!(schedule.steps.is_sorted_by_key(|step| step.at_ms));
        assert!(schedule.steps.iter().all(|step| step.at_ms >= CALM_MS));
        assert!(schedule.ends_ms >= schedule.healed_ms());
    }
}
