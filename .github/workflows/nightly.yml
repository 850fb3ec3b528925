# The checks of `make nightly`, each on a machine of its own.
name: Nightly

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      checks: ${{ steps.list.outputs.checks }}
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/toolchains
      - id: list
        run: echo "checks=$(scripts/nightly.py --list)" >>"$GITHUB_OUTPUT"

  nightly:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.checks) }}
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade and the comparisons need the commit of the last release.
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/concordat/rocksdb-*
            ~/.cache/concordat/programs-*
            ~/.cache/concordat/tools
          key: nightly-${{ matrix.part }}-${{ hashFiles('Cargo.lock', '.cargo/config.toml', '.config/last-release', 'scripts/*.sh', 'scripts/compatibility/compare') }}
          restore-keys: nightly-${{ matrix.part }}-
      - if: matrix.part == 'packages'
        run: sudo apt-get -q update && sudo apt-get -qy install clang lld llvm
      - if: matrix.part == 'kubernetes'
        uses: helm/kind-action@v1
        with:
          install_only: true
      - run: make nightly ARGS=${{ matrix.part }}
        env:
          CARGO_INCREMENTAL: 0
      - if: failure() && matrix.part == 'fuzz'
        uses: actions/upload-artifact@v5
        with:
          name: fuzz-inputs
          path: testing/fuzz/**/artifacts

  phones:
    uses: ./.github/workflows/phones.yml
