# Builds the CLI for a tag such as v0.2.0, and attaches the archives to a draft of the release.
# Started by hand on a branch, it only builds the archives.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  binaries:
    strategy:
      matrix:
        include:
          - { os: ubuntu-24.04, target: x86_64-unknown-linux-musl }
          - { os: ubuntu-24.04-arm, target: aarch64-unknown-linux-musl }
          - { os: macos-latest, target: aarch64-apple-darwin }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    env:
      CLI: target/${{ matrix.target }}/release/lockkeeper
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - if: runner.os == 'Linux'
        run: .ci/static
      - if: runner.os == 'macOS'
        run: cargo build --release --locked --target ${{ matrix.target }} -p lockkeeper-cli
      - name: Check that the tag is the CLI's version
        if: github.ref_type == 'tag'
        run: test "$("$CLI" --version)" = "lockkeeper ${GITHUB_REF_NAME#v}"
      - name: Pack the CLI with its manual
        run: |
          version=$("$CLI" --version)
          name=lockkeeper-v${version#lockkeeper }-${{ matrix.target }}
          mkdir "$name"
          cp "$CLI" crates/lockkeeper-cli/README.md LICENSE-APACHE LICENSE-MIT "$name"
          "$CLI" man >"$name/lockkeeper.1"
          tar -czf "$name.tar.gz" "$name"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: lockkeeper-*.tar.gz
          if-no-files-found: error

  draft:
    if: github.ref_type == 'tag'
    needs: binaries
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true
      - run: |
          sha256sum lockkeeper-*.tar.gz >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." lockkeeper-*.tar.gz SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
