name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The binary needs at most this image's glibc, which the container images also have.
    container: rust:1.100.1-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user, not to the container's.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install -y --no-install-recommends dpkg-dev
      - run: cargo install --locked cargo-deb
      - run: deploy/release.sh --tag "$GITHUB_REF_NAME" archive deb
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: target/artifacts

  # Outside the container, whose profile forbids io_uring and namespaces.
  suites:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        script: ['tests/shipped.sh "$BASALT_RELEASE_BUILD"', tests/long.sh swarm.release-build soak]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: actions/download-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: ${{ runner.temp }}
      # Some tests run the server as another user.
      - run: |
          sudo tar -xf "$RUNNER_TEMP"/basalt-*.tar.gz -C /opt
          echo "BASALT_RELEASE_BUILD=$(echo /opt/basalt-*/basalt)" >>"$GITHUB_ENV"
      - uses: ./.github/actions/test
        with:
          run: ${{ matrix.script }}
          expected-skips: needs the test build|memtier_benchmark is not on the PATH

  image:
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: target/packages
      - run: tar -xf target/packages/*.tar.gz -C target
      - run: deploy/release.sh --tag "$GITHUB_REF_NAME" --binary target/basalt-*/basalt image
      - uses: actions/upload-artifact@v4
        with:
          name: images-${{ matrix.runner }}
          path: target/artifacts

  draft:
    needs: [ci, suites, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: artifacts
          merge-multiple: true
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: >-
          gh release create "$GITHUB_REF_NAME" artifacts/* --draft --verify-tag --title "Basalt ${GITHUB_REF_NAME#v}"
          --notes "Before you upgrade, read $GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/deploy/manual/upgrade.md"
