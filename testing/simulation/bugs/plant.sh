# Sourced by the scripts that search for planted bugs, in the root of the tree.
# shellcheck shell=bash

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}

# check_names BUGS [NAME...]: fails unless each name is that of a patch in the folder BUGS. A misspelt bug would pass without a search.
check_names() {
  local name
  for name in "${@:2}"; do
    [[ $name != */* && -f $1/$name.patch ]] || { echo "There is no bug $name; see the patches in $1" >&2; exit 2; }
  done
}

# plant BUGS COPY LIBRARY: copies the tree, applies all patches in the folder BUGS, and adds the function `planted` to the file LIBRARY.
#
# Sets `apart` to cargo's arguments for a build of the copy. The copy shares its build folder with the tree, and cargo cannot tell their crates
# apart. So each crate with a bug gets a setting of its own, or it would replace that of the tree. The other crates are not compiled again.
plant() {
  local bugs=$1 copy=$2 library=$3 patch file crate
  rm -rf "$copy.old"
  [[ ! -d $copy ]] || mv "$copy" "$copy.old"
  mkdir -p "$copy"
  git ls-files -z --cached --others --exclude-standard | tar --create --null --files-from=- --ignore-failed-read | tar --extract --directory "$copy"
  cat >>"$copy/$library" <<'RUST'

/// Whether this bug is planted.
pub fn planted(bug: &str) -> bool {
    static PLANTED: std::sync::OnceLock<Option<std::ffi::OsString>> = std::sync::OnceLock::new();
    let planted = PLANTED.get_or_init(|| std::env::var_os("CONCORDAT_BUG"));
    planted.as_deref().is_some_and(|planted| planted == bug)
}
RUST
  # With fuzz, a patch that only adds lines would fit anywhere.
  for patch in "$bugs"/*.patch; do
    patch --directory="$copy" --strip=1 --forward --fuzz=0 --silent --no-backup-if-mismatch --input="$patch" ||
      { echo "$patch does not fit the code any more: make it anew" >&2; exit 1; }
  done

  local -A crates
  for file in "$library" $(sed -n 's|^+++ b/\([^[:space:]]*\).*|\1|p' "$bugs"/*.patch); do
    # Cargo goes by the times of files.
    if cmp --silent "$copy.old/$file" "$copy/$file"; then touch --reference="$copy.old/$file" "$copy/$file"; fi
    crates[$(sed -n '/^name = /{s/.*"\(.*\)"/\1/p;q}' "${file%%/src/*}/Cargo.toml")]=patched
  done
  rm -rf "$copy.old"
  # A new folder would run the build scripts again, and the tree shares their output.
  find "$copy" -type d -exec touch -t 200001010000 {} +
  apart=()
  for crate in "${!crates[@]}"; do apart+=(--config "profile.dev.package.$crate.codegen-units=255"); done
}
