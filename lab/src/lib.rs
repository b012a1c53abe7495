//! The laboratory, in which weft is tried and measured: `weft up` runs a complete cluster on this host, `weft plan`
//! calculates what one would save, and `weft bench` compares weft's components with their limits. The program is
//! `weft-lab` of the package `weft`.
//!
//! ```text
//!   bench ──► up ──► replay ──► workload
//!   plan ────────────────────────┘
//! ```
//!
//! # Absent on purpose
//! - the router's crate: routers run as processes here, so that cargo can compile that crate in parallel with this one.
#![expect(clippy::print_stdout, reason = "a command line answers on standard output")]

mod bench;
mod cli;
mod plan;
mod plot;
mod replay;
mod role;
mod up;
mod workload;

use std::process::ExitCode;

use clap::Parser;
use tokio::runtime::Runtime;
// Modules use these as `crate::table` and so on.
use weft_command::{http, median, output, table};

/// Runs the program.
pub fn main() -> ExitCode {
    output::guarded(|| {
        let cli = cli::Cli::parse();
        let runtime = Runtime::new().expect("a process that just began can have threads and an epoll");
        weft_command::run::run(runtime, cli.run())
    })
}
