//! The targets by name. Each has a file here, and seeds in `fuzz/seeds`.

mod answer;
mod body;
mod command;
mod compressed;
mod config;
mod conversations;
mod disk;
mod drives;
mod engine_socket;
mod ext_proc;
mod frame;
mod kv_events;
mod layout;
mod log;
mod manifests;
mod prompt;
mod raft;
mod record;
mod report;
mod resp;
mod rpc;
mod snapshot;
mod template;
mod trace;

use arbitrary::{Arbitrary, Unstructured};

/// Gives an input to a target. Returns whether the input had the target's type.
///
/// # Panics
/// The target has found a fault, or there is none of this name.
pub fn run(target: &str, input: &[u8]) -> bool {
    match target {
        "answer" => typed(input, answer::check),
        "body" => typed(input, body::check),
        "command" => typed(input, command::check),
        "compressed" => typed(input, compressed::check),
        "config" => typed(input, config::check),
        "conversations" => typed(input, conversations::check),
        "disk" => typed(input, disk::check),
        "drives" => typed(input, drives::check),
        "engine_socket" => typed(input, engine_socket::check),
        "ext_proc" => typed(input, ext_proc::check),
        "frame" => typed(input, frame::check),
        "kv_events" => typed(input, kv_events::check),
        "layout" => typed(input, layout::check),
        "log" => typed(input, log::check),
        "manifests" => typed(input, manifests::check),
        "prompt" => typed(input, prompt::check),
        "raft" => typed(input, raft::check),
        "record" => typed(input, record::check),
        "report" => typed(input, report::check),
        "resp" => typed(input, resp::check),
        "rpc" => typed(input, rpc::check),
        "snapshot" => typed(input, snapshot::check),
        "template" => typed(input, template::check),
        "trace" => typed(input, trace::check),
        _ => panic!("there is no fuzz target '{target}': expected the name of a file in fuzz/src/targets"),
    }
}

fn typed<'a, T: Arbitrary<'a>>(input: &'a [u8], check: fn(T)) -> bool {
    T::arbitrary_take_rest(Unstructured::new(input)).map(check).is_ok()
}
