//! Which containers of a pod run engines, and whether these can take weft.

use std::path::Path;

use serde_json::Value;

use super::fields::{items, text};
use super::{FOLDER, Obstacle, PACKAGE_VOLUME};

/// What starts an engine, in a command or a script.
const COMMANDS: [&str; 6] =
    ["vllm serve", "vllm.entrypoints", "dynamo.vllm", "sglang serve", "sglang.launch_server", "dynamo.sglang"];

/// Flags of an engine whose ranks are in several pods.
const SPANNING_FLAGS: [&str; 4] = ["--nnodes", "--headless", "--node-rank", "--data-parallel-address"];

const SHELLS: [&str; 5] = ["sh", "bash", "dash", "ash", "zsh"];

/// Positions of the engines among the containers, at least one. Unless the pod `is_labelled`, a GPU is no sign of one.
pub(crate) fn find(pod: &Value, is_labelled: bool) -> Result<Vec<usize>, Obstacle> {
    let containers = items(&pod["spec"]["containers"]);
    let named = text(&pod["metadata"]["annotations"]["weft/containers"]).split([',', ';', ' ', '\n']);
    let position = |name: &str| {
        containers.iter().position(|one| one["name"] == name).ok_or_else(|| Obstacle::NoSuchContainer(name.to_owned()))
    };
    let named = named.filter(|name| !name.is_empty()).map(position).collect::<Result<Vec<_>, _>>()?;
    let with = |sign: &dyn Fn(&Value) -> bool| (0..containers.len()).filter(|at| sign(&containers[*at])).collect();
    // The surest sign decides: a sidecar may have the engine's image.
    let by_sign = [named, with(&has_command), with(&|one| is_labelled && has_gpu(one)), with(&has_image)];
    by_sign.into_iter().find(|found| !found.is_empty()).ok_or(Obstacle::NoEngine)
}

/// Refuses an engine of which its pod shows that it would not use weft. The plugin finds the others when they start.
pub(super) fn check(engine: &Value) -> Result<(), Obstacle> {
    let name = || text(&engine["name"]).to_owned();
    let is_in_the_way =
        |mount: &Value| Path::new(text(&mount["mountPath"])).starts_with(FOLDER) && mount["name"] != PACKAGE_VOLUME;
    if items(&engine["volumeMounts"]).iter().any(is_in_the_way) {
        return Err(Obstacle::FolderTaken(name()));
    }
    if words(engine).any(|word| word.strip_prefix("PYTHONPATH=").is_some_and(|path| !path.contains("PYTHONPATH"))) {
        return Err(Obstacle::PathReplaced(name()));
    }
    let expands = |one: &Value| {
        one["name"] == "PYTORCH_CUDA_ALLOC_CONF" && text(&one["value"]).contains("expandable_segments:True")
    };
    let mentions =
        |part: &str| words(engine).chain([text(&engine["image"])]).any(|word| word.replace('_', "-").contains(part));
    let is_exempt = ["sglang", "--enable-sleep-mode", "--enable-cumem-allocator", "--config"].into_iter().any(mentions);
    if items(&engine["env"]).iter().any(expands) && mentions("vllm") && !is_exempt {
        return Err(Obstacle::ExpandableSegments(name()));
    }
    Ok(())
}

/// Whether a value is the container of an engine, wherever it stands.
pub(crate) fn is_engine(value: &Value) -> bool {
    has_command(value) || has_image(value)
}

/// Whether the commands of a pod show that its engine has ranks in other pods.
pub(crate) fn spans_hosts(pod: &Value) -> bool {
    let mut all = items(&pod["spec"]["containers"]).iter().flat_map(words);
    all.any(|word| SPANNING_FLAGS.iter().any(|flag| word.replace('_', "-").starts_with(flag)))
}

/// Whether a container's first process is a shell. That passes no signal on, unless it ends with `exec`.
pub(super) fn is_in_shell(container: &Value) -> bool {
    let program = Path::new(text(&container["command"][0]));
    program.extension().is_some_and(|it| it == "sh") || SHELLS.iter().any(|shell| program.ends_with(shell))
}

/// The words of its command, also those within a script.
fn words(container: &Value) -> impl Iterator<Item = &str> {
    let all = items(&container["command"]).iter().chain(items(&container["args"]));
    all.flat_map(|word| text(word).split_whitespace()).filter(|word| *word != "\\")
}

fn has_command(container: &Value) -> bool {
    let command = words(container).collect::<Vec<_>>().join(" ");
    COMMANDS.iter().any(|known| command.contains(known))
}

fn has_gpu(container: &Value) -> bool {
    let mut limits = container["resources"]["limits"].as_object().into_iter().flatten();
    limits.any(|(name, _)| name.contains("/gpu") || name.starts_with("nvidia.com/mig-"))
}

fn has_image(container: &Value) -> bool {
    let name = text(&container["image"]).rsplit('/').next().unwrap_or_default();
    let is_router = name.contains("router") || words(container).any(|word| word.contains("_router"));
    (name.contains("vllm") || name.contains("sglang")) && !is_router
}
