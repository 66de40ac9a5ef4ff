#!/bin/bash
# Runs the checks that take too long for tests/deep.sh. Run tests/run.sh once first: it installs what the suites need.
#
# Usage: tests/long.sh [CHECK...]    Without arguments, all checks run. With --list, it prints their names.
#
#   swarm       The swarm test on new seeds: a test build, which must reach every rare path, the SSD tier, and the release build.
#   seeds       The suites that start a server, on a new seed.
#   simulators  The simulators and fuzzers, with many more histories than by default.
#   properties  The unit tests with many more cases for each property, from a random seed that is printed.
#   sizes       The tests that otherwise run at a smaller size.
#   concurrency The models of the lock-free code, with a deeper search.
#   group       Groups of real processes under random faults until 500 failovers, impaired, damaged, and under load.
#   transfers   A cluster of groups under random faults, until 300 failovers and 300 transfers of slots.
#   clients     A mix of clients with pipelines of up to 500 MB, on a release build. With Docker, also in a container.
#   libraries   Real client libraries and HAProxy through failovers, on a release build. See tests/clients/README.md.
#   alerts      Each alert fires on its fault, and none during the manual's routine procedures. Needs promtool.
#   epoll       The suites that start a server, with the epoll driver.
#   kernels     The release build in an emulated machine, on each kernel image in BASALT_KERNELS or else in /boot.
#   asan        AddressSanitizer: the unsafe leaf modules, and a server under the swarm, differential and atomicity tests.
#   fuzz        Each target of tests/fuzz for ten minutes, with AddressSanitizer. Needs cargo-fuzz.
#   miri        Miri on the unsafe leaf modules. Skipped unless the nightly toolchain has Miri.
#
# Each step that starts servers gets a new seed, and prints it. BASALT_TEST_SEED repeats one.
# A variable that sets a count below, such as BASALT_SIM_HISTORIES, can be overridden from the environment.
# The exit status is 0 if no step failed, 1 if one did, and 2 for an unknown check.
set -euo pipefail
cd "$(dirname "$0")/.."

all_checks=(swarm seeds simulators properties sizes concurrency group transfers clients libraries alerts epoll kernels asan fuzz miri)
# Test filters for the modules that manage raw memory without system calls.
leaf_modules=(keyspace::entry:: script::blocks:: types::member:: types::zset::element::)

summary=()
failures=0

# Usage: step NAME COMMAND...
# Runs the command and records its result and the tests that it skipped. A failure does not end the script.
step() {
    local name=$1 result=passed started=$SECONDS line
    shift
    # The unit tests would take a seed as a request for a single history.
    if [[ " $* " == *" --test "* ]]; then
        set -- env "BASALT_TEST_SEED=${BASALT_TEST_SEED:-$SRANDOM}" "$@"
    fi
    echo "==== $name: $*"
    if ! "$@" 2>&1 | tee "$log"; then
        result=FAILED
        failures=$((failures + 1))
    elif grep -q '^test result:' "$log" && ! grep -q '^test result: ok\. [1-9]' "$log"; then
        result="FAILED, as its filter matches no test"
        failures=$((failures + 1))
    fi
    summary+=("$(printf '%-28s %s after %d s' "$name" "$result" $((SECONDS - started)))")
    while read -r line; do
        summary+=("  $line")
    done < <(grep -oE '(partly )?skipped: [^ ]+: .*' "$log" | sort -u)
}

# Usage: unit_step NAME VARIABLE COUNT FILTER...
# Runs the matching unit tests with the variable set to the count, unless the environment sets it.
unit_step() {
    step "$1" env "$2=${!2:-$3}" cargo test --lib -- "${@:4}"
}

# Usage: swarm_step NAME SECONDS [VARIABLE=VALUE...]
swarm_step() {
    step "$1" env "BASALT_SWARM_SECONDS=${BASALT_SWARM_SECONDS:-$2}" "${@:3}" cargo test --test suites -- --nocapture differential::swarm
}

check_swarm() {
    swarm_step "swarm: test build" 4800
    swarm_step "swarm: SSD tier" 7200 BASALT_SWARM_TIER=1 BASALT_SWARM_PARTS=mixed,look-aside
    step "swarm: build" cargo build --release
    swarm_step "swarm: release build" 1200 "BASALT_TEST_SERVER=$(realpath -m "${CARGO_TARGET_DIR:-target}/release/basalt")"
}

check_simulators() {
    unit_step "simulators: transactions" BASALT_SIM_HISTORIES 100000 shard::simulator
    unit_step "simulators: replication" BASALT_SIM_HISTORIES 100000 replication::simulator
    unit_step "simulators: sentinel" BASALT_SENTINEL_HISTORIES 100000 sentinel::simulator
    unit_step "simulators: cluster" BASALT_CLUSTER_HISTORIES 2000 cluster::simulator --skip operations
    unit_step "simulators: cluster moves" BASALT_CLUSTER_ROUNDS 50 cluster::simulator::operations
    unit_step "simulators: group" BASALT_GROUP_HISTORIES 5000 group::simulator::random_histories_lose
    unit_step "simulators: forwarding" BASALT_SIM_HISTORIES 200000 failover::simulator
    unit_step "simulators: group files" BASALT_GROUP_HISTORIES 2000 group::simulator::damage::random
    unit_step "simulators: group model" BASALT_GROUP_MODEL 4,1,1 group::model::every_state
    unit_step "simulators: group input" BASALT_FUZZ_ITERATIONS 100000 group::simulator::fuzz
    unit_step "simulators: transfers" BASALT_TRANSFER_HISTORIES 1000 groups::simulator::random_histories
    unit_step "simulators: transfer model" BASALT_TRANSFER_MODEL 2,2 groups::model::every_state
    unit_step "simulators: gossip input" BASALT_FUZZ_ITERATIONS 300000 groups::simulator::fuzz
    unit_step "simulators: 100 groups" BASALT_CLUSTER_GROUPS 100 groups::simulator::scale --nocapture
    unit_step "simulators: append-only" BASALT_FILE_HISTORIES 300000 append_only
    unit_step "simulators: damaged input" BASALT_FUZZ_ITERATIONS 1000000 rdb:: resp:: replication::frames::
}

check_properties() {
    step properties env "PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$SRANDOM}" "PROPTEST_CASES=${PROPTEST_CASES:-5000}" \
        PROPTEST_DISABLE_FAILURE_PERSISTENCE=1 cargo test --lib -- --skip simulator
}

check_sizes() {
    step sizes env BASALT_FULL_SIZE=1 RUST_TEST_THREADS=1 \
        cargo test --test suites -- commands:: replication:: server:: --skip differential:: --skip upgrade:: --skip slot_commands::
    step verify env BASALT_FULL_SIZE=1 cargo test --test suites no_false_alarm
}

check_concurrency() {
    step concurrency env "BASALT_PREEMPTIONS=${BASALT_PREEMPTIONS:-3}" cargo test --test concurrency
}

check_group() {
    step "group: random faults" env "BASALT_GROUP_FAILOVERS=${BASALT_GROUP_FAILOVERS:-500}" \
        cargo test --test suites -- --nocapture faults::random
    step "group: impaired members" env BASALT_FULL_SIZE=1 cargo test --test suites -- --nocapture operation::impaired
    step "group: returning members" env BASALT_FULL_SIZE=1 cargo test --test suites operation::returns
    step "group: large values" env BASALT_FULL_SIZE=1 cargo test --test suites operation::flow::a_value
    local load=(tests/group/test_under_load.py "${CARGO_TARGET_DIR:-target}/release/basalt") container=()
    if docker info >/dev/null 2>&1; then container=(--container); fi
    step "group: build" cargo build --release
    step "group: rolling restart" "${load[@]}" restart "${container[@]}"
    step "group: absence" "${load[@]}" absence
    step "group: overload" "${load[@]}" overload
    step "group: damaged files" env "BASALT_GROUP_DAMAGE=${BASALT_GROUP_DAMAGE:-all}" \
        cargo test --test suites -- damage::any_file
}

check_transfers() {
    step "transfers: random faults" env "BASALT_CLUSTER_FAILOVERS=${BASALT_CLUSTER_FAILOVERS:-300}" \
        cargo test --test suites -- --nocapture faults::cluster
}

check_clients() {
    local mix=(tests/server/test_client_mix.py "${CARGO_TARGET_DIR:-target}/release/basalt") shards
    step "clients: build" cargo build --release
    for shards in 1 4; do
        step "clients: $shards, no limit" "${mix[@]}" --shards "$shards"
        step "clients: $shards, maxmemory" "${mix[@]}" --shards "$shards" --maxmemory 128mb
        if docker info >/dev/null 2>&1; then
            step "clients: $shards, container" "${mix[@]}" --shards "$shards" --maxmemory 75% --container
        else
            summary+=("$(printf '%-28s %s' "clients: $shards, container" "skipped: needs Docker")")
        fi
    done
}

check_libraries() {
    local suite=(tests/clients/run.sh "${CARGO_TARGET_DIR:-target}/release/basalt")
    step "libraries: build" cargo build --release
    step "libraries: lints" .ci/lint-scripts --all
    step "libraries: defaults" "${suite[@]}"
    step "libraries: TLS and a user" "${suite[@]}" --secure
    step "libraries: series" "${suite[@]}" --events transfer,series --clients redis-py,glide-py,redis-cli,memtier,celery,sidekiq
}

check_alerts() {
    if ! command -v promtool >/dev/null; then
        summary+=("$(printf '%-28s %s' alerts "skipped: needs promtool, from Prometheus")")
        return
    fi
    step "alerts: faults" promtool test rules tests/deploy/*-alerts.yml
    step "alerts: build" cargo build --release
    step "alerts: routine procedures" tests/deploy/test_routine_alerts.py "${CARGO_TARGET_DIR:-target}/release/basalt"
}

# Usage: suite_steps NAME [VARIABLE=VALUE...]
suite_steps() {
    local file suite
    for file in tests/*/mod.rs; do
        suite=$(basename "$(dirname "$file")")
        [[ $suite != common ]] || continue
        # One test at a time, because some depend on timing or use up descriptors.
        step "$1: $suite" env "${@:2}" BASALT_SWARM_SECONDS=120 RUST_TEST_THREADS=1 \
            cargo test --test suites -- "$suite::" --skip "::$suite::" --skip "_$suite::"
    done
}

check_seeds() {
    suite_steps seeds
}

check_epoll() {
    suite_steps epoll BASALT_TEST_IO_DRIVER=epoll
}

check_kernels() {
    local kernel
    step "kernels: build" cargo build --release
    for kernel in ${BASALT_KERNELS:-/boot/vmlinuz-*}; do
        if [ -r "$kernel" ] && command -v qemu-system-x86_64 >/dev/null; then
            step "kernels: ${kernel##*/}" tests/guest/run.sh "${CARGO_TARGET_DIR:-target}/release/basalt" "$kernel"
        else
            summary+=("$(printf '%-28s %s' kernels "skipped: needs qemu-system-x86 and a readable $kernel")")
        fi
    done
}

check_asan() {
    local target before server
    target=$(rustc -vV | sed -n 's/^host: //p')
    # With --target, build scripts and macros stay uninstrumented, and the build gets a directory of its own.
    local cargo=(env RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Zsanitizer=address cargo)
    local options=(--features address-sanitizer --target "$target")
    step "asan: leaf modules" "${cargo[@]}" test "${options[@]}" --lib -- "${leaf_modules[@]}" base::slab::
    # The leak check does not see slab blocks.
    step "asan: leaks" "${cargo[@]}" test --features system-allocator --target "$target" --lib -- "${leaf_modules[@]}"
    before=$failures
    step "asan: build" "${cargo[@]}" build "${options[@]}"
    if [ "$failures" -ne "$before" ]; then
        summary+=("$(printf '%-28s %s' "asan: suites" "skipped: the server did not build")")
        return
    fi
    # The other suites measure memory or time, which the sanitizer distorts.
    server=BASALT_TEST_SERVER=$(realpath -m "${CARGO_TARGET_DIR:-target}/$target/debug/basalt")
    step "asan: suites" env "$server" cargo test --test suites -- differential:: atomicity:: --skip swarm
    # A node exits without freeing its data.
    swarm_step "asan: swarm" 600 "$server" BASALT_SWARM_PARTS=mixed ASAN_OPTIONS=detect_leaks=0
}

check_fuzz() {
    if ! cargo fuzz --version >/dev/null 2>&1; then
        summary+=("$(printf '%-28s %s' fuzz "skipped: run 'cargo install --locked cargo-fuzz'")")
        return
    fi
    step fuzz tests/fuzz/run.sh "${BASALT_FUZZ_SECONDS:-600}"
}

check_miri() {
    if ! RUSTUP_AUTO_INSTALL=0 cargo +nightly miri --version >/dev/null 2>&1; then
        summary+=("$(printf '%-28s %s' miri "skipped: run 'rustup toolchain install nightly -c miri,rust-src'")")
        return
    fi
    # Miri cannot call mimalloc, and proptest reads the working directory.
    step miri env "MIRIFLAGS=-Zmiri-disable-isolation ${MIRIFLAGS:-}" "PROPTEST_CASES=${PROPTEST_CASES:-5}" \
        cargo +nightly miri test --features system-allocator --lib -- "${leaf_modules[@]}"
}

if [ "${1:-}" = --list ]; then
    echo "${all_checks[*]}"
    exit
fi
[ $# -gt 0 ] || set -- "${all_checks[@]}"
for check in "$@"; do
    if ! declare -F "check_$check" >/dev/null; then
        echo "tests/long.sh: unknown check '$check'; choose from: ${all_checks[*]}" >&2
        exit 2
    fi
done

# Some tests hold 10 000 connections.
ulimit -n 20000 2>/dev/null || ulimit -n "$(ulimit -H -n)" 2>/dev/null || true
log=$(mktemp)
trap 'rm -f "$log"' EXIT

for check in "$@"; do
    "check_$check"
done

echo
echo "==== summary, after $SECONDS s"
printf '%s\n' "${summary[@]}"
if [ "$failures" -ne 0 ]; then
    echo "==== FAILED"
    exit 1
fi
echo "==== no step failed"
