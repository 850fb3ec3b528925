#!/usr/bin/env bash
# All tests of the package, and of the .proto files that it is made from: `npm test`, or `npm test -- test/engine.test.ts` for some.
# Installs what it needs but Node.js 26, Rust and git. The project's programs are in CONCORDAT_BIN, CARGO_TARGET_DIR/debug or target/release;
# a Chromium is in CHROMIUM or on the PATH, and root gets Debian's. The scenarios of the manual also run in a Firefox that is in FIREFOX or on the PATH.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

node -e 'process.exit(parseInt(process.version.slice(1)) < 26 ? 1 : 0)' 2>/dev/null || { echo "Node.js 26 or newer is missing: install it" >&2; exit 1; }
CHROMIUM=${CHROMIUM:-$(command -v chromium || command -v chromium-browser || command -v google-chrome || true)}
if [ -z "$CHROMIUM" ]; then
  [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null || { echo "Chromium is missing: install it, or name it in CHROMIUM" >&2; exit 1; }
  apt-get -q update && DEBIAN_FRONTEND=noninteractive apt-get -qy install --no-install-recommends chromium
  CHROMIUM=$(command -v chromium)
fi
FIREFOX=${FIREFOX:-$(command -v firefox-esr || command -v firefox || true)}
export CHROMIUM FIREFOX

[ node_modules/.package-lock.json -nt package-lock.json ] || npm ci --no-audit --no-fund
npx buf lint ../../proto
# Builds the core, the generated code and the page, too. The tests in browsers use the packed package.
packed=node_modules/.packed/node_modules/@concordat/client
rm -rf "$packed" && mkdir -p "$packed"
npm pack --silent --pack-destination "$packed" >/dev/null
tar -xzf "$packed"/*.tgz -C "$packed" --strip-components 1
npm run --silent lint
[ $# -gt 0 ] || set -- test/*.test.ts
if [ "$1" = --quick ]; then
  mapfile -t quick < <(printf '%s\n' test/*.test.ts | grep -vE '/(browser-people|browser-manual|page|a-year)\.')
  set -- "${quick[@]}"
fi
# A few at the same time: they mostly wait. Each file has a cluster of its own, and ten minutes.
run() { node --import tsx --test --test-concurrency=2 --test-timeout=600000 --test-reporter=spec "$@"; }
run "$@"
# What both clients can do holds for the one on ts-mls, too.
mapfile -t both < <(grep -l '\bLEGACY\b' "$@")
((${#both[@]} == 0)) || ENGINE=ts-mls run "${both[@]}"
