#!/bin/sh
# Runs the connector in real vLLM servers, on a GPU if there is one: connector.sh ENGINES BUILT OUT
# First comes the test of the whole product, and then the agents of `make pace`, also if that has failed.
set -eu
BUILT=$2 OUT=$3
ROOT=$(dirname "$(readlink -f "$0")")/../..
FOLDER=$("$ROOT/lab/real/install.sh" "$1")
status=0
"$ROOT/tests/whole/run.sh" "$FOLDER" "$BUILT" --state "$OUT/whole" || status=1
PATH=$FOLDER/venv/bin:$PATH PYTHONPATH=$FOLDER/whole-package:$ROOT/lab:$ROOT/lab/real \
    python "$ROOT/tests/pace/real.py" --weft "$BUILT/weft" --state "$OUT" || status=1
exit $status
