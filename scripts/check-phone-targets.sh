#!/usr/bin/env bash
# Checks that the Rust of the library for apps compiles for Android and iOS, on a machine with neither the NDK nor Xcode. It links nothing.
# Build scripts insist on compiling the C of SQLite and ring, which Zig does with its headers for Linux and macOS. So the C remains unchecked.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

version=0.17.0
tools=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/zig-$version
[ -x "$tools/bin/python-zig" ] || { python3 -m venv "$tools" && "$tools/bin/pip" install -q "ziglang==$version"; }
cat >"$tools/cc" <<'END'
#!/usr/bin/env bash
arguments=()
while (($#)); do
  case $1 in
    -arch | -isysroot) shift ;;
    --target=* | -m*version-min=*) ;;
    *) arguments+=("$1") ;;
  esac
  shift
done
exec "$(dirname "$0")/bin/python-zig" cc -target "$ZIG_TARGET" -fno-sanitize=all "${arguments[@]}"
END
chmod +x "$tools/cc"
# With SDKROOT, nothing asks xcrun for the SDK.
mkdir -p "$tools/iPhoneOS.sdk"
export TARGET_CC=$tools/cc TARGET_AR="$tools/bin/python-zig ar" SDKROOT=$tools/iPhoneOS.sdk IPHONEOS_DEPLOYMENT_TARGET=16.0 ZIG_GLOBAL_CACHE_DIR=$tools/cache
# A folder of its own, so that no real build finds these objects.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-target}/phone-check CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DEV_DEBUG=0

for pair in aarch64-linux-android:aarch64-linux-musl aarch64-apple-ios:aarch64-macos; do
  target=${pair%:*}
  [[ -d $(rustc --print target-libdir --target "$target") ]] || rustup target add "$target"
  ZIG_TARGET=${pair#*:} cargo check --locked -p concordat-apps --target "$target"
done
