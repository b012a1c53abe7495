//! CPU cores: the measured process has a core of its own, and the bench's clients and engines share another.

use std::io;
use std::process::{Child, Command};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Two cores, or the same one twice on a machine with one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cores {
    ours: Option<usize>,
    measured: Option<usize>,
}

impl Cores {
    /// The first two that this process may use.
    pub(super) fn new() -> Self {
        let Ok(set) = sched_getaffinity(None) else { return Self { ours: None, measured: None } };
        let mut cores = (0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core));
        let ours = cores.next();
        Self { ours, measured: cores.next().or(ours) }
    }

    /// Moves this thread, which runs clients or engines, to their core.
    pub(super) fn pin_ours(self) {
        pin(self.ours);
    }

    /// Starts the measured process on its core.
    pub(super) fn start_measured(self, command: &mut Command) -> io::Result<Child> {
        start(command, self.measured)
    }

    /// Starts a process of simulated engines on the core of clients and engines.
    pub(super) fn start_engines(self, command: &mut Command) -> io::Result<Child> {
        start(command, self.ours)
    }
}

/// Starts a process on `core`. A process inherits the core of the thread that starts it, so this thread moves there and
/// back. A temporary thread would not do: the kernel would take its end for the death of the parent.
fn start(command: &mut Command, core: Option<usize>) -> io::Result<Child> {
    let here = sched_getaffinity(None);
    pin(core);
    let child = command.spawn();
    if let Ok(here) = here {
        let _ = sched_setaffinity(None, &here);
    }
    child
}

/// Moves this thread to `core`. If the kernel does not allow it, everything runs on any core: CPU time stays
/// comparable, and latencies get noisier.
fn pin(core: Option<usize>) {
    let Some(core) = core else { return };
    let mut set = CpuSet::new();
    set.set(core);
    let _ = sched_setaffinity(None, &set);
}
