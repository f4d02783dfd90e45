# Runs `make long-runs` each night and before a release, with fresh seeds. Each run has a machine of its own.
name: Long runs

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

env:
  # A single build gains nothing from incremental state.
  CARGO_INCREMENTAL: "0"

jobs:
  nightly:
    strategy:
      fail-fast: false
      matrix:
        target:
          - all-docs
          - lint-features
          - full-size
          - portable
          - conformance
          - older-clients
          - ordered-jobs
          - interop
          - packages
          - quiet-day
          - undo
          - planted
          - soak-with-release
          - chaos
          - every-chaos
          - failover-tests
          - procedures
          - fuzz
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          # The released binaries are built from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-version: 2.9.0-0
          init-shell: none
      - run: make toolchain other-toolchains
      - run: sudo --preserve-env=HOME,PATH,RUNS,CARGO_INCREMENTAL make long-runs
        env:
          RUNS: ${{ matrix.target }}
