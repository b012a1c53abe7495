//! Starts processes of weft. Its roles are in the program `weft`, simulated engines in this one.

use std::env;
use std::process::Command;

use anyhow::Context;
use weft_command::programs;

/// The command `weft ROLE` of this installation.
pub(crate) fn command(role: &str) -> anyhow::Result<Command> {
    let program = match role {
        "engine-sim" => env::current_exe().context("cannot find the file of weft-lab")?,
        _ => programs::find("weft").context(
            "the program weft is neither in the folder of weft-lab nor in PATH: `cargo build -p weft` builds both, and \
             weft's packages contain both",
        )?,
    };
    let mut command = Command::new(program);
    command.arg(role);
    Ok(command)
}
