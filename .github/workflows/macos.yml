# The script of the README, and the Python tests of `make test`, on a Mac with ARM. A release does
# not wait for this workflow: some tests still read /proc, which only Linux has.
name: macos

on:
  schedule:
    - cron: "47 3 * * 0"
  workflow_dispatch:

permissions: {}

concurrency:
  group: macos-${{ github.ref }}
  cancel-in-progress: true

jobs:
  python:
    name: Python tests
    runs-on: macos-26
    timeout-minutes: 180
    permissions:
      contents: read
    env:
      CARGO_INCREMENTAL: 0
      CARGO_PROFILE_DEV_DEBUG: 0
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: rustup toolchain install
      - run: scripts/setup build test
      # The link flags of an extension for macOS come from maturin, so plain cargo can't build it.
      - name: Build the package, and try it
        run: |
          source scripts/lib/environment.sh
          maturin build --profile dev --locked --out dist
          python scripts/lib/smoke.py dist/*.whl
          maturin develop --profile dev --locked
      - name: Give loopback the addresses of the test clusters
        run: for host in {2..254}; do sudo ifconfig lo0 alias "127.0.0.$host"; done
      - name: Run the tests
        run: |
          source scripts/lib/environment.sh
          pytest -m 'not long'
