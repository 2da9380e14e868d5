# Builds, signs and publishes the release that `scripts/release` has tagged.
# A run by hand only tests and builds.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions: {}

concurrency: release-${{ github.ref }}

jobs:
  tests:
    uses: ./.github/workflows/full.yml # zizmor: ignore[self-repository] actionlint rejects `$/`
    permissions:
      contents: read

  package:
    name: ${{ matrix.kind }} on ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        kind: [wheel]
        # Linux on x86-64 and ARM, macOS on ARM and x86-64.
        runner: [ubuntu-26.04, ubuntu-26.04-arm, macos-26, macos-26-intel]
        include:
          - kind: musl-wheel
            runner: ubuntu-26.04
          - kind: musl-wheel
            runner: ubuntu-26.04-arm
          - kind: sdist
            runner: ubuntu-26.04
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - if: github.event_name == 'push'
        name: Check that the tag is on the main branch, and names this version
        run: |
          git merge-base --is-ancestor HEAD origin/main
          scripts/release --notes "$GITHUB_REF_NAME"
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: rustup toolchain install
      - run: scripts/package "$KIND"
        env:
          KIND: ${{ matrix.kind }}
      - if: matrix.kind == 'sdist'
        run: cargo publish --dry-run --workspace --locked
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.kind }}-${{ matrix.runner }}
          path: dist
          if-no-files-found: error

  github:
    name: sign, and publish on GitHub
    if: github.event_name == 'push'
    needs: [tests, package]
    runs-on: ubuntu-26.04
    environment: release
    permissions:
      attestations: write # stores the signature
      contents: write # creates the release
      id-token: write # identifies the workflow to Sigstore
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - id: attest
        uses: actions/attest@v4
        with:
          subject-path: dist/*
      - run: |
          cp "$BUNDLE" dist/provenance.sigstore.json
          scripts/release --notes "$GITHUB_REF_NAME" >notes.md
          [[ $GITHUB_REF_NAME == *-* ]] && prerelease=true || prerelease=false
          gh release create "$GITHUB_REF_NAME" --prerelease="$prerelease" --verify-tag --notes-file notes.md dist/*
        env:
          BUNDLE: ${{ steps.attest.outputs.bundle-path }}
          GH_TOKEN: ${{ github.token }}

  pypi:
    name: publish on PyPI
    needs: github
    runs-on: ubuntu-26.04
    environment: release
    permissions:
      id-token: write # trusted publishing
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      # PyPI takes only packages. Each wheel contains its SBOM.
      - run: rm dist/*.cdx.json
      - uses: pypa/gh-action-pypi-publish@release/v1

  crates:
    name: publish on crates.io
    needs: github
    runs-on: ubuntu-26.04
    environment: release
    permissions:
      contents: read
      id-token: write # trusted publishing
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - id: auth
        uses: rust-lang/crates-io-auth-action@v1
      # The job `package` has built the crates, so no build script of a dependency sees the token.
      - run: python3 scripts/lib/publish_crates.py
        env:
          CARGO_REGISTRY_TOKEN: ${{ steps.auth.outputs.token }}
