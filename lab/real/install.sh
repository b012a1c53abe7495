#!/bin/sh
# Installs the engines for this machine's GPUs, or else for a CPU, and prints the folder that has their `venv`: install.sh ENGINES
set -eu
FOLDER=$1
FOR_CPU=$(dirname "$(readlink -f "$0")")/../../tests/engines/install.sh

if nvidia-smi -L 2>/dev/null | grep -q '^GPU'; then
    FOLDER=$FOLDER/gpu
    version() { sed -n "s/^$1=//p" "$FOR_CPU"; }
    [ -e "$FOLDER/venv/installed" ] || {
        python3 -m venv "$FOLDER/venv"
        "$FOLDER/venv/bin/pip" install --disable-pip-version-check "vllm==$(version VLLM)" "lmcache==$(version LMCACHE)" "nixl==$(version NIXL)"
        : >"$FOLDER/venv/installed"
    }
else
    "$FOR_CPU" "$FOLDER/venv"
fi >&2
echo "$FOLDER"
