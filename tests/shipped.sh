#!/bin/sh
# Usage: tests/shipped.sh BINARY
# Runs every suite that starts a server against that binary, such as the one in a release's archive. Run tests/run.sh once
# first: it installs what the suites need, and this script reuses its build.
set -eu
if [ $# -ne 1 ] || [ ! -x "$1" ]; then
    echo "usage: tests/shipped.sh BINARY" >&2
    exit 2
fi
BASALT_TEST_SERVER=$(realpath "$1")
export BASALT_TEST_SERVER
cd "$(dirname "$0")/.."

[ -z "${BASALT_EXPECTED_SKIPS+set}" ] || BASALT_EXPECTED_SKIPS="$BASALT_EXPECTED_SKIPS|needs the test build"
logs=${CARGO_TARGET_DIR:-target}/shipped-test-logs
. tests/steps.sh

step smoke tests/smoke.sh "$BASALT_TEST_SERVER"
live step build cargo_test --no-run --test suites
if has_passed build; then
    live step suites-alone run_class alone suites 1
    live step suites-quick run_class quick suites "$suite_threads"
    live step suites-deep run_class deep suites "$suite_threads"
fi

print_summary
finish
