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
          # The .proto files are compared with older ones.
          fetch-depth: 0
      # RocksDB takes longest to compile, and changes seldom.
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/concordat/rocksdb-*
            ~/.cache/concordat/tools
          key: tools-${{ runner.os }}-${{ hashFiles('Cargo.lock', '.cargo/config.toml', 'scripts/*.sh') }}
          restore-keys: tools-${{ runner.os }}-
      - run: .ci/run
        env:
          # No later run gets what the compiler would keep.
          CARGO_INCREMENTAL: 0
