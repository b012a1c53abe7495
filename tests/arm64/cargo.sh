#!/bin/sh
# Runs a command of cargo for arm64, and its programs in an emulator: cargo.sh FOLDER COMMAND [ARGUMENT…]
# FOLDER/rust has conda-forge's Rust with the standard library for arm64. What is built goes into FOLDER, too.
set -eu
FOLDER=$1 COMMAND=$2
shift 2
export PATH="$FOLDER/rust/bin:$PATH" CC_aarch64_unknown_linux_gnu=aarch64-linux-gnu-gcc QEMU_LD_PREFIX=/usr/aarch64-linux-gnu
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER=qemu-aarch64
export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc
# That Rust is 1.94, in which these are not yet stable.
export RUSTC_BOOTSTRAP=1 RUSTFLAGS='-Zcrate-attr=feature(atomic_try_update,if_let_guard,never_type)'
exec cargo "$COMMAND" --locked --ignore-rust-version --target aarch64-unknown-linux-gnu --target-dir "$FOLDER" "$@"
