#!/bin/sh
# Installs what a script of this folder needs, and runs it: run.sh ENGINES BUILT up|rivals|report [ARGUMENT…]
# ENGINES is the folder for the installation. BUILT has weft, weft-lab and the wheel's library.
set -eu
ENGINES=$1 BUILT=$2 SCRIPT=$3
shift 3
HERE=$(dirname "$(readlink -f "$0")")
TESTS=$HERE/../../tests
PIP="-m pip install --disable-pip-version-check"

FOLDER=$("$HERE/install.sh" "$ENGINES")
PATH=$FOLDER/venv/bin:$PATH

if [ "$SCRIPT" = rivals ]; then
    python -c 'import zstandard' 2>/dev/null || python $PIP --no-warn-conflicts zstandard
    PATH=$PATH:$ENGINES/valkey/bin
    command -v valkey-server >/dev/null || {
        echo "Installing Valkey from conda-forge ..."
        python $PIP --quiet --no-warn-conflicts py-rattler==0.30.2
        python "$TESTS/chart/from_conda_forge.py" valkey-server==9.1.0 "$ENGINES/valkey"
    }
    # In a folder of its own: engines change their behaviour if they can import it.
    export MOONCAKE_PACKAGE="$ENGINES/mooncake"
    case " $* " in *" --engine sglang "*)
        [ -d "$MOONCAKE_PACKAGE" ] || python $PIP --quiet --no-deps --target "$MOONCAKE_PACKAGE" mooncake-transfer-engine-non-cuda==0.3.13.post1
    esac
fi

"$TESTS/engines/package.sh" "$BUILT" "$ENGINES/package-$SCRIPT"
PYTHONPATH=$ENGINES/package-$SCRIPT:$HERE/.. exec python "$HERE/$SCRIPT.py" --weft "$BUILT/weft" "$@"
