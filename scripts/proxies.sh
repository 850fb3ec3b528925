#!/usr/bin/env bash
# Provides nginx, HAProxy and Traefik for the tests behind real proxies, and prints a folder to add to PATH. Debian's packages are unpacked
# into the cache, not installed: that needs no root and starts no service. Debian has no Traefik, so that needs micromamba.
set -euo pipefail
dir=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/tools/proxies
PATH=$PATH:/usr/sbin:$dir/bin
traefik_version=3.7.1

traefik=$dir/traefik-$traefik_version
if [[ ! -x $traefik/bin/traefik ]] && command -v micromamba >/dev/null; then
  echo "Fetching Traefik ..." >&2
  micromamba create --quiet --yes --prefix "$traefik" -c conda-forge "traefik=$traefik_version" >&2 || true
fi
mkdir -p "$dir/bin"
[[ ! -x $traefik/bin/traefik ]] || ln -sf "$traefik/bin/traefik" "$dir/bin/traefik"

download() {
  local packages
  # With the libraries that this machine lacks.
  packages=$(apt-get --simulate install --reinstall --no-install-recommends nginx haproxy | awk '$1 == "Inst" { print $2 }')
  [[ -n $packages ]] && xargs apt-get download -q <<<"$packages"
}

if ! command -v nginx >/dev/null || ! command -v haproxy >/dev/null; then
  command -v apt-get >/dev/null || { echo "nginx or haproxy is missing: install both" >&2; exit 1; }
  echo "Fetching nginx and HAProxy ..." >&2
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  chmod 777 "$work"
  cd "$work"
  download >&2 || { apt-get update -q && download; } >&2
  for package in *.deb; do dpkg-deb --extract "$package" "$dir/files"; done
  libraries=$dir/files/usr/lib/$(cc -print-multiarch)
  for program in nginx haproxy; do
    printf '#!/bin/sh\nLD_LIBRARY_PATH="%s" exec "%s" "$@"\n' "$libraries" "$dir/files/usr/sbin/$program" >"$dir/bin/$program"
    chmod +x "$dir/bin/$program"
  done
fi
echo "$dir/bin"
