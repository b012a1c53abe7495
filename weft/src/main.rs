//! The `weft` program. Every process of a deployment is one of its subcommands.
#![expect(clippy::print_stdout, reason = "a command line answers on standard output")]

mod admin_key;
mod cli;
mod config;
mod explain;
mod lab;
mod prepare;
mod report;
mod router;
mod top;

use std::process::ExitCode;
use std::thread::available_parallelism;

use clap::{CommandFactory, FromArgMatches};
use tokio::runtime::{Builder, Runtime};
use weft_allocator::{Allocator, purge_periodically};
use weft_command::run::{ended, run};
// The commands use these as `crate::table` and so on.
use weft_command::{fault, http, output, table, up};

use crate::cli::{Cli, Command};

/// Requests allocate and free kilobytes of memory all the time.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    weft_version::set_commit(env!("BUILT_COMMIT"));
    output::guarded(|| {
        if lab::is_asked(std::env::args_os()) {
            return lab::hand_over();
        }
        let given = lab::listed(Cli::command()).get_matches();
        let command = Cli::from_arg_matches(&given).unwrap_or_else(|error| error.exit()).command;
        purge_periodically().expect("a process that just began can have threads");
        run(runtime(&command), run_command(command))
    })
}

/// Builds the runtime. A router on a single core gets a single-threaded one, since it gains nothing from handing
/// requests to other threads. It still processes long prompts on separate threads.
fn runtime(command: &Command) -> Runtime {
    let is_alone = available_parallelism().is_ok_and(|cores| cores.get() == 1);
    let mut runtime = match command {
        Command::Router(_) if is_alone => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    runtime.enable_all().build().expect("a process that just began can have threads and an epoll")
}

async fn run_command(command: Command) -> ExitCode {
    let outcome = match command {
        Command::Router(args) => return router::serve(&args).await,
        #[cfg(feature = "cluster")]
        Command::Cluster(command) => return command.run().await,
        #[cfg(not(feature = "cluster"))]
        Command::Absent(words) => Err(absent(&words)),
        Command::Top(args) => top::run(&args).await,
        Command::Report(args) => report::run(&args).await,
        Command::Explain(args) => explain::run(&args).await,
        Command::AdminKey(args) => {
            admin_key::run(&args);
            Ok(())
        }
        Command::Config { command } => return config::run(&command),
        Command::Prepare(args) => prepare::run(&args),
    };
    ended(outcome, fault::exit_code)
}

#[cfg(not(feature = "cluster"))]
fn absent(words: &[String]) -> anyhow::Error {
    let command = words.first().map(String::as_str).unwrap_or_default();
    let wrong = format!(
        "no command '{command}' in this weft, which was built for routers alone: `weft --help` lists its commands, and \
         `cargo build -p weft` builds all others"
    );
    fault::Fault::Usage(wrong).into()
}
