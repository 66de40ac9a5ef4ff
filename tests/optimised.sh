#!/bin/sh
# Runs the differential tests against the release build, because a compiler fault can show only at opt-level 3.
# Extra options go to `cargo test`.
#
# tests/deep.sh calls this when a release build exists. It does not make one.
set -eu
cd "$(dirname "$0")/.."

cargo build --release
BASALT_TEST_SERVER=$(realpath "${CARGO_TARGET_DIR:-target}/release/basalt") exec cargo test --test suites "$@" -- differential:: --skip swarm
