# The lints of `make check`, and its unit tests in Rust. The parts run side by side, and each must
# finish in ten minutes.
name: quick

on:
  push:
    branches: [main]
  pull_request:

permissions: {}

concurrency:
  group: quick-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_INCREMENTAL: 0
  CARGO_PROFILE_DEV_DEBUG: 0

jobs:
  check:
    name: ${{ matrix.command }}
    runs-on: ubuntu-26.04
    timeout-minutes: 10
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        command:
          - scripts/test format spelling unused-dependencies licenses ruff mypy lint-
          - scripts/test clippy
          - cargo clippy --workspace --no-default-features -- -D warnings
          # The tests of the excluded crates are in Python.
          - cargo test --workspace --exclude concoord-convert --exclude concoord-driver --exclude concoord-python --lib
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: $COMMAND
        env:
          COMMAND: ${{ matrix.command }}
