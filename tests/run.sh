#!/bin/sh
# Tests every subsystem on a Debian or Ubuntu with Rust and a C compiler: installs the Redis it compares with, builds once,
# runs the quick tests of every suite. tests/deep.sh runs the others. Extra arguments go to `cargo test`.
#
# The build is tuned for running once. CARGO_INCREMENTAL=1 selects the build of a plain `cargo test` instead: slower the first time, quicker after an edit.
#
# BASALT_DIFF_COMMANDS, BASALT_ATOMICITY_SECONDS, BASALT_REPLICATION_SECONDS, BASALT_TEST_SEED, BASALT_TEST_SERVER,
# BASALT_TEST_IO_DRIVER: see tests/differential/mod.rs, tests/atomicity/mod.rs, tests/replication/digests.rs and tests/common/mod.rs.
set -eu
cd "$(dirname "$0")/.."

as_root() {
    if [ "$(id -u)" -eq 0 ]; then
        "$@"
    elif command -v sudo >/dev/null; then
        sudo "$@"
    else
        echo "tests/run.sh: needs root or sudo to install $missing; or install them yourself" >&2
        exit 1
    fi
}

missing=
command -v redis-server >/dev/null || missing="$missing redis-server"
command -v redis-cli >/dev/null && command -v redis-benchmark >/dev/null || missing="$missing redis-tools"
command -v redis-sentinel >/dev/null || missing="$missing redis-sentinel"
command -v openssl >/dev/null || missing="$missing openssl"
find /usr/lib*/faketime /usr/lib/*/faketime /usr/local/lib/faketime -name libfaketimeMT.so.1 2>/dev/null | grep -q . ||
    missing="$missing libfaketime"
python3 -m pip --version >/dev/null 2>&1 || missing="$missing python3-pip"

if [ -n "$missing" ]; then
    if ! command -v apt-get >/dev/null; then
        echo "tests/run.sh: please install$missing; only apt-get is known here" >&2
        exit 1
    fi
    echo "tests/run.sh: installing$missing"
    # A package may start its service while it is installed; this file, where init scripts look, says no. One that is there
    # already is somebody's own and stays.
    policy=/usr/sbin/policy-rc.d
    ours=no
    if [ ! -e "$policy" ]; then
        ours=yes
        printf '#!/bin/sh\nexit 101\n' | as_root tee "$policy" >/dev/null
        as_root chmod 755 "$policy"
        trap 'as_root rm -f "$policy"' EXIT INT TERM
    fi
    as_root apt-get update -qq
    # shellcheck disable=SC2086 # a list of packages
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $missing
    # Nor shall it run after the next boot: it was only installed to be compared with.
    if command -v systemctl >/dev/null; then
        for service in $missing; do
            case $service in
            redis-server | redis-sentinel) as_root systemctl disable --quiet "$service" 2>/dev/null || true ;;
            esac
        done
    fi
    if [ "$ours" = yes ]; then
        as_root rm -f "$policy"
        trap - EXIT INT TERM
    fi
fi

logs=${CARGO_TARGET_DIR:-target}/test-logs
. tests/steps.sh

if [ $# -gt 0 ]; then
    export RUST_TEST_THREADS=1
    live step selected cargo_test --no-fail-fast "$@"
else
    step schemas tests/deploy/schemas.sh | live step build cargo_test --no-run --test '*'
    if has_passed build; then
        # Optimising the unit tests would take much longer than running the quick ones without it.
        {
            when_idle step build-unit cargo_test --no-run --lib --config profile.dev.package.basalt.opt-level=0
            when_idle step doc-tests cargo_test --doc
        } | {
            step suites-alone run_class alone suites 1
            step suites run_class quick suites "$suite_threads"
            for program in $(sed -n 's|^ *Executable tests/\([^/. ]*\).*|\1|p' "$logs/build/output" | grep -vx suites); do
                step "$program" run_tests "$program" 2
            done
        }
        if has_passed build-unit; then
            # Unoptimised code has larger stack frames.
            export RUST_MIN_STACK=$((32 << 20))
            live step unit run_class quick unit "$(nproc)"
        fi
    fi
fi

print_summary
[ $# -gt 0 ] || echo "This run left out the slow tests: tests/deep.sh runs them."
finish
