//! Checks the shape of the code: size of files, opening docs, lints in force, and where unsafe code is allowed.

use std::fs;
use std::path::{Path, PathBuf};

/// Longest file. A longer one covers more than one idea.
const LINES_MAX: usize = 1000;

/// Folders and files that may allow `unsafe_code`: the allocator, shared memory, vector instructions, RDMA, the GPU's driver (and its
/// stand-in), and the buffers and events that Python lends us.
const UNSAFE: &[&str] = &[
    "weft/allocator",
    "node/attach",
    "node/compress/src/lanes.rs",
    "node/gpu",
    "transport/rdma",
    "tests/gpu-driver",
    "connectors/native/src/buffer.rs",
    "connectors/native/src/gpu.rs",
    "connectors/native/src/pieces.rs",
];

/// Crates without a runtime, clock or I/O. Each has the stricter clippy.toml.
const PURE: &[&str] = &[
    "types",
    "transport/proto",
    "metadata/index",
    "metadata/state",
    "metadata/proto",
    "node/compress",
    "node/events",
    "node/resp",
    "node/values",
    "node/numbers",
    "router/policy",
];

fn sources() -> Vec<(PathBuf, String)> {
    let files = weft_tidy::files().into_iter().filter(|file| file.extension().is_some_and(|kind| kind == "rs"));
    files.map(|file| (file.clone(), fs::read_to_string(weft_tidy::root().join(&file)).unwrap())).collect()
}

#[test]
fn no_file_is_more_than_one_idea() {
    for (file, text) in sources() {
        let lines = text.lines().count();
        assert!(lines <= LINES_MAX, "{}: {lines} lines, at most {LINES_MAX}: split it by idea", file.display());
    }
}

#[test]
fn every_file_says_what_it_is() {
    for (file, text) in sources() {
        let first = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
        assert!(first.starts_with("//!"), "{} opens with '{first}', expected //! docs", file.display());
    }
}

#[test]
fn no_file_has_a_vague_name() {
    for (file, _) in sources() {
        let stem = file.file_stem().unwrap().to_str().unwrap();
        let vague = ["utils", "util", "common", "helpers", "helper", "misc"].contains(&stem);
        assert!(!vague, "{}: name it after its idea", file.display());
        assert!(stem != "mod", "{}: foo.rs beside foo/, never mod.rs", file.display());
    }
}

#[test]
fn unsafe_code_has_one_address() {
    for (file, text) in sources() {
        let lifts = text.contains("expect(unsafe_code") || text.contains("allow(unsafe_code");
        let home = UNSAFE.iter().any(|home| file.starts_with(home)) || file.starts_with("tests/tidy");
        assert!(!lifts || home, "{} lifts unsafe_code; only {UNSAFE:?} may", file.display());
    }
}

#[test]
fn every_crate_inherits_the_lints() {
    for file in weft_tidy::files() {
        if file.file_name().is_some_and(|name| name == "Cargo.toml") && file != Path::new("Cargo.toml") {
            let manifest: toml::Table = fs::read_to_string(weft_tidy::root().join(&file)).unwrap().parse().unwrap();
            if manifest.contains_key("workspace") || file.starts_with("tests/features") {
                // A separate workspace cannot inherit lints. weft-features has no code, and has to allow one.
                continue;
            }
            let inherits = manifest.get("lints").and_then(|lints| lints.get("workspace")) == Some(&true.into());
            assert!(inherits, "{}: add [lints] workspace = true", file.display());
        }
    }
}

#[test]
fn pure_crates_have_the_stricter_lints() {
    let strict = fs::read_to_string(weft_tidy::root().join("clippy.pure.toml")).unwrap();
    for home in PURE {
        let path = weft_tidy::root().join(home).join("clippy.toml");
        let own = fs::read_to_string(&path).unwrap_or_default();
        assert!(own == strict, "{home}/clippy.toml must be a link to clippy.pure.toml");
    }
}
