#!/usr/bin/env bash
# Checks Python with ruff, and the sources with mypy too. Both are installed into the cache folder. Add new files to the lists.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

sources=(scripts/check-*.py scripts/{junit,nightly,snippets,test_checks}.py scripts/compatibility/*.py sdk/apps/{kotlin,swift,android,ios}/*.py)
# These import the generated module, which exists only in a built package.
users=(sdk/apps/python/document.py sdk/apps/python/package.py sdk/examples/bot.py)
tests=(sdk/test/test_idioms.py sdk/test/phone.py sdk/test/test_{phone,manual,swift,android,layouts}.py sdk/test/phone_app.py sdk/test/manual)

ruff=0.17.8 mypy=2.5.0
tools=${XDG_CACHE_HOME:-$HOME/.cache}/concordat/ruff-$ruff-mypy-$mypy
[ -x "$tools/bin/mypy" ] || { python3 -m venv "$tools" && "$tools/bin/pip" install -q "ruff==$ruff" "mypy==$mypy"; }
"$tools/bin/ruff" check --no-cache --line-length 160 --target-version py315 "${sources[@]}" "${users[@]}" "${tests[@]}"
"$tools/bin/mypy" --cache-dir "$tools/cache" --strict "${sources[@]}"
"$tools/bin/mypy" --cache-dir "$tools/cache" --disallow-untyped-defs --ignore-missing-imports --follow-imports skip "${users[@]}"
