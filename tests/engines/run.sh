#!/bin/sh
# Runs tests of this folder without building the wheel: run.sh FOLDER BUILT TEST…
# FOLDER has the environment of install.sh. BUILT has weft, and the wheel's library.
set -eu
FOLDER=$1 BUILT=$2
shift 2
cd "$(dirname "$(readlink -f "$0")")"
./package.sh "$BUILT" "$FOLDER/engines-package"
PATH="$FOLDER/venv/bin:$PATH" ENGINES_WEFT="$BUILT/weft" PYTHONPATH="$FOLDER/engines-package${PYTHONPATH:+:$PYTHONPATH}" python -m unittest -v "$@"
