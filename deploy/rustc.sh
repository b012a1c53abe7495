#!/bin/sh
# Compiler wrapper of deploy/release.sh. It optimises the router's crates, and the libraries in which they spend most of their
# time, with the profile deploy/router.profdata, and together with the program. With PROFILE_INTO=FOLDER it instruments these
# crates instead, and they write a profile to that folder (deploy/profile.sh).
#
# All other crates are compiled to machine code once, for both programs and the extension module. Cargo would have each of the
# three optimise all crates together (lto = "thin"), which takes longer than everything else, and makes the router no faster.
#
# A profile identifies functions by the metadata of their crate, a hash that cargo derives from the exact versions of all its
# dependencies. This script replaces the metadata with the crate's name and its semver-compatible version, so that a profile stays
# valid after updates.
set -eu

case ${CARGO_PKG_NAME-} in
'') exec "$@" ;;
weft | weft-*) version= ;;
*)
    version=$CARGO_PKG_VERSION_MAJOR
    [ "$version" != 0 ] || version=0.$CARGO_PKG_VERSION_MINOR
    ;;
esac
# The programs' build script is no program.
[ "$CARGO_PKG_NAME ${CARGO_CRATE_NAME-}" != 'weft build_script_build' ] || exec "$@"
case $CARGO_PKG_NAME in
weft-router | weft-engines | weft-prompts | weft-policy | weft-tokens | weft-types | weft-allocator | weft-report | \
    weft-conversations | tokio | hyper | http | httparse | bytes | mio | arc-swap | atomic-waker | futures-util | prometheus | want)
    kind=profiled code=linker-plugin-lto
    ;;
*) kind=$CARGO_PKG_NAME code=embed-bitcode=no ;;
esac
# Elsewhere, Rust's default linker is not lld, which is the one that can optimise. There, all crates are optimised together.
[ "$(uname -m)" = x86_64 ] && link=linker-plugin-lto || code=linker-plugin-lto link=lto=thin
for arg; do
    shift
    case $arg in
    metadata=*) arg=metadata=$CARGO_PKG_NAME-$version ;;
    bin) kind=$kind-bin ;;
    linker-plugin-lto) arg=$code ;;
    lto=thin) arg=$link ;;
    esac
    set -- "$@" "$arg"
done

into=${PROFILE_INTO-}
case $kind in
profiled)
    # Function names in the profile also contain the codegen unit: use only one.
    set -- "$@" -Ccodegen-units=1
    if [ "$into" ]; then
        exec "$@" "-Cprofile-generate=$into"
    fi
    # Functions that have changed since the profile was made are optimised normally, without a warning.
    exec "$@" -Cprofile-use=${0%/*}/router.profdata -Cllvm-args=-no-pgo-warn-mismatch
    ;;
weft-cluster | weft-command | clap_builder | ratatui* | crossterm | indicatif | plotters* | toml* | rcgen | x509-parser | \
    weft-kubernetes | serde-saphyr | granit-parser | der-parser | asn1-rs | cudarc)
    # They run when a program starts, or for an operator.
    set -- "$@" -Copt-level=1
    ;;
weft-node | weft-store | weft-metadata | weft-lab | weft-route-sim | weft-kv-native | openraft | object_store)
    # They take long to optimise, and do next to nothing while the profile is made.
    [ -z "$into" ] || set -- "$@" -Copt-level=0
    ;;
weft-bin)
    # Place frequently used functions next to each other, on few pages, to save TLB entries. GNU ld does this by default, lld
    # does not.
    set -- "$@" -Clink-arg=-Wl,-z,keep-text-section-prefix
    if [ "$into" ]; then
        # Link the runtime that writes the counts, without instrumenting this crate's own code.
        set -- "$@" "-Cprofile-generate=$into" -Cllvm-args=-pgo-function-size-threshold=1000000000 -Copt-level=1
    elif [ "$CARGO_BIN_NAME" = weft-lab ]; then
        # It is not for production: take less time for the crates that are optimised here once more.
        set -- "$@" -Copt-level=1
    elif [ $link = linker-plugin-lto ]; then
        # Place the parts of functions that the profile never saw elsewhere. Their machine code is generated here.
        set -- "$@" -Clink-arg=-Wl,-mllvm,-enable-split-machine-functions
    else
        set -- "$@" -Cllvm-args=-enable-split-machine-functions
    fi
    ;;
esac
exec "$@"
