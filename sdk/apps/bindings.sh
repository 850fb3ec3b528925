# shellcheck shell=bash
# What the build scripts of all platforms share. They source this file in sdk/apps. LIBRARY is an unstripped build of this crate, for any platform.

# generate LIBRARY LANGUAGE FOLDER
generate() {
  local version tools
  # The generator must have the version that the library was compiled with.
  version=$(cargo pkgid --locked uniffi | sed 's/.*[#@]//')
  tools=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/uniffi-$version
  [ -x "$tools/bin/uniffi-bindgen" ] ||
    CARGO_TARGET_DIR=$tools/target cargo install -q --locked --debug --root "$tools" "uniffi@$version" --features cli --bin uniffi-bindgen
  rm -rf "$tools/target"
  "$tools/bin/uniffi-bindgen" generate --no-format "$1" --language "$2" --out-dir "$3"
}

# write_notices FOLDER: the licences of all that is compiled in. TARGET names another platform than this machine's.
write_notices() {
  ../../scripts/notices.py "$1" concordat-apps
  cp ../../LICENSE-* "$1"
}

# build_jar LIBRARY PROJECT: builds PROJECT/target/*.jar, which also gets PROJECT/made/resources. PROJECT has kotlin/pom.xml or a copy of it.
build_jar() {
  generate "$1" kotlin "$2/made/sources"
  python3 kotlin/adapt.py "$2/made/sources/concordat/concordat.kt"
  cp kotlin/Extensions.kt "$2/made/sources/concordat"
  mvn -q -B -f "$2/pom.xml" clean package
}

# write_swift LIBRARY PACKAGE: the Swift in PACKAGE/Sources/Concordat, and the C header in PACKAGE/Sources/ConcordatFFI.
write_swift() {
  local swift=$2/Sources/Concordat c=$2/Sources/ConcordatFFI
  generate "$1" swift "$swift"
  python3 swift/adapt_swift.py "$swift/Concordat.swift"
  cp swift/Extensions.swift "$swift"
  mkdir -p "$c"
  mv "$swift/ConcordatFFI.h" "$c"
}
