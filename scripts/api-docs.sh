#!/usr/bin/env bash
# Builds the API reference of each client library as HTML: `scripts/api-docs.sh [FOLDER]` (default: target/api-docs).
#
#   LANGUAGES  the references to build (default: rust typescript python kotlin)
#   PACKAGES   a folder with the npm package, the wheel and the jar. Without it, this script builds them. Kotlin's reference is generated
#              from the sources that `sdk/apps/build.sh` leaves in sdk/apps/kotlin/made, so the jar must come from this checkout.
#
# Requires Rust, Node.js, Python with venv, and Maven with a JDK. The generators are installed in ~/.cache/concordat.
set -euo pipefail

typedoc=0.28.20
# TypeDoc needs the JavaScript compiler API, which TypeScript 7 does not have. It reads the package's declarations with this version.
typescript=6.0.3
node_types=26.6.13
pdoc=16.0.0
dokka=2.2.0

root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
out=${1:-$root/target/api-docs}
out=$(mkdir -p "$out" && realpath "$out")
packages=${PACKAGES:+$(realpath "$PACKAGES")}
cache=${XDG_CACHE_HOME:-$HOME/.cache}/concordat
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$root"

# Sets `package` to the one file that matches a pattern. Without PACKAGES, the remaining arguments are the command that builds it.
find_package() {
  local pattern=$1 folder=${packages:-$work} found
  shift
  [ -n "$packages" ] || compgen -G "$folder/$pattern" >/dev/null || "$@"
  mapfile -t found < <(compgen -G "$folder/$pattern")
  [ "${#found[@]}" = 1 ] || { echo "expected one $pattern in $folder, found ${#found[@]}" >&2; exit 1; }
  package=${found[0]}
}
build_npm_package() { (cd sdk/typescript && npm ci && npm pack --pack-destination "$work"); }
build_native_packages() { sdk/apps/build.sh "$work"; }

document_rust() {
  cargo doc --locked --no-deps -p mls-client --lib --no-default-features --target-dir "${CARGO_TARGET_DIR:-target}/rustdoc"
  cp -r "${CARGO_TARGET_DIR:-target}/rustdoc/doc" "$work/rust"
}

document_typescript() {
  local tools=$cache/typedoc-$typedoc-$typescript
  find_package 'concordat-client-*.tgz' build_npm_package
  [ -x "$tools/node_modules/.bin/typedoc" ] ||
    npm install --silent --ignore-scripts --prefix "$tools" "typedoc@$typedoc" "typescript@$typescript"
  npm install --silent --ignore-scripts --prefix "$work/npm" "$package" "@types/node@$node_types"
  # Outside node_modules, because TypeDoc treats everything in there as a dependency.
  mv "$work/npm/node_modules/@concordat/client" "$work/npm/client"
  cat >"$work/npm/client/tsconfig.json" <<JSON
{
  "compilerOptions": { "module": "nodenext", "target": "esnext", "strict": true, "skipLibCheck": true, "types": ["node"] },
  "include": ["dist/src"]
}
JSON
  (cd "$work/npm/client" && "$tools/node_modules/.bin/typedoc" dist/src/node.d.ts dist/src/browser.d.ts --out "$work/typescript" \
    --readme README.md --disableSources --excludeExternals --validation.notExported false --logLevel Warn)
}

document_python() {
  local tools=$cache/pdoc-$pdoc
  find_package 'concordat_client-*.whl' build_native_packages
  [ -x "$tools/bin/pdoc" ] || { python3 -m venv "$tools" && "$tools/bin/pip" install -q "pdoc==$pdoc"; }
  "$tools/bin/pip" install -q --no-deps --target "$work/wheel" "$package"
  # From stdin, because the script's folder may contain another build of the package.
  PYTHONPATH=$work/wheel "$tools/bin/python" - "$work/python" <sdk/apps/python/document.py
}

document_kotlin() {
  find_package 'concordat-client-*.jar' build_native_packages
  [ -d sdk/apps/kotlin/made/sources ] || { echo "Kotlin's sources are missing; run sdk/apps/build.sh first" >&2; exit 1; }
  mkdir -p "$work/maven/made"
  # Dokka runs only if the project declares it, and the published POM should not. Offline, it fetches no other project's documentation.
  local plugin="<groupId>org.jetbrains.dokka</groupId><artifactId>dokka-maven-plugin</artifactId><version>$dokka</version>"
  sed "s|<plugins>|&<plugin>$plugin<configuration><offlineMode>true</offlineMode></configuration></plugin>|" sdk/apps/kotlin/pom.xml >"$work/maven/pom.xml"
  cp -r sdk/apps/kotlin/made/sources "$work/maven/made"
  mvn -q -B -f "$work/maven/pom.xml" org.jetbrains.dokka:dokka-maven-plugin:dokka
  mv "$work/maven/target/dokka" "$work/kotlin"
}

for language in ${LANGUAGES:-rust typescript python kotlin}; do
  declare -F "document_$language" >/dev/null || { echo "unknown language $language; choose rust, typescript, python or kotlin" >&2; exit 1; }
  "document_$language"
  rm -rf "${out:?}/$language"
  mv "$work/$language" "$out/$language"
done

link() { [ ! -f "$out/$2" ] || echo "<li><a href=\"$2\">$1</a></li>"; }
{
  echo '<!doctype html><html lang="en"><meta charset="utf-8"><title>Concordat client libraries</title><h1>Concordat client libraries</h1><ul>'
  link TypeScript typescript/index.html
  link Python python/concordat.html
  link Kotlin kotlin/index.html
  link Rust rust/mls_client/index.html
  echo '</ul></html>'
} >"$out/index.html"
echo "$out/index.html"
