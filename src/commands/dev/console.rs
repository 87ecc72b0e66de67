//! `quorate dev` without a browser: keys inject faults, events scroll by, and a status line stays at the bottom.
//!
//! The console is only active while the process is in the foreground, so it follows Ctrl-Z, `bg` and `fg`.

use super::fault::Fault;
use super::live::Live;
use super::load::Load;
use super::status::Status;
use super::storm::{SECONDS_DEFAULT, State, Storm};
use super::terminal::{Terminal, grouped};
use anyhow::{Context as _, Result};
use chrono::{DateTime, Local};
use quorate_diagnosis::events::Event;
use rustix::process::{Signal, getpgrp, getpid, getsid, kill_process};
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{broadcast, watch};
use tokio::time::sleep;

/// How often keys are read and the status line is redrawn.
const TICK: Duration = Duration::from_millis(50);
const HELP: &str = "
  k  kill the leader      h  heal everything    ?  show this help
  p  pause the leader     s  run a storm        q  quit
  c  cut off the leader   d  damage the leader's disk
  a  add a machine        x  destroy the leader for good
";

/// The console's state while it owns the terminal.
struct Console<'a> {
    terminal: Terminal,
    live: &'a Live,
    load: &'a Load,
    storm: &'a Arc<Storm>,
    status: watch::Receiver<Status>,
    events: broadcast::Receiver<Event>,
    /// Lines that haven't been printed yet.
    lines: Vec<String>,
}

/// Returns when the user quits. Never returns if there is no terminal. Dropping the future restores the terminal.
pub(super) async fn run(live: &Live, load: &Load, storm: &Arc<Storm>) -> Result<()> {
    if !Terminal::exists() {
        return std::future::pending().await;
    }
    let listen = |which: Signal| {
        signal(SignalKind::from_raw(which.as_raw())).context("cannot install a signal handler")
    };
    let (mut quit, mut suspend) = (listen(Signal::QUIT)?, listen(Signal::TSTP)?);
    let mut console: Option<Console<'_>> = None;
    loop {
        console = console.filter(|_| Terminal::is_foreground()).or_else(|| {
            Some(Console {
                terminal: Terminal::take()?,
                live,
                load,
                storm,
                status: live.status(),
                events: live.events(),
                lines: vec![HELP.to_owned()],
            })
        });
        if let Some(console) = &mut console {
            for key in console.terminal.keys() {
                match key {
                    b'q' => return Ok(()),
                    key => console.press(key).await,
                }
            }
            console.draw();
        }
        tokio::select! {
            () = sleep(TICK) => {}
            _ = quit.recv() => return Ok(()),
            // Under `ssh -t HOST quorate dev` no shell could resume us, so Ctrl-Z is ignored.
            _ = suspend.recv() => if getsid(None) != Ok(getpgrp()) {
                console = None;
                kill_process(getpid(), Signal::STOP).context("cannot suspend the process")?;
            }
        }
    }
}

impl Console<'_> {
    async fn press(&mut self, key: u8) {
        let leader = self.status.borrow().leader;
        let hit_leader = |fault: fn(usize) -> Fault| {
            let leader = leader.context("there is no leader right now")?;
            self.live.inject(fault(leader))
        };
        let done = match key {
            b'k' => hit_leader(Fault::Kill),
            b'p' => hit_leader(Fault::Pause),
            b'c' => hit_leader(Fault::Cut),
            b'd' => hit_leader(Fault::Damage),
            b'x' => hit_leader(Fault::Destroy),
            b'a' => self.live.add_machine().await.map(drop),
            b'h' => self.live.inject(Fault::HealAll),
            b's' => self.storm.start(SECONDS_DEFAULT),
            b'?' => return self.lines.push(HELP.to_owned()),
            _ => return,
        };
        if let Err(error) = done {
            self.lines.push(format!("Can't do that: {error:#}."));
        }
    }

    fn draw(&mut self) {
        while let Ok(event) = self.events.try_recv() {
            self.lines.push(event_line(&event));
        }
        let report = self.storm.report();
        let storm = match report.state {
            State::Running => format!(
                " | storm {} s left",
                report.seconds - report.elapsed_ms / 1000
            ),
            State::Checking => " | checking".to_owned(),
            State::Idle | State::Done | State::Failed => String::new(),
        };
        let tally = self.load.tally();
        let status = format!(
            "{} | {} acked, {} lost{storm}",
            *self.status.borrow(),
            grouped(tally.acknowledged),
            grouped(tally.lost)
        );
        let lines = std::mem::take(&mut self.lines);
        self.terminal.draw(&lines, &status);
    }
}

fn event_line(event: &Event) -> String {
    let time = DateTime::from_timestamp_millis(event.t.cast_signed()).unwrap_or_default();
    let time = time.with_timezone(&Local).format("%H:%M:%S%.3f");
    match event.detail.as_str() {
        "" => format!("{time}  {}", event.text),
        detail => format!("{time}  {}. {detail}", event.text),
    }
}
