//! The command line. `weft` passes it on, and lists the commands in its own help.

use std::process::ExitCode;

use weft_command::check::GivenArgs;
use weft_command::fault;
use weft_command::run::ended;
use weft_engine_sim::{BindError, Config, EngineSim};
use weft_service::exit::Stopped;
use weft_service::run::{RoleArgs, run};
use weft_service::shutdown;

use crate::bench::{self, BenchArgs, Missed};
use crate::plan::{self, PlanArgs};
use crate::up::{self, UpArgs};

/// Exit code of a benchmark that ran to its end, and missed a goal.
const GOAL_MISSED: u8 = 1;

/// weft's laboratory: a cluster to try, simulated engines, and benchmarks.
#[derive(Debug, clap::Parser)]
#[command(version = weft_version::described(), about, max_term_width = 110, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run a complete weft cluster on this host, and show what it saves.
    Up(UpArgs),
    /// Calculate what memory and disks for KV caches would save, before you buy them.
    Plan(Box<PlanArgs>),
    /// Run a simulated engine with real KV bytes.
    EngineSim(RoleArgs),
    /// Run benchmarks. Each result is shown beside a limit that was measured in the same run.
    Bench(BenchArgs),
    /// For `weft config check engine-sim`.
    #[command(hide = true)]
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
}

#[derive(Debug, clap::Subcommand)]
enum ConfigCommand {
    /// Check the configuration of a simulated engine without starting it.
    Check {
        #[arg(value_parser = ["engine-sim"])]
        role: String,
        #[command(flatten)]
        given: GivenArgs,
    },
}

impl Cli {
    /// Runs the command to its end.
    pub(crate) async fn run(self) -> ExitCode {
        let outcome = match self.command {
            Command::Up(args) => up::run(args).await,
            Command::Plan(args) => plan::run(*args).await,
            Command::Bench(args) => bench::run(args).await,
            Command::EngineSim(args) => return engine_sim(&args).await,
            Command::Config { command: ConfigCommand::Check { given, .. } } => {
                return given.check(|config: &Config| config.check().map_err(BindError::from));
            }
        };
        ended(outcome, exit_code)
    }
}

fn exit_code(error: &anyhow::Error) -> u8 {
    if error.is::<Missed>() { GOAL_MISSED } else { fault::exit_code(error) }
}

/// Runs a simulated engine until a signal stops it.
async fn engine_sim(args: &RoleArgs) -> ExitCode {
    run("engine-sim", args, async |config, telemetry| {
        let engine = EngineSim::bind(config, &telemetry).await?;
        shutdown::signal().await.map_err(Stopped::unavailable)?;
        engine.drain(args.drain).await;
        Ok::<_, Stopped>(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    #[test]
    fn every_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_missed_goal_has_another_exit_code_than_a_bench_that_fails() {
        assert_eq!(exit_code(&Missed(vec!["speed of hash".to_owned()]).into()), 1);
        assert_eq!(exit_code(&anyhow::anyhow!("no disk")), 69);
    }

    #[test]
    fn up_refuses_ports_that_the_router_uses() {
        assert!(Cli::try_parse_from("weft up --port 9000".split(' ')).is_ok());
        for port in ["0", "7421", "65536"] {
            assert!(
                Cli::try_parse_from(["weft", "up", "--port", port])
                    .unwrap_err()
                    .to_string()
                    .contains("without 7420 and 7421")
            );
        }
    }
}
