name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      nightly:
        description: Also run the nightly checks
        type: boolean

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  all-checks:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ (github.event_name == 'schedule' || inputs.nightly) && 150 || 60 }}
    # As root on Debian, the script installs its own servers and browser.
    # The Rust version is fixed, so that new lints do not fail an unrelated change.
    container:
      image: rust:1.100-bookworm
      # The tests wait for killed processes to disappear, so orphans must be reaped.
      options: --init --shm-size 1g
    env:
      # Apart from the servers, which the cache for Rust would delete.
      CARGO_TARGET_DIR: target/cargo
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # Debian's tools are too old for the peers.
      - uses: actions/setup-go@v6
        with:
          go-version-file: dev/interop/redlock/go/go.mod
          cache: false
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: 25 }
      - uses: stCarolas/setup-maven@v5
        with: { maven-version: 3.10.3 }
      - uses: actions/setup-node@v6
        with:
          node-version-file: dev/interop/redlock/node/package.json
      # The builds of setup-python need a newer C library than this container has.
      - run: |
          micromamba create --yes --prefix /opt/python --override-channels --channel conda-forge \
            "python=$(cat dev/interop/python/.python-version)"
          echo /opt/python/bin >>"$GITHUB_PATH"
      # The built dependencies.
      - uses: Swatinem/rust-cache@v2
        with:
          workspaces: . -> target/cargo
      # The servers, and the downloads for the peers.
      - uses: actions/cache@v4
        with:
          path: |
            target/stores
            target/servers
            ~/.m2
            ~/go/pkg/mod
          key: servers-${{ hashFiles('.ci/stores', '.ci/debian.sh', '.ci/servers', '.ci/oldest-redis', '.ci/zookeeper.xml', '**/pom.xml', '**/go.sum') }}
      - run: .ci/run ${{ (github.event_name == 'schedule' || inputs.nightly) && '--nightly' || '' }}

  # The container of all-checks may neither mount /proc in an empty root nor build an image.
  static-cli:
    if: github.event_name == 'schedule' || inputs.nightly
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - run: .ci/static
      - run: docker build -t lockkeeper .
      - run: docker run --rm lockkeeper --version
      - run: docker run --name by-path --entrypoint lockkeeper lockkeeper --version
      - run: docker cp by-path:/etc/ssl/certs/ca-certificates.crt - | grep -c 'BEGIN CERTIFICATE'

  # The container of all-checks may not create a network namespace.
  dropped-packets:
    if: github.event_name == 'schedule' || inputs.nightly
    runs-on: ubuntu-latest
    timeout-minutes: 60
    env:
      LOCKKEEPER_FORBID_SKIPS: 1
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: sudo apt-get update -qq && sudo apt-get install -qq --no-install-recommends nftables
      - run: .ci/stores --kubernetes
      - run: .ci/packets

  # Users do not get our lock file. A new release of a dependency must not fail an unrelated pull request.
  # Nor do users have our machine, so this job also has settings that must not affect the tests.
  newest-dependencies:
    if: github.event_name == 'schedule' || inputs.nightly
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      image: rust:bookworm
      options: --init --shm-size 1g
    defaults:
      run:
        shell: bash
        working-directory: my projects
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false, path: my projects }
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/stores --with-java
      - run: .ci/stores --kubernetes
      - run: micromamba create --yes --prefix /opt/redis --override-channels --channel conda-forge redis-server=8
      - run: apt-get update -qq && apt-get install -qq locales && localedef -i zh_CN -f UTF-8 zh_CN.UTF-8
      - run: ulimit -Sn 1024 && .ci/versions newest --lanes model,wire,stores
        env:
          LOCKKEEPER_REDIS_SERVER: /opt/redis/bin/redis-server
          # Redis 8 does not start with this locale, which is not installed.
          LC_COLLATE: de_DE.UTF-8
          # With this one, bash translates its messages.
          LANG: zh_CN.UTF-8
          PGSSLMODE: require
          ETCD_DATA_DIR: /nonexistent

  # CONTRIBUTING.md says how to update the listing after an intended change.
  public-api:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo install --locked cargo-public-api --version 0.52.0
      - run: .ci/api | diff -u docs/api.txt -

  licences-and-sources:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check licenses sources

  # A new advisory must not fail an unrelated pull request.
  advisories:
    if: github.event_name != 'pull_request'
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories

  workflows:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: docker://rhysd/actionlint:1.7.12

  # The tests with servers need Linux. The packaged library does not, so its doctests and examples run on every system.
  packages:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: Swatinem/rust-cache@v2
      - run: .ci/package
      - if: runner.os == 'macOS'
        run: ./test --full --locked
      - if: runner.os != 'Windows'
        run: cargo package --locked -p lockkeeper -p lockkeeper-cli
