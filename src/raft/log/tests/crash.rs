//! Crash tests. They run random operations and cut the power at every disk change, and again during
//! recovery.
//!
//! The checker knows every state that the log went through, record by record. After a power cut,
//! the log must be in one of those states, and no older than the last operation whose callback
//! reported `Ok`. This one comparison catches lost entries and votes that were acknowledged,
//! entries that were never written, holes, and truncated entries that reappear.

use super::restarts::restarted_often;
use super::{at, entry, open, open_threaded};
use crate::log::{LogEntry, LogError, LogState, SegmentedLog, Vote};
use quorate_base::env::disk_memory::MemoryDisk;
use quorate_base::types::Position;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

/// The expected content of the log.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    state: LogState,
    entries: Vec<LogEntry>,
}

#[derive(Clone, Debug)]
enum Step {
    Append(Vec<LogEntry>),
    Vote(Vote),
    Truncate(Option<Position>),
    Purge(Position),
}

impl Model {
    fn of(log: &SegmentedLog) -> Self {
        Self::try_of(log).unwrap()
    }

    fn try_of(log: &SegmentedLog) -> io::Result<Self> {
        let entries = log.read(0, u64::MAX, usize::MAX)?;
        Ok(Self {
            state: log.state(),
            entries,
        })
    }

    fn next_index(&self) -> u64 {
        self.state.last.map_or(0, |last| last.index + 1)
    }

    fn truncate(&mut self, keep: Option<Position>) {
        let kept = keep.map_or(0, |keep| keep.index + 1);
        self.entries.retain(|entry| entry.position.index < kept);
        self.state.last = keep.or(self.state.purged);
    }

    fn purge(&mut self, upto: Position) {
        self.entries
            .retain(|entry| entry.position.index > upto.index);
        self.state.purged = Some(upto);
        if self.entries.is_empty() {
            self.state.last = Some(upto);
        }
    }
}

/// Tracks the log's states, and checks that recovery finds one that is allowed.
struct Judge {
    /// The state after recovery, followed by the state after each queued record.
    states: Mutex<Vec<Model>>,
    /// Index of the newest state that a callback reported as durable.
    durable: AtomicUsize,
    term: Mutex<u64>,
}

impl Judge {
    fn new(start: Model, term: u64) -> Arc<Self> {
        Arc::new(Self {
            states: Mutex::new(vec![start]),
            durable: AtomicUsize::new(0),
            term: Mutex::new(term),
        })
    }

    fn newest(&self) -> Model {
        self.states.lock().unwrap().last().unwrap().clone()
    }

    /// Picks a random step that Raft could request in the newest state, and records the resulting
    /// states.
    fn draw(&self, rng: &mut StdRng) -> Step {
        let model = self.newest();
        let mut term = self.term.lock().unwrap();
        let step = match rng.random_range(0..100) {
            0..=64 => {
                let count = rng.random_range(1..6);
                let bytes = match rng.random_range(0..20) {
                    0 => 20_000,
                    1..=3 => 3_000,
                    _ => rng.random_range(0..700),
                };
                let next = model.next_index();
                Step::Append(
                    (next..next + count)
                        .map(|index| entry(*term, index, bytes))
                        .collect(),
                )
            }
            65..=79 => {
                *term += 1;
                let node = rng.random_range(1..4);
                Step::Vote(Vote {
                    term: *term,
                    node,
                    committed: rng.random_bool(0.5),
                })
            }
            80..=89 if !model.entries.is_empty() => {
                *term += 1;
                let keep = rng.random_range(0..model.entries.len());
                let before = keep.checked_sub(1).map(|at| model.entries[at].position);
                Step::Truncate(before.or(model.state.purged))
            }
            _ => {
                let next = model.next_index();
                let beyond = rng.random_bool(0.2);
                let first = model.state.purged.map_or(0, |purged| purged.index + 1);
                if beyond || model.entries.is_empty() || first >= next {
                    Step::Purge(at(*term, next + rng.random_range(0..5)))
                } else {
                    let upto = rng.random_range(0..model.entries.len());
                    Step::Purge(model.entries[upto].position)
                }
            }
        };
        let mut states = self.states.lock().unwrap();
        let mut model = model;
        match &step {
            Step::Append(entries) => {
                for entry in entries {
                    model.entries.push(entry.clone());
                    model.state.last = Some(entry.position);
                    states.push(model.clone());
                }
            }
            Step::Vote(vote) => {
                model.state.vote = Some(*vote);
                states.push(model);
            }
            Step::Truncate(keep) => {
                model.truncate(*keep);
                states.push(model);
            }
            Step::Purge(upto) => {
                model.purge(*upto);
                states.push(model);
            }
        }
        step
    }

    /// Queues a step. Its callback marks every state so far as durable.
    fn submit(self: &Arc<Self>, log: &SegmentedLog, step: Step) -> io::Result<()> {
        let reached = self.states.lock().unwrap().len() - 1;
        let judge = self.clone();
        let done = Box::new(move |result: io::Result<()>| {
            if result.is_ok() {
                let before = judge.durable.fetch_max(reached, Ordering::SeqCst);
                assert!(before < reached, "callbacks must run in queue order");
            }
        });
        match step {
            Step::Append(entries) => log.append(entries, done),
            Step::Vote(vote) => log.save_vote(vote, done),
            Step::Truncate(keep) => log.truncate_after(keep),
            Step::Purge(upto) => log.purge(upto),
        }
    }

    fn judge(&self, found: &Model, scenario: &str) {
        let states = self.states.lock().unwrap();
        let durable = self.durable.load(Ordering::SeqCst);
        assert!(
            states[durable..].contains(found),
            "{scenario}: recovered {:?} with {} entries; durable was {:?}, newest {:?}",
            found.state,
            found.entries.len(),
            states[durable].state,
            states.last().unwrap().state,
        );
    }
}

/// Runs `steps` random steps, or fewer if the power fails.
fn run(log: &SegmentedLog, judge: &Arc<Judge>, rng: &mut StdRng, steps: usize) -> io::Result<()> {
    let mut left = steps;
    while left > 0 {
        let together = rng.random_range(1..6).min(left);
        left -= together;
        let first = judge.draw(rng);
        // Operations that a callback queues while the writer is busy form one group.
        let reached = judge.states.lock().unwrap().len() - 1;
        if let (Step::Append(entries), true) = (&first, together > 1) {
            let (inner, noted, seed) = (log.clone(), judge.clone(), rng.random());
            let done = Box::new(move |result: io::Result<()>| {
                if result.is_err() {
                    return;
                }
                noted.durable.fetch_max(reached, Ordering::SeqCst);
                let mut rng = StdRng::seed_from_u64(seed);
                for _ in 1..together {
                    let step = noted.draw(&mut rng);
                    if noted.submit(&inner, step).is_err() {
                        return;
                    }
                }
            });
            log.append(entries.clone(), done)?;
        } else {
            judge.submit(log, first)?;
        }
        assert_eq!(
            log.state(),
            judge.newest().state,
            "readers must see queued operations"
        );
    }
    Ok(())
}

/// Simulates one run of a member: opens the log, checks it, and writes. Returns `Err` if the power
/// failed.
fn live(
    disk: &MemoryDisk,
    judge: &mut Arc<Judge>,
    rng: &mut StdRng,
    steps: usize,
    scenario: &str,
) -> io::Result<()> {
    let log = match open(disk) {
        Ok(log) => log,
        Err(error @ LogError::Io { .. }) => return Err(error.into()),
        Err(error) => panic!("{scenario}: {error}"),
    };
    let found = Model::of(&log);
    judge.judge(&found, scenario);
    let term = *judge.term.lock().unwrap();
    *judge = Judge::new(found, term + 1);
    run(&log, judge, rng, steps)
}

/// Simulates several runs of `steps` steps, each ending in a power cut. The first cut is at disk
/// change `cut`.
fn lives(seed: u64, cut: u64, steps: usize) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut chance = StdRng::seed_from_u64(seed ^ (cut << 32));
    let mut disk = MemoryDisk::default();
    let mut judge = Judge::new(Model::default(), 1);
    let mut cut = cut;
    for life in 0..4 {
        let scenario = format!("seed {seed}, life {life}, power cut at change {cut}");
        disk.cut_at(cut);
        live(&disk, &mut judge, &mut rng, steps, &scenario).ok();
        disk = disk.after_cut(&mut chance);
        // The next cut often hits the recovery, or comes just after it.
        let reach = if chance.random_bool(0.5) { 12 } else { 120 };
        cut = chance.random_range(1..reach);
    }
    let scenario = format!("seed {seed}, last life");
    live(&disk, &mut judge, &mut rng, steps, &scenario).unwrap();
}

/// Counts the disk changes in a run without a power cut.
fn changes(seed: u64, steps: usize) -> u64 {
    let disk = MemoryDisk::default();
    let mut judge = Judge::new(Model::default(), 1);
    let mut rng = StdRng::seed_from_u64(seed);
    live(&disk, &mut judge, &mut rng, steps, "no cut").unwrap();
    let log = open(&disk).unwrap();
    assert_eq!(
        Model::of(&log),
        judge.newest(),
        "seed {seed}: a clean restart must recover everything"
    );
    disk.changes()
}

#[test]
fn nothing_acknowledged_is_lost_wherever_the_power_is_cut() {
    let mut cuts = 0;
    for seed in 0..24 {
        for cut in 1..=changes(seed, 40) {
            lives(seed, cut, 40);
            cuts += 1;
        }
    }
    assert!(
        cuts > 3000,
        "only {cuts} cuts: the runs are too short to be meaningful"
    );
}

#[test]
fn nothing_acknowledged_is_lost_when_a_start_continues_in_the_last_segment() {
    let base = restarted_often();
    let log = open(&base.copy()).unwrap();
    let (start, segments) = (Model::of(&log), log.segment_numbers());
    let mut continued = 0;
    for seed in 0..1500 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut disk, mut judge) = (base.copy(), Judge::new(start.clone(), 1));
        for life in 0..5 {
            let scenario = format!("seed {seed}, life {life}");
            disk.cut_at(rng.random_range(1..40));
            match open(&disk) {
                Ok(log) => {
                    continued += usize::from(life > 0 && log.segment_numbers() == segments);
                    judge.judge(&Model::of(&log), &scenario);
                    let term = *judge.term.lock().unwrap();
                    judge = Judge::new(Model::of(&log), term + 1);
                    if log.start_sealing().is_ok() && run(&log, &judge, &mut rng, 2).is_ok() {
                        log.close().ok();
                    }
                }
                Err(LogError::Io { .. }) => {}
                Err(error) => panic!("{scenario}: {error}"),
            }
            disk = match rng.random_bool(0.5) {
                true => disk.after_cut(&mut rng),
                false => disk.take_over(),
            };
        }
    }
    assert!(continued > 300, "only {continued} starts continued");
}

#[test]
fn nothing_acknowledged_is_lost_with_background_threads() {
    for seed in 0..60 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut disk = MemoryDisk::default();
        let mut judge = Judge::new(Model::default(), 1);
        for life in 0..4 {
            disk.cut_at(rng.random_range(1..400));
            // The power can fail in a background thread before the log gets its first operation.
            if let Ok(log) = open_threaded(&disk)
                && let Ok(found) = Model::try_of(&log)
            {
                judge.judge(&found, &format!("seed {seed}, life {life}"));
                let term = *judge.term.lock().unwrap();
                judge = Judge::new(found, term + 1);
                for _ in 0..200 {
                    let step = judge.draw(&mut rng);
                    if judge.submit(&log, step).is_err() {
                        break;
                    }
                }
                log.close().ok();
            }
            disk = disk.after_cut(&mut rng);
        }
        let log = open(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        judge.judge(&Model::of(&log), &format!("seed {seed}, last life"));
    }
}
