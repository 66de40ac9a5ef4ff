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

# Some tests hold 10 000 connections; the server and the test hold one end each.
ulimit -n 20000 2>/dev/null || ulimit -n "$(ulimit -H -n)" 2>/dev/null || true

# Property tests try the same cases in every run and every clone. tests/long.sh tries others.
export PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}" PROPTEST_DISABLE_FAILURE_PERSISTENCE=1

target=${CARGO_TARGET_DIR:-target}
logs=$target/test-logs
rm -rf "$logs"
mkdir -p "$logs"
start=$(date +%s)

# Compiling the crate twice, as the server and with its unit tests, is the largest part of a run. An incremental build
# has 256 codegen units, and optimises each inline function again in every unit that uses it. A single unit is slow too,
# because LLVM's time grows faster than a unit's size. Panics name their file and line without debug information too.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"
profile="--features omit-rules"
if [ "$CARGO_INCREMENTAL" = 0 ]; then
    profile="$profile --config profile.dev.package.basalt.debug=false --config profile.dev.package.basalt.codegen-units=4"
fi

# Tests of the suite `server` that run one at a time: they depend on timing, or use up something that tests share (descriptors, ports, locked memory).
alone="after_churn_the_node_is_at_rest ten_thousand_connections a_value_of_512_mb too_little_locked_memory a_successor_gets_the_port_at_once
    a_reply_behind_one_that_waits_for_its_reader debug_sleep_stops_all_cores_at_once idle_clients_time_out a_second_interrupt_waits_for_nobody
    one_client_too_many one_replica_too_many clients_that_take_nothing_time_out no_accepted_number_breaks_the_node"

# Unit tests that have a simulated clock, so they can wait for a CPU for any time.
simulated="group::simulator group::model groups::simulator groups::model cluster::simulator sentinel::simulator"

# The script's own output, for the steps in a pipeline.
exec 3>&1

# step NAME COMMAND...: runs the command, unless a step of that name has begun, and records its output, result and times.
step() (
    name=$1
    shift
    if ! mkdir "$logs/$name" 2>/dev/null && [ -d "$logs/$name" ]; then
        exit 0
    fi
    began=$(date +%s)
    echo "tests/run.sh: $name begins, see $logs/$name/output"
    { "$@" </dev/null 2>&1 3>&- || echo "$name" >>"$logs/failed"; } | if [ -n "$is_live" ]; then
        tee "$logs/$name/output"
    else
        cat >"$logs/$name/output"
        echo "==== $name" | cat - "$logs/$name/output"
    fi
    # The second line has the user and system time of the children, like "1m2.5s 0m3.1s".
    times >"$logs/$name/times"
    cpu=$(awk -F '[ms]' 'NR == 2 { print int(($1 + $3) * 60 + $2 + $4) }' "$logs/$name/times")
    printf '%-32s %6d %6d %6d\n' "$name" $((began - start)) $(($(date +%s) - began)) "$cpu" >>"$logs/times"
) >&3

# A command that runs its arguments at the priority of the current lane.
priority=
cargo_test() {
    $priority cargo test --color never $profile "$@"
}

# run_tests SOURCE THREADS [ARGUMENT...]: runs a test program directly, as cargo would wait for the build in another lane.
run_tests() {
    program=$(sed -n "s|^ *Executable .*$1 (\(.*\))\$|\1|p" "$logs"/build*/output)
    threads=$2
    shift 2
    # Without the variable, stable Rust refuses to report each test's time.
    RUSTC_BOOTSTRAP=1 $priority "$program" --test-threads "$threads" -Z unstable-options --report-time "$@"
}

suites() {
    threads=$1
    shift
    for suite; do
        step "$suite" run_tests "tests/$suite/main.rs" "$threads"
    done
}

# Work without deadlines gets only the CPU time that the other lanes leave, so it does not delay their servers.
idle_lane() {
    priority="chrt --idle 0"
    $priority true 2>/dev/null || priority="nice -n 19"
    {
        step build-unit cargo_test --no-run --lib
        step unit-simulated run_tests src/lib.rs "$(nproc)" $simulated
    } | {
        suites 2 concurrency
        step doc-tests cargo_test --doc
    }
}

# The suites that mostly wait run beside those that compute, and the first lane to finish takes `cluster`. There are
# ports for only two suites at a time (tests/common/server.rs).
server_lanes() {
    compute=$(printf '%s\n' tests/*/main.rs | cut -d / -f 2 | grep -vxE 'cluster|concurrency|group|replication|server')
    step server-alone run_tests tests/server/main.rs 1 $alone
    step server run_tests tests/server/main.rs 3 $(printf ' --skip %s' $alone)
    suites 3 group replication cluster | {
        suites 2 $compute
        suites 3 cluster
    }
}

# Lanes run side by side as a pipeline that carries no data, because jobs started with & would ignore Ctrl-C. Their steps
# print their output when they end. With arguments, tests run one at a time.
is_live=
if [ $# -gt 0 ]; then
    export RUST_TEST_THREADS=1
    is_live=yes
    step selected cargo_test --no-fail-fast "$@"
else
    step schemas tests/deploy/schemas.sh | is_live=yes step build cargo_test --no-run --test '*'
    if ! grep -qsx build "$logs/failed"; then
        idle_lane | server_lanes
        is_live=yes
        step unit run_tests src/lib.rs "$(nproc)" $(printf ' --skip %s' $simulated)
        if [ -e "$target/release/basalt" ]; then
            step optimised tests/optimised.sh $profile
        fi
    fi
fi

# A pipeline hides the failure of a lane, for example on a full disk.
for folder in "$logs"/*/; do
    grep -q "^$(basename "$folder") " "$logs/times" || basename "$folder" >>"$logs/failed"
done

echo
echo "==== slowest tests, in seconds"
grep -HE '^test .* <[0-9.]+s>$' "$logs"/*/output |
    sed -E 's|.*/([^/]+)/output:test ([^ ]+) .*<([0-9]+)\.[0-9]+s>$|\3 \1: \2|' | sort -rn | sed -n 1,20p
echo
printf '%-32s %6s %6s %6s\n' "==== steps, in seconds" start wall CPU
sort -n -k 2 "$logs/times"
echo
echo "==== summary, after $(($(date +%s) - start)) s"
awk '
    FNR == 1 { depth = split(FILENAME, path, "/"); suite = step = path[depth - 1] }
    /^ +Running / && step == "selected" { suite = $2 == "unittests" ? $3 : $2 }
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
    /^test .* \.\.\. / { name = $2 }
    /^(test .* )?FAILED( <.*>)?$/ { list = list "\n  " suite ": " name }
    # The start of each panic message, because CI may keep only the end of the log.
    /^thread .* panicked at / { to_quote = 4 }
    to_quote-- > 0 && NF && !/^note: / && quoted++ < 40 { messages = messages "\n  " substr($0, 1, 300) }
    END {
        printf "%-32s %d passed, %d failed, %d skipped\n", "all", passed, failed, skipped
        if (skips != "") print "not run:" skips
        if (list != "") print "failed:" list messages
    }
' "$logs"/*/output
[ -d "$logs/optimised" ] || echo "This run did not test a release build: tests/optimised.sh does."
if [ -e "$logs/failed" ]; then
    echo "==== FAILED: $(xargs <"$logs/failed")"
    exit 1
fi
echo "==== passed"
