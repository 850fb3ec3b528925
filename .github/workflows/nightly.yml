# The parts of `make nightly`, each on a machine of its own. Kubernetes is in ci.yml.
name: Nightly

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        part: [new-seeds, bugs, timeline-bugs, features, lint-web, demo, demo-mesh, demo-regions, packages, phone-targets,
          install-check, fuzz, compatibility, upgrade-check]
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade and the comparisons need the commit of the last release.
          fetch-depth: 0
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/concordat/rocksdb-*
            ~/.cache/concordat/programs-*
            ~/.cache/concordat/tools
          key: nightly-${{ matrix.part }}-${{ hashFiles('Cargo.lock', '.cargo/config.toml', '.config/last-release', 'scripts/*.sh', 'scripts/compatibility/compare') }}
          restore-keys: nightly-${{ matrix.part }}-
      # In CI, `make test` fails without them.
      - if: matrix.part == 'new-seeds'
        run: scripts/chart-tools.sh
      - if: matrix.part == 'packages'
        run: sudo apt-get -q update && sudo apt-get -qy install clang lld llvm
      - run: make ${{ matrix.part }}
        env:
          CARGO_INCREMENTAL: 0
          FAIL_ON_FLAKY: 1

  phones:
    uses: ./.github/workflows/phones.yml
