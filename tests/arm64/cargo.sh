#!/bin/sh
# Runs a command of cargo for arm64, and its programs in an emulator: cargo.sh FOLDER COMMAND [ARGUMENT…]
# What is built goes into FOLDER.
set -eu
FOLDER=$1 COMMAND=$2
shift 2
export CC_aarch64_unknown_linux_gnu=aarch64-linux-gnu-gcc QEMU_LD_PREFIX=/usr/aarch64-linux-gnu
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER=qemu-aarch64
exec cargo "$COMMAND" --locked --target aarch64-unknown-linux-gnu --target-dir "$FOLDER" "$@"
