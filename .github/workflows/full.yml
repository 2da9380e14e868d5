# `make test` with all optional tools, and its Python tests with the oldest and the newest Python.
# Once a week, and on request, `make advisories` and `make test-long` follow.
name: full

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"
  workflow_call:
  workflow_dispatch:
    inputs:
      long:
        description: Also run `make test-long`
        type: boolean

permissions: {}

concurrency:
  group: full-${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    name: make test
    runs-on: ubuntu-26.04
    timeout-minutes: 360
    permissions:
      contents: read
    # `make test` installs Debian packages. The tests create network namespaces and mount file systems.
    container:
      # Debian 12 has the oldest Python that ConCoord supports.
      image: rust:1.100-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # `make test-long` builds commits of the history.
          fetch-depth: 0
      # The checkout belongs to the user outside of the container.
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup toolchain install
      # The linters and the example in TypeScript need a newer Node.js than Debian has.
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: .ci/run
      - if: github.event_name == 'schedule' || inputs.long
        run: make advisories
      - if: ${{ !cancelled() && (github.event_name == 'schedule' || inputs.long) }}
        run: make test-long
        env:
          # The same settings as in .ci/run, to continue its build.
          CARGO_INCREMENTAL: 0
          CARGO_PROFILE_DEV_DEBUG: 0

  python:
    name: Python ${{ matrix.version }}
    runs-on: ubuntu-26.04
    timeout-minutes: 90
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        version: ["3.11", "3.15"]
    env:
      CARGO_INCREMENTAL: 0
      CARGO_PROFILE_DEV_DEBUG: 0
      PYTHON_VERSION: ${{ matrix.version }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.version }}
      - run: rustup toolchain install
      - run: scripts/test build
      - run: tests/long/python "$PYTHON_VERSION"
