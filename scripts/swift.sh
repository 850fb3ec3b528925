#!/usr/bin/env bash
# Prints a folder that contains the command `swift`. Without one on the PATH, it unpacks Debian 13's Swift (2.2 GB) into the cache folder, which
# needs root on Debian. That Swift needs Debian 13's C library, so it runs in a mount namespace with its own /usr.
set -euo pipefail
if installed=$(command -v swift); then
  dirname "$installed"
  exit
fi
if [[ $EUID != 0 ]] || ! command -v apt-get >/dev/null; then
  echo "Swift 6 is missing. On Debian 13: sudo apt-get install swiftlang. Elsewhere: https://www.swift.org/install" >&2
  exit 1
fi

root=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/swift-trixie
if [[ ! -d $root ]]; then
  command -v mmdebstrap || { apt-get -q update && DEBIAN_FRONTEND=noninteractive apt-get -qy install --no-install-recommends mmdebstrap; }
  rm -rf "$root.partial"
  mkdir -p "$root.partial"
  mmdebstrap --variant=extract --include=swiftlang,swiftlang-dev,libc6-dev,libstdc++-14-dev,dash,coreutils,base-files trixie "$root.partial"
  mv "$root.partial" "$root"
fi >&2
mkdir -p "$root/commands"
cat >"$root/commands/swift" <<'END'
#!/bin/sh
exec unshare --mount sh -c 'mount --bind "$0" /usr && PATH=/usr/libexec/swift/bin:/usr/bin exec swift "$@"' "$(dirname "$0")/../usr" "$@"
END
chmod +x "$root/commands/swift"
echo "$root/commands"
