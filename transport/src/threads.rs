//! Threads that transfer blocks, each with a runtime of its own. A connection is encrypted on one core, so each fetch goes
//! to the thread that has the fewest, whether it is sent or received there.

use std::io;
use std::sync::Arc;
use std::thread::ThreadId;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// Handles of the threads. Clone is cheap, and does not keep them running.
#[derive(Clone, Debug)]
pub(crate) struct Threads(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    threads: Vec<(Handle, ThreadId)>,
    /// Jobs on each of them.
    jobs: Mutex<Vec<usize>>,
}

/// The threads end when this is dropped.
#[derive(Debug)]
pub(crate) struct Running {
    _ends: Vec<oneshot::Sender<()>>,
}

/// Counts as work of a thread until it is dropped.
#[derive(Debug)]
pub(crate) struct Job {
    threads: Threads,
    number: usize,
}

impl Threads {
    pub(crate) fn start(count: usize) -> io::Result<(Self, Running)> {
        let mut threads = Vec::new();
        let mut ends = Vec::new();
        for number in 0..count {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let handle = runtime.handle().clone();
            let (end, ended) = oneshot::channel::<()>();
            let thread = std::thread::Builder::new().name(format!("weft-bulk-{number}"));
            let thread = thread.spawn(move || runtime.block_on(async { drop(ended.await) }))?;
            threads.push((handle, thread.thread().id()));
            ends.push(end);
        }
        Ok((Self(Arc::new(Shared { threads, jobs: Mutex::new(vec![0; count]) })), Running { _ends: ends }))
    }

    pub(crate) fn count(&self) -> usize {
        self.0.threads.len()
    }

    pub(crate) fn handle(&self, number: usize) -> &Handle {
        &self.0.threads[number].0
    }

    /// A job on the one of these threads that has the fewest: the current one, if that is among the best.
    pub(crate) fn least_busy(&self, numbers: impl Iterator<Item = usize>) -> Job {
        let here = std::thread::current().id();
        let mut jobs = self.0.jobs.lock();
        let number = numbers.min_by_key(|number| (jobs[*number], self.0.threads[*number].1 != here)).unwrap_or(0);
        jobs[number] += 1;
        Job { threads: self.clone(), number }
    }
}

impl Job {
    pub(crate) fn number(&self) -> usize {
        self.number
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.threads.handle(self.number)
    }

    pub(crate) fn is_here(&self) -> bool {
        self.threads.0.threads[self.number].1 == std::thread::current().id()
    }

    /// Begins `work` on its thread at once. Dropping the result cancels it. `None` if the thread has ended.
    pub(crate) fn run<T, F>(self, work: F) -> impl Future<Output = Option<T>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let mut tasks = JoinSet::new();
        tasks.spawn_on(work, self.handle());
        async move {
            let _job = self;
            match tasks.join_next().await? {
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                done => done.ok(),
            }
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.threads.0.jobs.lock()[self.number] -= 1;
    }
}
