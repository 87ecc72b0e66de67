//! Progress output: one updating line on a terminal, a line per fault in a file, and nothing in a simulation. Ctrl-C
//! ends a run early.

use super::sampler::Leadership;
use lab_judges::record::operation::Outcome;
use lab_judges::record::recorder::Recorder;
use std::io::{IsTerminal as _, Write as _};
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::interval;

const PERIOD: Duration = Duration::from_millis(250);
const ERASE_LINE: &str = "\r\x1b[2K";

/// Shows a run's progress, and can end it early. This is the run's only contact with the outside world.
pub trait Progress {
    /// The run has begun, and will last about `ends_ms`.
    fn begin(&mut self, recorder: &Recorder, leader: watch::Receiver<Leadership>, ends_ms: u64);

    /// Prints one line.
    fn say(&mut self, text: &str);

    /// The run is over.
    fn end(&mut self);

    /// Resolves when the run should heal the cluster, stop early and judge what it has recorded.
    fn interruption(&self) -> Pin<Box<dyn Future<Output = ()>>>;
}

/// Shows nothing and never interrupts. A simulation uses this, because it must not depend on the outside world.
#[derive(Clone, Copy, Debug, Default)]
pub struct Silent;

impl Progress for Silent {
    fn begin(&mut self, _: &Recorder, _: watch::Receiver<Leadership>, _: u64) {}

    fn say(&mut self, _: &str) {}

    fn end(&mut self) {}

    fn interruption(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(std::future::pending())
    }
}

/// Replaces the terminal's last line. Prints nothing if standard output isn't a terminal.
pub fn status_line(text: &str) {
    if std::io::stdout().is_terminal() {
        print!("{ERASE_LINE}{text}");
        // Ignore errors from a closed terminal.
        std::io::stdout().flush().unwrap_or_default();
    }
}

/// Shows progress on standard output.
#[derive(Debug)]
pub struct Terminal {
    task: Option<JoinHandle<()>>,
    /// Whether standard output is a terminal.
    live: bool,
}

impl Default for Terminal {
    fn default() -> Self {
        let live = std::io::stdout().is_terminal();
        Self { task: None, live }
    }
}

impl Terminal {
    /// For a terminal that another program writes to as well.
    pub fn without_status_line() -> Self {
        Self {
            task: None,
            live: false,
        }
    }
}

impl Progress for Terminal {
    fn begin(&mut self, recorder: &Recorder, leader: watch::Receiver<Leadership>, ends_ms: u64) {
        self.task = Some(start(recorder, leader, ends_ms, self.live));
    }

    fn say(&mut self, text: &str) {
        if self.live {
            print!("{ERASE_LINE}");
        }
        println!("{text}");
    }

    fn end(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
        if self.live {
            status_line("");
        }
    }

    fn interruption(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        // This also resolves if the signal handler cannot be installed.
        Box::pin(async { tokio::signal::ctrl_c().await.unwrap_or_default() })
    }
}

/// Operation counts so far.
#[derive(Default)]
struct Count {
    operations: usize,
    ok: usize,
    refused: usize,
    unknown: usize,
}

/// Spawns a task that prints progress until it is aborted.
fn start(
    recorder: &Recorder,
    leader: watch::Receiver<Leadership>,
    ends_ms: u64,
    live: bool,
) -> JoinHandle<()> {
    let recorder = recorder.clone();
    tokio::spawn(async move {
        let mut ticks = interval(PERIOD);
        let mut count = Count::default();
        let mut told = 0;
        loop {
            ticks.tick().await;
            let mut lines = Vec::new();
            let faults = {
                let notes = recorder.notes();
                for operation in notes.operations.iter().skip(count.operations) {
                    match operation.outcome {
                        Outcome::Ok { .. } => count.ok += 1,
                        Outcome::Refused(_) => count.refused += 1,
                        Outcome::Unknown(_) => count.unknown += 1,
                    }
                }
                count.operations = notes.operations.len();
                for window in notes.windows.iter().skip(told) {
                    let began = seconds(window.began);
                    lines.push(match &window.skipped {
                        Some(why) => format!("{began}  {}: skipped: {why}", window.nemesis),
                        None => format!("{began}  {}: {}", window.nemesis, window.text),
                    });
                }
                told = notes.windows.len();
                let now = notes
                    .windows
                    .iter()
                    .filter(|w| w.began == w.ended && w.skipped.is_none());
                now.map(|window| window.nemesis.clone()).collect::<Vec<_>>()
            };
            let now = *leader.borrow();
            let who = now
                .leader
                .map_or("nobody leads".to_owned(), |node| format!("n{node} leads"));
            let what = if faults.is_empty() {
                "calm".to_owned()
            } else {
                faults.join(" + ")
            };
            for line in lines {
                println!("{}{line}", if live { ERASE_LINE } else { "" });
            }
            if live {
                print!(
                    "{ERASE_LINE}{} of {} s  {what}  |  {} answers, {} refused, {} unknown  |  {who}, term {}",
                    seconds(recorder.now()),
                    ends_ms / 1000,
                    count.ok,
                    count.refused,
                    count.unknown,
                    now.term,
                );
                std::io::stdout().flush().unwrap_or_default();
            }
        }
    })
}

/// Formats microseconds as padded seconds, such as " 12.5".
fn seconds(us: u64) -> String {
    format!("{:>5}.{}", us / 1_000_000, us % 1_000_000 / 100_000)
}
