//! A run's arguments other than its seed, shared by `cluster-tests sim` and the simulator process.

use super::saved::{SavedRun, Settings};
use super::swarm::{Overrides, draw};
use super::world::Setup;
use anyhow::{Result, ensure};
use lab_judges::schedule::Schedule;
use lab_judges::schedule::nemesis::fitting;
use lab_judges::workload::Workload;
use lab_runs::run::plan::{Kind, Plan};
use std::path::{Path, PathBuf};

/// Settings that override what the seed would choose.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct RunArgs {
    /// The number of members (default: 3, 5 or 7, chosen by the seed).
    #[arg(long)]
    pub nodes: Option<usize>,
    /// The number of replicas (default: some in one seed of five; with --nemesis, only if a fault needs them).
    #[arg(long, conflicts_with_all = ["life_story", "accidents", "schedule"], value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(..=4))]
    pub replicas: Option<usize>,
    /// Run only these workloads (default: chosen by the seed).
    #[arg(long, value_enum, value_delimiter = ',')]
    pub workload: Vec<Workload>,
    /// Inject only these faults (default: chosen by the seed).
    #[arg(long, value_delimiter = ',')]
    pub nemesis: Vec<String>,
    /// Total operations per second across all clients (default: chosen by the seed).
    #[arg(long)]
    pub rate: Option<u32>,
    /// Give the members an archive, and restore from it (default: one seed in four).
    #[arg(long)]
    pub archive: bool,
    /// Play a life story instead: clusters are lost and restored from their archive, one after another.
    #[arg(long, conflicts_with_all = ["nodes", "workload", "nemesis", "rate", "archive", "schedule"])]
    pub life_story: bool,
    /// Play an operator's accidents instead: disks are cloned, rolled back, restored, forced and brought back.
    #[arg(long, conflicts_with_all = ["nodes", "workload", "nemesis", "rate", "archive", "schedule", "life_story"])]
    pub accidents: bool,
    /// Replay the fault schedule in this file instead of generating one. It can come from a simulated or a real run, and
    /// its settings are used if it has any.
    #[arg(long, conflicts_with = "nemesis")]
    pub schedule: Option<PathBuf>,
}

impl RunArgs {
    /// The arguments in command-line form: `--nodes 5 --workload bank,lock`.
    pub fn words(&self) -> Vec<String> {
        let mut words = Vec::new();
        let mut add = |flag: &str, value: String| words.extend([flag.to_owned(), value]);
        if let Some(nodes) = self.nodes {
            add("--nodes", nodes.to_string());
        }
        if let Some(replicas) = self.replicas {
            add("--replicas", replicas.to_string());
        }
        if !self.workload.is_empty() {
            let names: Vec<&str> = self.workload.iter().map(|one| one.name()).collect();
            add("--workload", names.join(","));
        }
        if !self.nemesis.is_empty() {
            add("--nemesis", self.nemesis.join(","));
        }
        if let Some(rate) = self.rate {
            add("--rate", rate.to_string());
        }
        if let Some(file) = &self.schedule {
            add("--schedule", file.display().to_string());
        }
        words.extend(self.archive.then(|| "--archive".to_owned()));
        words.extend(self.life_story.then(|| "--life-story".to_owned()));
        words.extend(self.accidents.then(|| "--accidents".to_owned()));
        words
    }

    /// The saved run or recorded schedule, if one was asked for.
    pub fn recorded(&self) -> Result<Option<SavedRun>> {
        let Some(file) = &self.schedule else {
            return Ok(None);
        };
        let saved = SavedRun::read(file)?;
        let nodes = saved.schedule.nodes;
        ensure!(
            self.nodes.is_none_or(|wanted| wanted == nodes),
            "{} is for {nodes} members",
            file.display()
        );
        Ok(Some(saved))
    }

    /// The schedule and the settings. The command line's settings take precedence over a saved file's.
    ///
    /// Whatever neither one sets is drawn from the seed, so replaying a drawn schedule from a file gives the same run.
    pub fn draw(&self, seed: u64, seconds: u64) -> Result<(Schedule, Settings)> {
        let mut wishes = Overrides {
            nodes: self.nodes,
            replicas: self.replicas,
            workloads: self.workload.clone(),
            nemeses: self.nemesis.clone(),
            rate: self.rate,
            archive: self.archive,
        };
        let Some(saved) = self.recorded()? else {
            return draw(seed, seconds, &wishes);
        };
        wishes.nodes = Some(saved.schedule.nodes);
        wishes.replicas = Some(saved.schedule.replicas.map_or(0, |it| it.count));
        wishes.nemeses = saved.schedule.names();
        // The file can name faults that no longer exist, or that suit only another cluster.
        wishes
            .nemeses
            .retain(|name| fitting(saved.schedule.nodes, true).any(|it| it.name == name));
        let (_, drawn) = draw(seed, seconds, &wishes)?;
        let mut settings = saved.settings.unwrap_or_else(|| drawn.clone());
        if !self.workload.is_empty() {
            settings.workloads = drawn.workloads;
        }
        settings.rate = self.rate.unwrap_or(settings.rate);
        if self.archive {
            settings.setup.archive = settings.setup.archive.or(drawn.setup.archive);
        }
        Ok((saved.schedule, settings))
    }

    /// Builds the plan from the seed and these arguments. The members' real files go under `root`.
    pub fn plan(&self, seed: u64, seconds: u64, root: &Path) -> Result<(Plan, Setup)> {
        let (schedule, settings) = self.draw(seed, seconds)?;
        let mut setup = Setup {
            seed,
            nodes: schedule.nodes,
            root: root.to_owned(),
            ..settings.setup
        };
        let replicas = schedule.replicas.iter();
        setup.flags.extend(replicas.flat_map(|it| it.flags()));
        let plan = Plan {
            cluster: Kind::Simulation,
            nodes: schedule.nodes,
            workloads: settings.workloads,
            lacks: Vec::new(),
            nemeses: schedule.names(),
            schedule,
            schedule_file: self.schedule.clone(),
            seconds,
            rate: settings.rate,
            seed,
            timeout_factor: 1,
            upgrade_from: None,
            canary: None,
            data: PathBuf::new(),
            started: String::new(),
            again: None,
        };
        Ok((plan, setup))
    }
}

/// One run: its seed, its length and its command-line overrides.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Run {
    pub seed: u64,
    pub seconds: u64,
    pub wishes: Vec<String>,
}

impl Run {
    /// The command that reproduces the run.
    pub fn again(&self, canary: Option<&str>) -> String {
        let mut words = vec![format!(
            "scripts/simulate --seed {} --time {}s",
            self.seed, self.seconds
        )];
        words.extend(self.wishes.iter().cloned());
        words.extend(canary.map(|canary| format!("--canary {canary}")));
        words.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: RunArgs,
    }

    #[test]
    fn arguments_round_trip_through_the_command_line() {
        let words = "--nodes 5 --replicas 2 --workload bank,lock --nemesis bridge,kill-all --rate 70 --archive";
        let line = |text: &str| Cli::parse_from(format!("x {text}").split(' '));
        assert_eq!(line(words).args.words().join(" "), words);
        assert_eq!(line("--life-story").args.words(), ["--life-story"]);
        let words = "--schedule target/a.json";
        assert_eq!(line(words).args.words().join(" "), words);
        let run = Run {
            seed: 7,
            seconds: 30,
            wishes: line(words).args.words(),
        };
        assert_eq!(
            run.again(Some("stale-read")),
            "scripts/simulate --seed 7 --time 30s --schedule target/a.json --canary stale-read"
        );
    }

    #[test]
    fn saved_run_keeps_its_settings_under_any_seed() {
        let dir = tempfile::tempdir().unwrap();
        let (schedule, settings) = RunArgs::default().draw(3, 30).unwrap();
        let saved = SavedRun {
            settings: Some(settings.clone()),
            schedule: schedule.clone(),
            ..SavedRun::default()
        };
        let file = dir.path().join("saved.json");
        saved.write(&file).unwrap();
        assert_eq!(Schedule::read(&file, None).unwrap(), schedule);
        let args = RunArgs {
            schedule: Some(file),
            ..RunArgs::default()
        };
        assert_eq!(args.draw(4, 30).unwrap(), (schedule, settings));
    }

    #[test]
    fn replaying_a_schedule_from_a_file_keeps_the_other_settings_of_the_seed() {
        let dir = tempfile::tempdir().unwrap();
        let (drawn, setup) = RunArgs::default().plan(3, 30, dir.path()).unwrap();
        let file = dir.path().join("schedule.json");
        std::fs::write(&file, serde_json::to_string(&drawn.schedule).unwrap()).unwrap();
        let args = RunArgs {
            schedule: Some(file),
            ..RunArgs::default()
        };
        let (again, same) = args.plan(3, 30, dir.path()).unwrap();
        assert_eq!(again.schedule, drawn.schedule);
        assert_eq!(again.workloads, drawn.workloads);
        assert_eq!((again.rate, again.nodes), (drawn.rate, drawn.nodes));
        assert_eq!(format!("{setup:?}"), format!("{same:?}"));
        let args = RunArgs {
            nodes: Some(drawn.nodes + 1),
            ..args
        };
        assert!(args.plan(3, 30, dir.path()).is_err());
    }
}
