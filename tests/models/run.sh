#!/bin/sh
# Runs the tests here, or those named, with whole engines: run.sh FOLDER BUILT [TEST…]
# FOLDER has the environment of tests/engines/install.sh. BUILT has weft, and the wheel's library.
set -eu
FOLDER=$1 BUILT=$2
shift 2
cd "$(dirname "$(readlink -f "$0")")"
../engines/package.sh "$BUILT" "$FOLDER/package"
WEFT="$BUILT/weft" PYTHONPATH="$FOLDER/package:../engines" "$FOLDER/venv/bin/python" -m unittest -v "$@"
