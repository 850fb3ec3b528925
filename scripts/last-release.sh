#!/usr/bin/env bash
# Reads .config/last-release. With RELEASE_COMMIT, that commit takes the place of the last release's.
#
#   scripts/last-release.sh version | commit     prints it
#   scripts/last-release.sh upgrades             prints the commits from which upgrades are tested
#   scripts/last-release.sh is-here              fails if this clone lacks the commit
#   scripts/last-release.sh unpack FOLDER        writes the release's sources there
#   scripts/last-release.sh check                checks that the changelog, the commit and its tag agree with the file
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
version=$(sed -n 's/^version=//p' .config/last-release)
commit=${RELEASE_COMMIT:-$(sed -n 's/^commit=//p' .config/last-release)}

fail() {
  echo "$*" >&2
  exit 1
}
is_here() { git cat-file -e "$commit^{commit}" 2>/dev/null; }
require() { is_here || fail "This clone lacks the commit of the last release, $commit: git fetch --unshallow"; }
workspace_version() { sed -n 's/^version = "\(.*\)"$/\1/p'; }

check() {
  [[ $commit =~ ^[0-9a-f]{40}$ ]] || fail ".config/last-release needs the full hash of a commit"
  # Only a release in preparation has a section above that of the last release, and it names no commit yet.
  local named tagged
  named=$(awk '/^## / { section = $2 } /^Commit [0-9a-f]+\./ { print section, $2; exit }' CHANGELOG.md)
  [[ $named == "$version ${commit:0:8}." ]] ||
    fail "The newest release in CHANGELOG.md must be the section $version, which begins with \"Commit ${commit:0:8}.\" Found: ${named:-none}"
  is_here || return 0
  [[ $(git show "$commit:Cargo.toml" | workspace_version) == "$version" ]] || fail "The commit $commit does not have the version $version"
  tagged=$(git rev-parse --quiet --verify "refs/tags/v$version^{commit}") || return 0
  [[ $tagged == "$commit" ]] || fail "The tag v$version is at $tagged, but .config/last-release names $commit"
}

case ${1:-} in
  version) echo "$version" ;;
  commit) echo "${commit:0:8}" ;;
  upgrades) echo "${commit:0:8}" && sed -n 's/^also_upgrade_from=//p' .config/last-release ;;
  is-here) require ;;
  unpack)
    require
    mkdir -p "$2"
    # With the time of the commit, cargo would take the files for older than what it has compiled from others.
    git archive "$commit" | tar -x --touch -C "$2"
    ;;
  check) check ;;
  *) fail "usage: scripts/last-release.sh version | commit | upgrades | is-here | unpack FOLDER | check" ;;
esac
