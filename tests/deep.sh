#!/bin/sh
# Runs the slow tests that tests/run.sh leaves out: see tests/selection.txt. Run that script first. It installs what the
# suites need, and this script reuses its build.
set -eu
cd "$(dirname "$0")/.."

if [ $# -gt 0 ]; then
    echo "usage: tests/deep.sh. To select tests, pass the arguments to tests/run.sh." >&2
    exit 2
fi
logs=${CARGO_TARGET_DIR:-target}/deep-test-logs
. tests/steps.sh

live step build cargo_test --no-run --test suites
if has_passed build; then
    when_idle step build-unit cargo_test --no-run --lib | step suites run_class deep suites "$suite_threads"
    if has_passed build-unit; then
        # This includes the quick unit tests, because tests/run.sh gives them a larger stack that would hide an overflow.
        live step unit run_tests unit "$(nproc)"
    fi
    if [ -e "${CARGO_TARGET_DIR:-target}/release/basalt" ]; then
        # shellcheck disable=SC2086 # a list of options
        live step optimised tests/optimised.sh $profile
    fi
fi

print_summary
[ -d "$logs/optimised" ] || echo "This run did not test a release build: tests/optimised.sh does."
finish
