#!/bin/sh
# Runs the tests that need Redis 8.8 or Valkey 9.1: the ignored tests of the modules named `peers`. Extra arguments go
# to the test program.
#
# REDIS8_SERVER and VALKEY_SERVER name the two programs. Debian has neither, but conda-forge has both:
#   micromamba create -p DIR -c conda-forge redis-server=8.8
#   micromamba create -p OTHER_DIR -c conda-forge valkey-server=9.1
#
# REDISBLOOM_MODULE and REJSON_MODULE name the files of those two modules for Redis 8.8. Without them, the tests that
# compare with the modules report that they are skipped.
#
# Without arguments it then runs the Python and command-line clients of tests/clients against a cluster of groups.
set -eu
cd "$(dirname "$0")/.."
: "${REDIS8_SERVER:?must name the redis-server of Redis 8.8}" "${VALKEY_SERVER:?must name the valkey-server of Valkey 9.1}"

logs=${CARGO_TARGET_DIR:-target}/peers-test-logs
. tests/steps.sh

test_step suites cargo_test --test suites -- --ignored peers:: "$@"
if [ $# -eq 0 ]; then
    live step clients tests/clients/run.sh "${BASALT_TEST_SERVER:-${CARGO_TARGET_DIR:-target}/debug/basalt}" \
        --routes cluster --events transfer,series --clients redis-py,glide-py,redis-cli,memtier --directive 'group-timeout 3000'
fi

print_summary
finish
