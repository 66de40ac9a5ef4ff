#!/bin/sh
# The edit loop: builds Basalt incrementally and without optimisation, and passes all arguments to `cargo test`.
#
#   tests/quick.sh --lib commands::string
#   tests/quick.sh --test suites differential::string::
#
# It shares the dependencies with the other test builds. Tests with much data can time out on such a server.
set -eu
cd "$(dirname "$0")/.."

if [ $# -eq 0 ]; then
    echo "usage: tests/quick.sh --lib NAME, or tests/quick.sh --test suites NAME" >&2
    exit 2
fi
exec cargo test --config profile.dev.package.basalt.opt-level=0 --config profile.dev.package.basalt.debug=false "$@"
