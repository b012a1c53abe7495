//! Works on the bytes of many slots with several threads: one core reads a fifth of what a GPU's link carries.
//!
//! The threads end with the call, so they borrow the slots, and none is left in an engine that forks.

use std::sync::{Mutex, PoisonError};
use std::thread;

/// Bytes that are worth a thread: 4 MiB take ten times as long as starting one.
const THREAD_BYTES_MIN: usize = 4 << 20;

/// Threads of a rank for one load or save. Eight ranks then take a quarter of a host with 128 cores.
pub const RANK_THREADS_MAX: usize = 4;

/// The threads that so many slots of this size are worth, from 1 to `max`.
#[must_use]
pub fn threads_for(slots: usize, slot_bytes: usize, max: usize) -> usize {
    (slots.saturating_mul(slot_bytes) / THREAD_BYTES_MIN).min(slots).clamp(1, max)
}

/// Does each job with one of the workers, and returns the results in the order of the jobs. The first worker runs on this
/// thread, and each further one on a thread of its own, unless the system refuses that.
///
/// # Panics
/// If there is no worker, or if `work` panics.
pub fn map<W: Send, J, R: Send>(
    workers: &mut [W],
    jobs: impl ExactSizeIterator<Item = J> + Send,
    work: impl Fn(&mut W, J) -> R + Sync,
) -> Vec<R> {
    let (first, others) = workers.split_first_mut().expect("there is a worker");
    let mut results: Vec<_> = (0..jobs.len()).map(|_| None).collect();
    let queue = Mutex::new(jobs.zip(&mut results));
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let run = |worker: &mut W| {
        while let Some((job, result)) = next() {
            *result = Some(work(worker, job));
        }
    };
    thread::scope(|scope| {
        for worker in others {
            if let Err(error) = thread::Builder::new().name("weft-slots".into()).spawn_scoped(scope, || run(worker)) {
                tracing::debug!(%error, "cannot start a thread: the others do its work");
            }
        }
        run(first);
    });
    drop(queue);
    results.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn all_workers_run_at_once_and_results_keep_their_order() {
        let together = Barrier::new(3);
        let mut jobs_done = [0; 3];
        let doubled = map(&mut jobs_done, 0..6, |done, number| {
            together.wait();
            *done += 1;
            2 * number
        });
        assert_eq!((doubled, jobs_done), (vec![0, 2, 4, 6, 8, 10], [2; 3]));
    }

    #[test]
    fn little_work_gets_no_further_thread() {
        let sizes = [(0, 1 << 30), (1, 1 << 30), (256, 4096), (12, 1 << 20), (99, 20 << 20)];
        assert_eq!(sizes.map(|(slots, bytes)| threads_for(slots, bytes, 4)), [1, 1, 1, 3, 4]);
    }
}
