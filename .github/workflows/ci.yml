# What every change has to pass. `.ci/run` does the same on any machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          # The APIs are compared with those of the last release.
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      # RocksDB takes longest to compile, and changes seldom.
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/concordat/rocksdb-*
            ~/.cache/concordat/tools
          key: tools-${{ runner.os }}-${{ hashFiles('Cargo.lock', '.cargo/config.toml', '.config/last-release', 'scripts/*.sh', 'scripts/compatibility/compare') }}
          restore-keys: tools-${{ runner.os }}-
      # The rolling upgrade runs if the programs of the last release are there. nightly.yml builds them, and the paths have to be its paths.
      - uses: actions/cache/restore@v5
        with:
          path: |
            ~/.cache/concordat/rocksdb-*
            ~/.cache/concordat/programs-*
            ~/.cache/concordat/tools
          key: nightly-upgrade-check-${{ hashFiles('Cargo.lock', '.cargo/config.toml', '.config/last-release', 'scripts/*.sh', 'scripts/compatibility/compare') }}
          restore-keys: nightly-upgrade-check-
      - run: .ci/run
        env:
          # No later run gets what the compiler would keep.
          CARGO_INCREMENTAL: 0
      # `.ci/run` skips this without root.
      - name: A full file system
        shell: bash
        run: |
          sudo env "PATH=$PATH" "HOME=$HOME" CARGO_INCREMENTAL=0 "CARGO_TARGET_DIR=$HOME/.cache/concordat/ci-target" \
            make test ARGS="--test processes -- full_file_system:: failing_disk::" | tee "$RUNNER_TEMP/disks"
          grep -q '^Repeat this run.* Nothing was skipped' "$RUNNER_TEMP/disks"

  # `.ci/run` leaves out Swift, Android and the scenarios in four languages.
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchains
      - uses: actions/cache/restore@v5
        with:
          path: |
            ~/.cache/concordat/rocksdb-*
            ~/.cache/concordat/tools
          key: tools-${{ runner.os }}-${{ hashFiles('Cargo.lock', '.cargo/config.toml', '.config/last-release', 'scripts/*.sh', 'scripts/compatibility/compare') }}
      - run: sudo apt-get -q update && sudo apt-get -qy install clang lld llvm
      - run: make packages
        env:
          CARGO_INCREMENTAL: 0

  # `.ci/run` only renders the chart.
  kubernetes:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          # An older chart is upgraded.
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      - uses: helm/kind-action@v1
        with:
          install_only: true
      - run: make kubernetes
