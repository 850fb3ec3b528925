#!/usr/bin/env bash
# Prints the path of SeaweedFS, the S3 server of the tests and benchmarks. Unless `weed` is in PATH, it is installed from conda-forge into the cache folder.
set -euo pipefail
version=4.18
prefix=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/tools/seaweedfs-$version
command -v weed && exit
if [[ ! -x $prefix/bin/weed ]]; then
  command -v micromamba >/dev/null || {
    echo "SeaweedFS is missing: put weed into PATH, or install micromamba" >&2
    exit 1
  }
  micromamba create --quiet --yes --prefix "$prefix" -c conda-forge "seaweedfs=$version" >&2
fi
echo "$prefix/bin/weed"
