#!/bin/sh
# Runs the tests here with versions of vLLM: run.sh PYTHON FOLDER BUILT VERSION…
# PYTHON has what vLLM imports. FOLDER is that of wheels.py. BUILT has weft, and the wheel's library. TESTS selects some.
set -eu
PYTHON=$1 FOLDER=$2 BUILT=$3
shift 3
cd "$(dirname "$(readlink -f "$0")")"
../engines/package.sh "$BUILT" "$FOLDER/package"
for version; do
    echo "vLLM $version"
    WEFT="$BUILT/weft" PYTHONPATH="$FOLDER/$version:$FOLDER/package" LD_LIBRARY_PATH="$FOLDER/package/driver" OMP_NUM_THREADS=1 \
        "$PYTHON" -m unittest -v ${TESTS:-}
done
