//! The `weft-lab` program: `weft up`, `weft plan`, `weft bench` and `weft engine-sim`.

use std::process::ExitCode;

use weft_allocator::Allocator;

/// As in `weft`: benches measure its parts as it runs them.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    weft_version::set_commit(env!("BUILT_COMMIT"));
    weft_lab::main()
}
