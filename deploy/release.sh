#!/bin/sh
# Builds the programs weft and weft-lab, and the extension module of the Python package, reproducibly, and prints their digests.
# The bytes depend only on the commit, the toolchain (rust-toolchain.toml), and the C compiler and linker (Debian 12's), not on
# the folder, user or date.
#
#   deploy/release.sh [--out target/release-build]
set -eu

top=$(cd "$(dirname "$0")/.." && pwd)
out=$top/target/release-build
while [ $# -gt 0 ]; do
    case $1 in
    --out) mkdir -p "$2" && out=$(cd "$2" && pwd) && shift 2 ;;
    *) echo "release.sh: unknown argument '$1': expected --out FOLDER" >&2 && exit 64 ;;
    esac
done

# Panics and backtraces contain paths of source files: map them to the same paths on all machines. The last matching mapping
# is used.
crates=${CARGO_HOME:-$HOME/.cargo}
cd "$top"
# Cargo does not watch the wrapper: with its hash among the flags, it compiles again after a change. It does watch the profile,
# which rustc lists among the files that a crate depends on.
flags=$(sha256sum <"$top/deploy/rustc.sh" | cut -c1-16)
export RUSTFLAGS="--remap-path-prefix=$crates=/cargo --remap-path-prefix=$top=/weft --remap-path-prefix=$out=/build --cfg=wrapper=\"$flags\""
export CFLAGS="-ffile-prefix-map=$crates=/cargo -ffile-prefix-map=$top=/weft -ffile-prefix-map=$out=/build"
export CARGO_PROFILE_RELEASE_LTO=thin
export RUSTC_WRAPPER="$top/deploy/rustc.sh"
# Flags from the environment, such as target-cpu=native, would change the result.
unset CARGO_BUILD_RUSTFLAGS CARGO_ENCODED_RUSTFLAGS CARGO_INCREMENTAL || true

cargo build --release --locked -p weft -p weft-kv-native --target-dir "$out"
cd "$out/release"
sha256sum weft weft-lab libweft_kv_native.so
