#!/usr/bin/env bash
# Provides the MLS working group's test vectors and the examples of the MIMI content draft, and prints their folder. The files belong to
# their authors, and stay out of this repository.
#
# The folder is the one that TEST_VECTORS names, or else a download in the cache. It has the
# subfolders data and mimi-content. If the download fails, nothing is printed, and the tests report that they were skipped.
set -euo pipefail

mls=mlswg/mls-implementations/cfd450286d1bfd9cd2519b95c80f9771f94a5b1a/test-vectors
mimi=ietf-wg-mimi/draft-ietf-mimi-content/961ea5a537ed385c0f185d051e40bdc4227f1fa0/examples
vectors=(messages transcript-hashes tree-math tree-operations tree-validation)
examples=(attachment conferencing delete edit expiring mention-html mention multipart-1 multipart-2 multipart-3 original reaction reply unlike)
checksum=d9ffabbd3f769b3e580aa8c95272025c529ff735e2b36411b84799a7b838cf52

has_pinned_files() {
  local name files=()
  for name in "${vectors[@]}"; do files+=("$1/data/$name.json"); done
  for name in "${examples[@]}"; do files+=("$1/mimi-content/$name.cbor"); done
  [[ $(cat "${files[@]}" "$1/mimi-content/ids.tsv" | sha256sum) == "$checksum "* ]]
}

get() { curl --fail --silent --show-error --connect-timeout 5 --speed-limit 1000 --speed-time 10 --max-time 120 "https://raw.githubusercontent.com/$1"; }

download() {
  local name source
  mkdir -p "$1/data" "$1/mimi-content"
  for name in "${vectors[@]}"; do get "$mls/$name.json" >"$1/data/$name.json" || return; done
  for name in "${examples[@]}"; do
    get "$mimi/$name.cbor" >"$1/mimi-content/$name.cbor" && source=$(get "$mimi/$name.edn") || return
    # The id is in a comment of two lines.
    printf '%s.cbor\t%s\n' "$name" "$(tr -d '# \n' <<<"$source" | sed -E "s/.*messageID=h'([0-9a-f]+)'.*/\1/")"
  done >"$1/mimi-content/ids.tsv"
}

folder=${TEST_VECTORS:-}
if [[ -n $folder ]]; then
  has_pinned_files "$folder" || { echo "$folder does not have the files that scripts/vectors.sh pins. Correct it, or name another folder in TEST_VECTORS" >&2; exit 1; }
  realpath "$folder"
  exit
fi

folder=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/tools/vectors-${checksum:0:12}
if [[ ! -d $folder ]]; then
  mkdir -p "${folder%/*}"
  work=$(mktemp -d "$folder.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  if ! download "$work" || ! has_pinned_files "$work"; then
    echo "The test vectors could not be downloaded. TEST_VECTORS can name a folder that has them" >&2
    exit 0
  fi
  # Another run may have been faster.
  mv -T "$work" "$folder" 2>/dev/null || [[ -d $folder ]]
fi
echo "$folder"
