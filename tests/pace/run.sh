#!/bin/sh
# Runs Python in this folder: run.sh FOLDER BUILT CLASSES ARGUMENT…
# FOLDER has the environment of tests/engines/install.sh. BUILT has weft, and the wheel's library. CLASSES has a vLLM.
set -eu
FOLDER=$1 BUILT=$2 CLASSES=$3
shift 3
cd "$(dirname "$(readlink -f "$0")")"
PACKAGE=$(mktemp -d)
trap 'rm -rf "$PACKAGE"' EXIT
../engines/package.sh "$BUILT" "$PACKAGE"
WEFT="$BUILT/weft" OMP_NUM_THREADS=1 PYTHONPATH="$CLASSES:$PACKAGE:$PWD/../versions" "$FOLDER/venv/bin/python" "$@"
