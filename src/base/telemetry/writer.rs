//! A queue of lines and the thread that writes them.

use crate::env::Threads;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::time::Duration;

/// The number of lines that can wait to be written. Further lines are dropped.
const QUEUE_LINES: usize = 4096;
/// How long an exiting process waits for a blocked output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

enum Item {
    Line(String),
    /// Requests a reply once all earlier lines are written.
    Flush(SyncSender<()>),
}

#[derive(Default)]
struct Counters {
    /// The number of queued lines, which enforces the limit. The channel itself is unbounded, so that the final flush
    /// always fits.
    waiting: AtomicUsize,
    dropped: AtomicU64,
}

/// The sending side. It never blocks.
#[derive(Clone)]
pub(super) struct Queue {
    lines: Sender<Item>,
    counters: Arc<Counters>,
}

impl Queue {
    /// Returns false if the line was dropped.
    pub(super) fn push(&self, line: String) -> bool {
        let counters = &self.counters;
        let is_queued = counters.waiting.fetch_add(1, Ordering::Relaxed) < QUEUE_LINES
            && self.lines.send(Item::Line(line)).is_ok();
        if !is_queued {
            counters.waiting.fetch_sub(1, Ordering::Relaxed);
            counters.dropped.fetch_add(1, Ordering::Relaxed);
        }
        is_queued
    }
}

/// Flushes the queue when dropped.
pub struct Guard {
    lines: Sender<Item>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        let (done, written) = sync_channel(1);
        if self.lines.send(Item::Flush(done)).is_ok() {
            // On a timeout the output isn't being read, so the remaining lines don't matter.
            written.recv_timeout(FLUSH_TIMEOUT).unwrap_or_default();
        }
    }
}

pub(super) fn start(
    output: impl Write + Send + 'static,
    threads: &dyn Threads,
) -> io::Result<(Queue, Guard)> {
    let (lines, queued) = channel();
    let counters = Arc::new(Counters::default());
    let counted = Arc::clone(&counters);
    // The thread is deliberately detached, because it can block for as long as the output pipe is full. The guard waits
    // for the flush instead, with a timeout.
    let thread = threads.spawn(
        "log-writer",
        Box::new(move || write(output, &queued, &counted)),
    )?;
    drop(thread);
    Ok((
        Queue {
            lines: lines.clone(),
            counters,
        },
        Guard { lines },
    ))
}

fn write(mut output: impl Write, queued: &Receiver<Item>, counters: &Counters) {
    // Write errors can't be reported anywhere. Continue, because the next line might succeed.
    while let Ok(item) = queued.recv() {
        let lost = counters.dropped.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let line = format!(
                "{{\"level\":\"warn\",\"msg\":\"dropped log lines; the output could not keep up\",\
                 \"dropped\":{lost}}}\n"
            );
            output.write_all(line.as_bytes()).unwrap_or_default();
        }
        match item {
            Item::Line(line) => {
                output.write_all(line.as_bytes()).unwrap_or_default();
                counters.waiting.fetch_sub(1, Ordering::Relaxed);
            }
            Item::Flush(done) => {
                output.flush().unwrap_or_default();
                done.try_send(()).unwrap_or_default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::threads::RealThreads;
    use std::sync::{Condvar, Mutex};

    /// A pipe that is not read until `open`.
    #[derive(Clone, Default)]
    struct Pipe {
        state: Arc<State>,
    }

    /// Whether the pipe is open, and the bytes written to it.
    type State = (Mutex<(bool, Vec<u8>)>, Condvar);

    impl Pipe {
        fn open(&self) {
            self.state.0.lock().unwrap().0 = true;
            self.state.1.notify_all();
        }

        fn text(&self) -> String {
            String::from_utf8(self.state.0.lock().unwrap().1.clone()).unwrap()
        }
    }

    impl Write for Pipe {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let state = self.state.0.lock().unwrap();
            let mut state = self.state.1.wait_while(state, |state| !state.0).unwrap();
            state.1.extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn logging_to_a_full_pipe_counts_dropped_lines_instead_of_blocking() {
        let pipe = Pipe::default();
        let (queue, guard) = start(pipe.clone(), &RealThreads).unwrap();
        let pushed = QUEUE_LINES + 100;
        for number in 0..pushed {
            queue.push(format!("{number}\n"));
        }
        pipe.open();
        drop(guard);
        let text = pipe.text();
        let written = text
            .lines()
            .filter(|line| line.parse::<usize>().is_ok())
            .count();
        let counted: usize = text
            .lines()
            .filter_map(|line| {
                line.split_once("\"dropped\":")?
                    .1
                    .strip_suffix('}')?
                    .parse::<usize>()
                    .ok()
            })
            .sum::<usize>();
        assert!(counted >= 99, "{counted}");
        assert_eq!(written + counted, pushed);
    }

    #[test]
    fn dropping_the_guard_flushes_queued_lines() {
        let pipe = Pipe::default();
        pipe.open();
        let (queue, guard) = start(pipe.clone(), &RealThreads).unwrap();
        queue.push("last words\n".into());
        drop(guard);
        assert_eq!(pipe.text(), "last words\n");
    }
}
