//! Runs the target that the variable `FUZZ_TARGET` names under libFuzzer.
#![no_main]
#![expect(clippy::disallowed_methods, reason = "the arguments belong to libFuzzer")]

use std::sync::LazyLock;

static TARGET: LazyLock<String> = LazyLock::new(|| std::env::var("FUZZ_TARGET").unwrap_or_default());

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    weft_fuzz::targets::run(&TARGET, input);
});
