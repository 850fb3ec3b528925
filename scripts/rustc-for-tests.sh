#!/usr/bin/env bash
# RUSTC_WRAPPER for test builds. Optimizing a server takes ten minutes. That pays for the library, which the simulation and all clusters run,
# but not for the copy in its own tests. A cargo profile cannot tell the two apart.
case "${CARGO_PKG_NAME:-} $* " in
  "ordering-service "*" --test "* | "concordat-gateway "*" --test "*) exec "$@" -C opt-level=0 ;;
  *) exec "$@" ;;
esac
