//! Threads and runtimes. Blocking work runs on a [`Worker`], which is a thread in production. In the simulation it runs
//! inline, so that a member has no second thread with nondeterministic timing. A delay before each job simulates its
//! duration there ([`Threads::later`], [`Worker::paused`]).
#![allow(clippy::disallowed_methods, reason = "env is the one home of threads")]

use super::tasks::{Fused, blown, is_blown, spawn, start_thread};
use futures_util::future::BoxFuture;
use rustix::process::setpriority_process;
use std::io;
use std::panic::resume_unwind;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// The number of jobs that can queue for one worker. Further callers wait.
const WORKER_QUEUE_MAX: usize = 1024;

/// The variable that limits the number of CPUs that etcd uses, like any Go program.
const CORES_VARIABLE: &str = "GOMAXPROCS";

pub type Job = Box<dyn FnOnce() + Send>;
/// Waits for the simulated duration of a job that starts now.
pub type Pause = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

pub trait Threads: Send + Sync + 'static {
    /// Creates a worker that runs jobs one at a time, in order. `name` appears in `top -H`.
    fn worker(&self, name: &str) -> io::Result<Worker>;
    /// Whether jobs run on the caller's thread, as in the simulator.
    fn is_inline(&self) -> bool {
        false
    }
    /// Runs `job` on the caller's thread, immediately or after the simulated disk delay. Jobs run in order. Only used
    /// if [`Self::is_inline`].
    fn later(&self, job: Job) {
        job();
    }
    /// Runs `body` on a new thread, and returns a handle for joining it.
    fn spawn(&self, name: &str, body: Job) -> io::Result<Joiner>;
    /// Processors this process may use.
    fn cores(&self) -> usize {
        1
    }
    /// Runs a future on its own current-thread runtime, where a request costs half as much CPU as on a multi-thread
    /// runtime. The simulator uses its single runtime instead.
    fn runtime(&self, name: &str, future: BoxFuture<'static, ()>) -> io::Result<()>;
}

/// A handle for joining a thread. Dropping it detaches the thread.
pub struct Joiner(Option<thread::JoinHandle<()>>);

impl Joiner {
    /// Blocks until the thread has exited. Fails if it panicked.
    pub fn join(mut self) -> Result<(), String> {
        match self.0.take().map(thread::JoinHandle::join) {
            None | Some(Ok(())) => Ok(()),
            Some(Err(_)) => Err("a thread panicked".to_owned()),
        }
    }
}

/// Runs blocking jobs in order. Cheap to clone; the thread ends when the last clone is dropped.
#[derive(Clone)]
pub struct Worker {
    runs_on: RunsOn,
    permits: Arc<Semaphore>,
}

/// Where jobs run.
#[derive(Clone)]
enum RunsOn {
    Thread(mpsc::Sender<Job>),
    /// On the caller's thread.
    Here,
    /// On the caller's thread, one at a time, each after a delay.
    Paused(Pause, Arc<tokio::sync::Mutex<()>>),
}

impl Worker {
    /// A worker that runs each job at once on the caller's thread.
    pub fn inline() -> Self {
        Self::new(RunsOn::Here)
    }

    /// A worker for the simulator. Jobs run on the caller's thread, one at a time, each after `pause` completes. A long
    /// pause simulates a hung disk.
    pub fn paused(pause: Pause) -> Self {
        Self::new(RunsOn::Paused(pause, Arc::default()))
    }

    fn new(runs_on: RunsOn) -> Self {
        Self {
            runs_on,
            permits: Arc::new(Semaphore::new(WORKER_QUEUE_MAX)),
        }
    }

    /// Runs `job` and waits for its result. Fails only if the worker's thread has exited, which means that an earlier
    /// job panicked. The job is skipped if the caller stops waiting before it starts.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let jobs = match &self.runs_on {
            RunsOn::Here => return Ok(job()),
            RunsOn::Paused(pause, turn) => {
                let _turn = turn.lock().await;
                pause().await;
                return Ok(job());
            }
            RunsOn::Thread(jobs) => jobs,
        };
        let gone = || io::Error::other("a worker thread has exited");
        let permit = self.permits.clone().acquire_owned().await;
        let permit = permit.map_err(|_| gone())?;
        let (sender, receiver) = oneshot::channel();
        jobs.send(Box::new(move || {
            let _permit = permit;
            if sender.is_closed() {
                return;
            }
            // The caller may have stopped waiting meanwhile.
            sender.send(job()).ok();
        }))
        .map_err(|_| gone())?;
        receiver.await.map_err(|_| gone())
    }

    /// Whether jobs can block without holding up their caller.
    pub fn has_thread(&self) -> bool {
        matches!(self.runs_on, RunsOn::Thread(_))
    }

    /// Queues a job without waiting for it, for destructors and background work. It doesn't count toward the queue
    /// limit, so the caller must bound the number of such jobs.
    pub fn post(&self, job: impl FnOnce() + Send + 'static) {
        match &self.runs_on {
            RunsOn::Here => job(),
            // If the thread is gone, the process is exiting, and the next start redoes such work.
            RunsOn::Thread(jobs) => jobs.send(Box::new(job)).unwrap_or_default(),
            RunsOn::Paused(pause, turn) => {
                let (pause, turn) = (pause.clone(), turn.clone());
                drop(spawn(async move {
                    let _turn = turn.lock().await;
                    pause().await;
                    job();
                }));
            }
        }
    }
}

/// How long this thread has been ready to run without getting a processor, if the kernel says.
pub fn time_waited_for_cpu() -> Option<Duration> {
    let fields = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    fields
        .split(' ')
        .nth(1)?
        .parse()
        .ok()
        .map(Duration::from_nanos)
}

/// Yields the processor, for waits of a few microseconds.
pub fn yield_now() {
    thread::yield_now();
}

/// Runs `work` on all parts in parallel, each on its own thread, and waits for the results. Starting a thread costs
/// about 30 µs, so this is meant for work that blocks.
pub fn in_parallel<P: Sync, T: Send>(parts: &[P], work: impl Fn(&P) -> T + Sync) -> Vec<T> {
    let work = &work;
    thread::scope(|scope| {
        let begin = |part| thread::Builder::new().spawn_scoped(scope, move || work(part));
        let begun: Vec<_> = parts.iter().map(begin).collect();
        let done = begun.into_iter().zip(parts).map(|(thread, part)| {
            // If no thread could be started, run it here.
            thread.map_or_else(
                |_| work(part),
                |thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
            )
        });
        done.collect()
    })
}

/// Runs both closures in parallel, the first on a new thread.
pub fn both<A: Send, B>(one: impl FnOnce() -> A + Send, other: impl FnOnce() -> B) -> (A, B) {
    thread::scope(|scope| {
        let one = scope.spawn(one);
        let other = other();
        let one = one.join().unwrap_or_else(|panic| resume_unwind(panic));
        (one, other)
    })
}

/// Runs `work` on a low-priority thread. Threads that it starts inherit the priority. `nice` is as in `nice -n`: at 10,
/// the thread gets a tenth of a contended processor.
pub fn with_low_priority<T: Send>(nice: i32, work: impl FnOnce() -> T + Send) -> T {
    let lowered = || {
        // If the priority can't be changed, do the work anyway.
        setpriority_process(None, nice).unwrap_or_default();
        work()
    };
    thread::scope(|scope| scope.spawn(lowered).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

/// Exits the process after `limit`, whatever it is doing. A thread that hangs in the kernel on a dead disk can't be
/// stopped, and neither can a destructor that waits for it.
pub fn exit_after(limit: Duration) {
    thread::sleep(limit);
    std::process::exit(1);
}

#[derive(Debug, Clone, Copy)]
pub struct RealThreads;

impl Threads for RealThreads {
    fn worker(&self, name: &str) -> io::Result<Worker> {
        let (jobs, queue) = mpsc::channel::<Job>();
        start_thread(name, move || {
            while let Ok(job) = queue.recv()
                && !is_blown()
            {
                job();
            }
        })?;
        Ok(Worker::new(RunsOn::Thread(jobs)))
    }

    fn spawn(&self, name: &str, body: Job) -> io::Result<Joiner> {
        Ok(Joiner(Some(start_thread(name, body)?)))
    }

    fn cores(&self) -> usize {
        let configured = std::env::var(CORES_VARIABLE).ok();
        let configured = configured.and_then(|number| number.trim().parse().ok());
        configured
            .filter(|cores: &usize| *cores > 0)
            .unwrap_or_else(|| thread::available_parallelism().map_or(1, std::num::NonZero::get))
    }

    fn runtime(&self, name: &str, future: BoxFuture<'static, ()>) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let main = async {
            tokio::select! {
                biased;
                () = Fused { task: future } => {}
                () = blown() => {}
            }
        };
        start_thread(name, move || runtime.block_on(main))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[tokio::test]
    async fn canceled_job_is_skipped() {
        let worker = RealThreads.worker("test").unwrap();
        let (release, held) = mpsc::channel::<()>();
        worker.post(move || {
            held.recv().ok();
        });
        let ran = Arc::new(AtomicBool::new(false));
        let flag = ran.clone();
        let mut given_up = Box::pin(worker.run(move || flag.store(true, Ordering::SeqCst)));
        assert!(futures_util::poll!(&mut given_up).is_pending());
        drop(given_up);
        release.send(()).unwrap();
        worker.run(|| ()).await.unwrap();
        assert!(!ran.load(Ordering::SeqCst));
    }

    #[tokio::test]
    async fn a_full_queue_makes_its_callers_wait() {
        let worker = RealThreads.worker("test").unwrap();
        let (release, held) = mpsc::channel::<()>();
        worker.post(move || {
            held.recv().ok();
        });
        let mut waiting: Vec<_> = (0..=WORKER_QUEUE_MAX)
            .map(|number| Box::pin(worker.run(move || number)))
            .collect();
        for call in &mut waiting {
            assert!(futures_util::poll!(call).is_pending());
        }
        assert_eq!(worker.permits.available_permits(), 0);
        release.send(()).unwrap();
        for (number, call) in waiting.into_iter().enumerate() {
            assert_eq!(call.await.unwrap(), number);
        }
    }
}
