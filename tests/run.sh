#!/bin/sh
# Runs all tests on a Debian or Ubuntu with Rust and a C compiler: installs the Redis it compares with, builds once,
# runs every suite. Extra arguments go to `cargo test`.
#
# The build is tuned for running once. CARGO_INCREMENTAL=1 selects the build of a plain `cargo test` instead: slower the first time, quicker after an edit.
#
# BASALT_DIFF_COMMANDS, BASALT_ATOMICITY_SECONDS, BASALT_REPLICATION_SECONDS, BASALT_TEST_SEED, BASALT_TEST_SERVER,
# BASALT_TEST_IO_DRIVER: see tests/differential/main.rs, tests/atomicity/main.rs, tests/replication/digests.rs and tests/common/mod.rs.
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

# Some tests hold 10 000 connections; the server and the test hold one end each.
ulimit -n 20000 2>/dev/null || ulimit -n "$(ulimit -H -n)" 2>/dev/null || true

# Property tests try the same cases in every run and every clone. tests/long.sh tries others.
export PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}" PROPTEST_DISABLE_FAILURE_PERSISTENCE=1

log=$(mktemp)
beside=$(mktemp)
trap 'rm -f "$log" "$beside"' EXIT
start=$(date +%s)

# Compiling the crate twice, as the server and with its unit tests, is the largest part of a run. An incremental build
# has 256 codegen units, and optimises each inline function again in every unit that uses it. A single unit is slow too,
# because LLVM's time grows faster than a unit's size. Panics name their file and line without debug information too.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
profile="--features omit-rules"
if [ "$CARGO_INCREMENTAL" = 0 ]; then
    profile="$profile --config profile.dev.package.basalt.debug=false --config profile.dev.package.basalt.codegen-units=4"
fi
cargo_test() {
    cargo test $profile "$@"
}

echo "tests/run.sh: building"
cargo_test --no-run "$@"

# Tests of the suite `server` that run one at a time: they depend on timing, or use up something that tests share (descriptors, ports, locked memory).
alone="after_churn_the_node_is_at_rest ten_thousand_connections a_value_of_512_mb too_little_locked_memory a_successor_gets_the_port_at_once
    a_reply_behind_one_that_waits_for_its_reader debug_sleep_stops_all_cores_at_once idle_clients_time_out a_second_interrupt_waits_for_nobody
    one_client_too_many one_replica_too_many clients_that_take_nothing_time_out no_accepted_number_breaks_the_node"

# The suites `replication`, `cluster` and `group` mostly wait, so they run beside those that compute, and their
# output is printed afterwards. With arguments, tests run one at a time.
suites() {
    threads=$1
    shift
    RUST_TEST_THREADS=$threads cargo_test --no-fail-fast "$@" 2>&1
}
{
    status=0
    if [ $# -gt 0 ]; then
        suites 1 "$@" || status=$?
    else
        compute=
        for file in tests/*/main.rs; do
            suite=$(basename "$(dirname "$file")")
            case $suite in
            cluster | group | replication | server) ;;
            *) compute="$compute --test $suite" ;;
            esac
        done
        tests/deploy/schemas.sh 2>&1 || status=$?
        suites "$(nproc)" --lib || status=$?
        cargo_test --doc 2>&1 || status=$?
        suites 3 --test replication --test cluster --test group >"$beside" &
        # shellcheck disable=SC2086 # a list of options
        suites 2 $compute || status=$?
        wait $! || status=$?
        cat "$beside"
        # shellcheck disable=SC2046,SC2086 # lists of names
        suites 3 --test server -- $(printf ' --skip %s' $alone) || status=$?
        # shellcheck disable=SC2086 # a list of names
        suites 1 --test server -- $alone || status=$?
        if [ -e "${CARGO_TARGET_DIR:-target}/release/basalt" ]; then
            tests/optimised.sh $profile 2>&1 || status=$?
        else
            echo "skipped: the differential tests of the release build, as there is none; tests/optimised.sh builds it"
        fi
    fi
    echo "exit status $status"
} | tee "$log"
status=$(tail -n 1 "$log")
status=${status#exit status }

echo
echo "==== summary, after $(($(date +%s) - start)) s"
awk '
    /^ +Running / { suite = $2 == "unittests" ? $3 : $2 }
    /^ +Doc-tests / { suite = "doc-tests" }
    # The lines of tests/common/skip.rs. One may follow the unfinished line of a test, and a test may write several.
    match($0, /(partly )?skipped: [^ ]+: /) {
        key = substr($0, RSTART, RLENGTH)
        if (!seen[suite, key]++) {
            skips = skips "\n  " suite ": " substr($0, RSTART)
            if (key !~ /^partly/) here++
        }
    }
    /^test result:/ {
        printf "%-32s %s %s passed, %s failed, %d skipped, %s ignored\n", suite, $3, $4 - here, $6, here, $8
        passed += $4 - here; failed += $6; skipped += here; here = 0
        split("", seen)
    }
    /^skipped: [^ :]+ / { skips = skips "\n  " $0 }
    /^test .* \.\.\. / { name = $2 }
    /^(test .* )?FAILED$/ { list = list "\n  " suite ": " name }
    # The start of each panic message, because CI may keep only the end of the log.
    /^thread .* panicked at / { to_quote = 4 }
    to_quote-- > 0 && NF && !/^note: / && quoted++ < 40 { messages = messages "\n  " substr($0, 1, 300) }
    END {
        printf "%-32s %d passed, %d failed, %d skipped\n", "all", passed, failed, skipped
        if (skips != "") print "not run:" skips
        if (list != "") print "failed:" list messages
    }
' "$log"
if [ "$status" -ne 0 ]; then
    echo "==== FAILED"
    exit "$status"
fi
echo "==== passed"
