//! What the commands of `weft` and `weft-lab` have in common: how they run, what they print, how they end, and how they
//! find the processes of a running `weft up`.
#![expect(clippy::print_stdout, reason = "a command line answers on standard output")]

pub mod check;
pub mod client;
pub mod fault;
pub mod http;
pub mod median;
pub mod output;
pub mod programs;
pub mod report;
pub mod run;
pub mod table;
pub mod up;
