#!/bin/sh
# Makes a folder for PYTHONPATH with the Python package as in the wheel, but with the library of a build: package.sh BUILT FOLDER
set -eu
BUILT=$1 FOLDER=$2
SOURCE=$(dirname "$(readlink -f "$0")")/../../connectors
rm -rf "$FOLDER"
mkdir -p "$FOLDER"
cp -r "$SOURCE/weft_kv" "$FOLDER/"
ln -sf "$BUILT/libweft_kv_native.so" "$FOLDER/weft_kv/_native.abi3.so"
# The wheel's metadata, by which vLLM finds weft's plugin.
PYTHONPATH=$SOURCE python3 -B -c 'import backend, sys; backend.prepare_metadata_for_build_wheel(sys.argv[1])' "$FOLDER"
# The stand-in for a GPU's driver.
mkdir "$FOLDER/driver"
ln -s "$BUILT/libweft_gpu_driver.so" "$FOLDER/driver/libcuda.so.1"
