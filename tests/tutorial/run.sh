#!/bin/sh
# Follows docs/get-started.md: run.sh ENGINES BUILT FOLDER
# ENGINES has the environment of tests/engines/install.sh. BUILT has the programs, and the wheel's library. FOLDER gets the hosts' files.
set -eu
ENGINES=$1 BUILT=$2 FOLDER=$3
cd "$(dirname "$(readlink -f "$0")")"
export PATH="$ENGINES/venv/bin:$PATH:/sbin" HF_HOME="${HF_HOME:-$HOME/.cache/huggingface}" HF_HUB_DISABLE_TELEMETRY=1
rm -rf "$FOLDER"
pip wheel --quiet --disable-pip-version-check --no-deps --config-settings programs="$BUILT" --wheel-dir "$FOLDER" ../../connectors
# The hosts reach only each other.
hf download --quiet "$(sed -n 's/.* vllm serve \([^ ]*\).*/\1/p' ../../docs/get-started.md)" --include '*.json' --include '*.safetensors'
# All processes of the hosts end with this one.
exec unshare --map-root-user --net --pid --kill-child --mount-proc python follow.py "$FOLDER"
