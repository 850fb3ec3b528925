#!/usr/bin/env bash
# Checks the chart, its alerts and dashboards, and the Dockerfile, with the tools that scripts/chart-tools.sh installs. Says what it skips
# where a tool cannot be installed; with --all, and in CI, that is a failure.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
all=no
[[ ${1:-} == --all || -n ${CI:-}${CONCORDAT_ALL_CHECKS:-} ]] && all=yes
../scripts/chart-tools.sh >/dev/null || echo "chart: a tool could not be installed (see above)"
tools=$(../scripts/chart-tools.sh --print)
# A link to this Python would not find the packages of its virtual environment.
PATH=${tools%/bin}/python/bin:$tools:$PATH
kubernetes=1.34
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
passed=0
skipped=0

ok() { passed=$((passed + 1)); }
fail() {
  echo "chart: $*" >&2
  exit 1
}
# Whether a tool is there; says what is skipped without it.
has() {
  command -v "$1" >/dev/null 2>&1 && return 0
  [[ $all == no ]] || fail "$1 is missing; run scripts/chart-tools.sh"
  echo "chart: SKIPPED, because $1 is missing: $2 (scripts/chart-tools.sh says why it cannot install it)"
  skipped=$((skipped + 1))
  return 1
}
template() { helm template concordat concordat --namespace prod --kube-version "$kubernetes" "$@"; }

if has python "whether defaults.json says what values.yaml says"; then
  python tests/defaults.py concordat/values.yaml | cmp --silent - concordat/defaults.json ||
    fail "run: python helm/tests/defaults.py helm/concordat/values.yaml > helm/concordat/defaults.json"
  ok
fi

# Lints and renders every set of values into the folder $1 with the `helm` in PATH, and tries the values that must be refused.
render_all() {
  local into=$1 with values flags when set named
  with="Helm $(helm version --short)"
  mkdir -p "$into"
  for values in tests/good/*.yaml concordat/values-*.yaml; do
    helm lint --quiet --strict --kube-version "$kubernetes" concordat -f "$values" >"$work/lint" || fail "$with: lint with $values: $(<"$work/lint")"
    for when in install upgrade; do
      flags=(-f "$values")
      [[ $when == upgrade ]] && flags+=(--is-upgrade)
      template "${flags[@]}" >"$into/$(basename "$values" .yaml).$when.yaml" || fail "$with: $values does not render ($when)"
    done
    ok
  done
  # `helm upgrade --reuse-values`: the values of a release that is older than most of them.
  if has python "upgrades with values of an older chart"; then
    cp -r concordat "$into/old"
    python tests/older.py concordat/values.yaml >"$into/old/values.yaml"
    helm template concordat "$into/old" --namespace prod --kube-version "$kubernetes" -f tests/good/default.yaml --is-upgrade >"$work/reused"
    diff "$into/default.upgrade.yaml" "$work/reused" >"$work/out" || fail "$with: with the values of an older chart: $(<"$work/out")"
    ok
  fi
  while IFS=$'\t' read -r set named; do
    [[ $set == \#* || -z $set ]] && continue
    if template -f tests/good/default.yaml --set "$set" >"$work/out" 2>&1; then fail "$with: --set $set is not refused"; fi
    grep -q "$named" "$work/out" || fail "$with: the refusal of --set $set does not name $named: $(<"$work/out")"
    ok
  done <tests/bad/cases.txt
}

if has helm "lint, templates, refusals"; then
  render_all "$work"
  # `helm template` leaves the notes out, so a copy of the chart has them as an object.
  cp -r concordat "$work/noted"
  printf '{{ define "notes" }}%s{{ end }}\nnotes: |{{ include "notes" . | nindent 2 }}\n' "$(<concordat/templates/NOTES.txt)" >"$work/noted/templates/notes.yaml"
  while IFS=$'\t' read -r values set line; do
    [[ $values == \#* ]] && continue
    helm template concordat "$work/noted" --namespace prod --kube-version "$kubernetes" -f "tests/good/$values.yaml" --set "$set" -s templates/notes.yaml >"$work/out"
    if grep -q -- "${line#!}" "$work/out"; then [[ $line != !* ]]; else [[ $line == !* ]]; fi || fail "the notes of $values with $set fail '$line': $(<"$work/out")"
  done <tests/notes.txt
  ok
  client=$(helm template chat concordat --kube-version "$kubernetes" -f tests/good/browsers.yaml -s templates/tests/public.yaml | grep -o '[a-z-]*-check')
  grep -q "$client for the release chat" concordat/values.yaml || fail "values.yaml does not name the test's client $client"
  ok
  if has "$tools/helm4/helm" "the same with Helm 4"; then
    PATH=$tools/helm4:$PATH render_all "$work/helm4"
    # Equal objects need to be checked only once.
    for objects in "$work"/*.yaml; do
      diff <(grep "[^ ]" "$objects") <(grep "[^ ]" "$work/helm4/${objects##*/}") >"$work/out" || fail "Helm 4 renders another ${objects##*/}: $(<"$work/out")"
    done
    ok
  fi
  if has kubernetes-validate "objects against the schemas of Kubernetes $kubernetes"; then
    for objects in "$work"/*.install.yaml "$work"/*.upgrade.yaml; do
      # Validation is slow, and most upgrades render what the installation does.
      [[ $objects == *.upgrade.yaml ]] && cmp --silent "$objects" "${objects%.upgrade.yaml}.install.yaml" && continue
      # Kinds of operators (cert-manager, Prometheus) have no schema there; tests/objects.py looks at them.
      kubernetes-validate --strict --quiet --no-warn -k "$kubernetes" "$objects" >"$work/out" 2>&1 || fail "$(basename "$objects"): $(<"$work/out")"
      ok
    done
    python tests/objects.py "$work" || fail "the objects are not what they promise"
    ok
    # The settings that the chart writes are settings that the programs take.
    bin=${CARGO_TARGET_DIR:-../target}/debug
    if [[ -x $bin/ordering-service && -x $bin/mls-gateway ]]; then
      for objects in "$work"/*.install.yaml; do
        python tests/settings.py "$objects" "$bin" || fail "$(basename "$objects"): a program refuses its settings"
      done
      ok
    elif [[ $all == yes ]]; then
      fail "the programs are not built, so their settings cannot be checked; run make chart"
    else
      echo "chart: SKIPPED, because the programs are not built: whether they take the chart's settings (make chart builds them)"
      skipped=$((skipped + 1))
    fi
  fi
fi

if has promtool "alert rules and their tests"; then
  promtool check rules concordat/alerts/concordat.yaml >"$work/out" 2>&1 || fail "$(<"$work/out")"
  promtool check config ../docs/prometheus.yml >"$work/out" 2>&1 || fail "$(<"$work/out")"
  (cd tests && promtool test rules ./*.test.yaml) >"$work/out" 2>&1 || fail "$(<"$work/out")"
  for alert in $(sed -n 's/^ *- alert: //p' concordat/alerts/concordat.yaml); do
    grep -q "alertname: $alert" tests/*.test.yaml || fail "$alert has no test in helm/tests"
    grep -q "^### $alert\$" ../docs/operate/alerts.md || fail "$alert is not explained in docs/operate/alerts.md"
  done
  ok
  if has python "the queries of the dashboards"; then
    python tests/panels.py >"$work/panels.json"
    promtool test rules "$work/panels.json" >"$work/out" 2>&1 || fail "$(<"$work/out")"
    ok
  fi
fi

# One version everywhere.
said() { sed -n "s/$1/\\1/p" "$2" | head -1; }
version=$(said '^version = "\(.*\)"' ../Cargo.toml)
[[ $(said '^appVersion: "\(.*\)"' concordat/Chart.yaml) == "$version" ]] || fail "the chart's appVersion is not the workspace's $version"
[[ $(said '^ARG VERSION=\(.*\)' ../Dockerfile) == "$version" ]] || fail "the Dockerfile's VERSION is not the workspace's $version"
rust=$(said '^rust-version = "\(.*\)"' ../Cargo.toml)
[[ $(said '^FROM rust:\([0-9.]*\)-.*' ../Dockerfile) == "$rust" ]] || fail "the Dockerfile does not build with Rust $rust, the workspace's"
for program in $(sed -n 's/.*command: \[\([a-z-]*\),.*/\1/p' concordat/templates/*.yaml | grep -vx sh) mls-client; do
  grep -q "release/$program" ../Dockerfile || fail "the chart runs $program, which is not in the image"
done
ok

if has hadolint "the Dockerfile"; then
  hadolint --failure-threshold info ../Dockerfile || fail "the Dockerfile has findings"
  ok
fi
echo "chart: $passed passed, 0 failed, $skipped skipped"
