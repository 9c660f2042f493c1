# Builds the CLI for a tag such as v0.1.0, and attaches the archives to a draft of the release.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  binaries:
    strategy:
      matrix:
        # A binary needs at least the glibc that it was built with, so these are not the latest systems.
        os: [ubuntu-22.04, ubuntu-22.04-arm, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - run: cargo build --release --locked -p lockkeeper-cli
      - name: Check that the tag is the CLI's version
        run: test "$(target/release/lockkeeper --version)" = "lockkeeper ${GITHUB_REF_NAME#v}"
      - name: Pack the CLI with its manual
        run: |
          name=lockkeeper-$GITHUB_REF_NAME-$(rustc --print host-tuple)
          mkdir "$name"
          cp target/release/lockkeeper crates/lockkeeper-cli/README.md LICENSE-APACHE LICENSE-MIT "$name"
          target/release/lockkeeper man >"$name/lockkeeper.1"
          tar -czf "$name.tar.gz" "$name"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.os }}
          path: lockkeeper-*.tar.gz
          if-no-files-found: error

  draft:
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
