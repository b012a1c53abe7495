#!/bin/sh
# Installs weft's wheel, and runs the test of the whole product with it: run.sh FOLDER BUILT [ARGUMENT…]
# FOLDER has the environment of tests/engines/install.sh. The wheel is made of the programs in BUILT, unless WHEEL names one.
set -eu
FOLDER=$1 BUILT=$2
shift 2
ROOT=$(dirname "$(readlink -f "$0")")/../..
INSTALLED=$FOLDER/whole-package
PATH=$FOLDER/venv/bin:$PATH
echo "==> installing the wheel"
rm -rf "$INSTALLED"
pip install --quiet --disable-pip-version-check --no-deps --target "$INSTALLED" --config-settings "programs=$BUILT" "${WHEEL:-$ROOT/connectors}"
PYTHONPATH=$INSTALLED:$ROOT/lab:$ROOT/lab/real exec python "$ROOT/tests/whole/whole.py" --weft "$INSTALLED/bin/weft" "$@"
