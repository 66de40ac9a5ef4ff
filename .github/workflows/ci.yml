name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:
  # For a tag.
  workflow_call:

permissions:
  contents: read

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/test
        with:
          run: .ci/run

  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: sudo apt-get update && sudo apt-get install -y --no-install-recommends redis-server
      - run: tests/optimised.sh
      - run: tests/smoke.sh target/release/basalt

  oldest-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: manifest
        run: sed -n 's/^rust-version = "\(.*\)"/version=\1/p' Cargo.toml >>"$GITHUB_OUTPUT"
      - uses: ./.github/actions/rust
        with:
          toolchain: ${{ steps.manifest.outputs.version }}
      - run: cargo check --locked

  newest-debian:
    container:
      image: debian:sid
      # Docker's default profile forbids io_uring.
      options: --security-opt seccomp=unconfined
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends build-essential ca-certificates git redis-tools rustup zstd
      # The cache's key includes this variable, so a new C library or compiler rebuilds the dependencies.
      - run: echo "CC_PACKAGES=$(dpkg-query -W libc6-dev gcc | xargs)" >>"$GITHUB_ENV"
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: cargo build --release --locked
      - run: tests/smoke.sh target/release/basalt

  aarch64:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: rustup target add aarch64-unknown-linux-gnu
      - uses: ./.github/actions/test
        with:
          packages: gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
          run: tests/aarch64.sh
          expected-skips: needs the test build|the emulator's own memory

  peers:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: mamba-org/setup-micromamba@v2
      - run: |
          micromamba create -y -p "$RUNNER_TEMP/redis" -c conda-forge redis-server=8.8
          micromamba create -y -p "$RUNNER_TEMP/valkey" -c conda-forge valkey-server=9.1
          echo "REDIS8_SERVER=$RUNNER_TEMP/redis/bin/redis-server" >>"$GITHUB_ENV"
          echo "VALKEY_SERVER=$RUNNER_TEMP/valkey/bin/valkey-server" >>"$GITHUB_ENV"
      - uses: ./.github/actions/test
        with:
          run: tests/peers.sh
          # Neither Ubuntu nor conda-forge has the two modules or memtier_benchmark.
          expected-skips: does not name the module's file|memtier_benchmark is not on the PATH

  released:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/test
        with:
          run: tests/upgrade/released.sh

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: cargo install --locked cargo-audit
      - run: cargo audit

  long-checks:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        # A release runs the soak on the binary that ships.
        env:
          OMITTED: ${{ github.ref_type == 'tag' && 'soak' || '' }}
        run: echo "names=$(tests/long.sh --list | jq -Rc 'split(" ") - [env.OMITTED]')" >>"$GITHUB_OUTPUT"

  long:
    needs: long-checks
    strategy:
      fail-fast: false
      matrix:
        check: ${{ fromJSON(needs.long-checks.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - run: sudo apt-get update
      - if: matrix.check == 'kernels'
        run: sudo apt-get install -y --no-install-recommends qemu-system-x86 busybox-static
      - if: matrix.check == 'alerts'
        run: sudo apt-get install -y --no-install-recommends prometheus
      - if: matrix.check == 'fuzz'
        run: sudo apt-get install -y --no-install-recommends llvm && cargo install --locked cargo-fuzz
      - if: matrix.check == 'miri'
        run: rustup toolchain install nightly --profile minimal --component miri,rust-src --no-self-update
      - uses: ./.github/actions/test
        with:
          run: tests/long.sh ${{ matrix.check }}
          # Some steps test the release build, or choose the epoll driver.
          expected-skips: needs the test build|the node has no io_uring|memtier_benchmark is not on the PATH
