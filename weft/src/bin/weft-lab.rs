//! The `weft-lab` program: `weft up`, `weft plan`, `weft bench` and `weft engine-sim`.

use std::process::ExitCode;

use weft_allocator::{Allocator, purge_periodically};

/// As in `weft`: benches measure its parts as it runs them.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    weft_version::set_commit(env!("BUILT_COMMIT"));
    purge_periodically().expect("a process that just began can have threads");
    weft_lab::main()
}
