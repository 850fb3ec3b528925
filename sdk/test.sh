#!/usr/bin/env bash
# Tests the packages for apps: builds and installs them as docs/apps/getting-started.md says, runs the manual's snippets in five languages, and puts
# members in four languages into one group. Then it runs the TypeScript package's own tests. Needs the project's programs: cargo build --workspace --bins
# --page runs only the installation and the first conversation. --quick leaves out the longest tests in Chromium. --no-scenarios, as the first
# argument, leaves out test_scenarios.py and what needs large tools: Swift, Android, and the layouts of the packages for phones.
# Installs what else is missing, as root on Debian; elsewhere it says what that is.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/test"
# As in scripts/run.sh, so that one commit gets one answer.
export CONCORDAT_SEED=${CONCORDAT_SEED:-1}

slow=(test_scenarios test_layouts test_swift test_android)
[ "${1:-}" != --no-scenarios ] || { slow=() && shift; }
[ "${1:-}" != --page ] || slow=()

missing=()
if ((${#slow[@]} > 0)); then
  PATH=$PATH:$(../../scripts/swift.sh)
  hash clang ld.lld llvm-readelf 2>/dev/null || missing+=(clang lld llvm)
fi
# Debian's versions of these are too old.
hash mvn javac 2>/dev/null || { echo "Maven 3.10 or JDK 25 is missing: install it" >&2; exit 1; }
python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null || { echo "Python 3.15 with pip is missing: install it" >&2; exit 1; }
if ((${#missing[@]} > 0)); then
  [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null || { echo "Missing: ${missing[*]}" >&2; exit 1; }
  apt-get -q update && DEBIAN_FRONTEND=noninteractive apt-get -qy install --no-install-recommends "${missing[@]}"
fi

SCRATCH=$(mktemp -d)
trap 'rm -rf "$SCRATCH"' EXIT
export SCRATCH PROFILE=${PROFILE:-dev} TMPDIR=$SCRATCH PYTHONDONTWRITEBYTECODE=1
# Not among the packages of whoever runs this.
export MAVEN_OPTS="-Dmaven.repo.local=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/maven -Dkotlin.compiler.daemon=false"
# Maven would wait half an hour for a repository that has fallen silent.
MAVEN_OPTS+=" -Dmaven.wagon.rto=60000 -Daether.connector.requestTimeout=60000"
# In a run this short, the optimizing JIT compiler and a parallel collector cost more than they save.
MAVEN_OPTS+=" -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
../../scripts/lint-python.sh
python3 -m unittest -v test_page
[ "${1:-}" != --page ] || exit 0
"$SCRATCH/chat-python/env/bin/python" bounded.py -v test_manual test_idioms test_groups test_people test_phone "${slow[@]}"
../typescript/test.sh "$@"
