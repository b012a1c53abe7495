#!/bin/sh
# Runs a test of this folder: run.sh FOLDER BUILT TEST [CLASSES]
# FOLDER has the environment of tests/engines/install.sh. BUILT has weft, and the wheel's library. CLASSES has another vLLM.
set -eu
FOLDER=$1 BUILT=$2 TEST=$3 CLASSES=${4-}
cd "$(dirname "$(readlink -f "$0")")"
PACKAGE=$(mktemp -d)
trap 'rm -rf "$PACKAGE"' EXIT
../engines/package.sh "$BUILT" "$PACKAGE"
echo "$TEST ${CLASSES##*/}"
PATH="$FOLDER/venv/bin:$PATH" WEFT="$BUILT/weft" OMP_NUM_THREADS=1 \
    PYTHONPATH="${CLASSES:+$CLASSES:}$PACKAGE:$PWD/../versions:$PWD/../models:$PWD/../engines" python -m unittest -v "$TEST"
