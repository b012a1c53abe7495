#!/bin/sh
# Gets what the chart's tests need into one folder: a Python environment, types of custom resources, and helm, which no Debian suite
# has. It is taken from PATH, or else from conda-forge.
#
#   tests/chart/tools.sh target/chart
set -eu

folder=$1
here=$(cd "$(dirname "$0")" && pwd)
helm=kubernetes-helm==4.2.0
rattler=py-rattler==0.30.2

# Runs a command up to three times: downloads fail now and then.
retried() {
    "$@" || { sleep 5; "$@"; } || { sleep 20; "$@"; }
}

mkdir -p "$folder"
if ! cmp -s "$here/requirements.txt" "$folder/requirements.txt"; then
    python3 -m venv "$folder/venv" || { echo "tools.sh: needs Python with venv: apt-get install python3-venv" >&2; exit 1; }
    retried "$folder/venv/bin/pip" install -q --disable-pip-version-check -r "$here/requirements.txt"
    cp "$here/requirements.txt" "$folder/requirements.txt"
fi
# npm needs its package.json from the start, so a second copy tells that the installation was completed.
if ! cmp -s "$here/package.json" "$folder/installed.json"; then
    command -v npm >/dev/null || { echo "tools.sh: needs Node.js 26 with npm: run make chart-tools" >&2; exit 1; }
    cp "$here/package.json" "$folder/package.json"
    retried npm install --silent --no-audit --no-fund --prefix "$folder"
    cp "$here/package.json" "$folder/installed.json"
fi
# Helm 3 words some errors differently.
is_helm_4() {
    "$1" version --short 2>/dev/null | grep -q '^v4\.'
}
if ! is_helm_4 "$folder/helm"; then
    found=$(command -v helm) && is_helm_4 "$found" || {
        # rattler is conda's installer as a library, so that no conda has to be installed.
        retried "$folder/venv/bin/pip" install -q --disable-pip-version-check "$rattler"
        retried "$folder/venv/bin/python" "$here/from_conda_forge.py" "$helm" "$folder/conda"
        found=$(cd "$folder" && pwd)/conda/bin/helm
    }
    ln -sf "$found" "$folder/helm"
fi
