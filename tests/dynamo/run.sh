#!/bin/sh
# Runs the tests here: run.sh FOLDER BUILT [TEST…]
# FOLDER has the environment of install.sh in `venv`, and gets the logs. BUILT has weft, and the wheel's library.
# Dynamo and NIXL listen on all addresses, so everything runs in a network namespace that has only loopback.
set -eu
FOLDER=$1 BUILT=$2
shift 2
cd "$(dirname "$(readlink -f "$0")")"
../engines/package.sh "$BUILT" "$FOLDER/package"
rm -rf "$FOLDER/logs"
export WEFT="$BUILT/weft" LOGS="$FOLDER/logs" PYTHONPATH="$FOLDER/package:$PWD/../engines:$PWD/../../lab" PATH="$PATH:/sbin"
exec unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' - "$FOLDER/venv/bin/python" -m unittest -v "$@"
