#!/bin/bash
# Runs the checks that take too long for tests/deep.sh. Run tests/run.sh once first: it installs what the suites need.
#
# Usage: tests/long.sh [CHECK | CHECK.STEP]...    Without arguments, all run, which takes more than half a day.
#        tests/long.sh --list | --steps           Prints the names of the checks, or of all their steps.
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
#   soak        Two hours of a group with a full cache, TLS, real clients and a failover every five minutes.
#   alerts      Each alert fires on its fault, and none during the manual's routine procedures. Needs promtool.
#   installs    The last commit, installed from a git URL, from `cargo package` and from the archive.
#   epoll       The suites that start a server, with the epoll driver.
#   kernels     The release build in an emulated machine, on each kernel image in BASALT_KERNELS or else in /boot.
#   asan        AddressSanitizer: the unsafe leaf modules, and a server under the swarm, differential and atomicity tests.
#   fuzz        Each target of tests/fuzz for ten minutes, with AddressSanitizer. Needs cargo-fuzz.
#   miri        Miri on the unsafe leaf modules. Needs the nightly toolchain with Miri.
#
# Each step that starts servers gets a new seed, and prints it. BASALT_TEST_SEED repeats one.
# A variable that sets a count below, such as BASALT_SIM_HISTORIES, can be overridden from the environment.
# BASALT_RELEASE_BUILD names a binary to use as the release build, such as the one that ships.
# The exit status is 0 if no step failed, 1 if one did, and 2 for an unknown name.
#
# shellcheck disable=SC2317 # the checks are called by their names
set -eu
cd "$(dirname "$0")/.."

all_checks=(swarm seeds simulators properties sizes concurrency group transfers clients libraries soak alerts installs epoll kernels asan fuzz miri)
# Test filters for the modules that manage raw memory without system calls.
leaf_modules=(keyspace::entry:: script::blocks:: types::member:: types::zset::element::)

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
release=${BASALT_RELEASE_BUILD:-$target/release/basalt}
host=$(rustc -vV | sed -n 's/^host: //p')
cargo_test=()
# The step of the current check that is to run, or empty for all. With `is_listing`, steps only print their names.
wanted=
is_listing=

# Usage: is_due STEP
is_due() {
    if [ -n "$is_listing" ]; then
        echo "$check.$1"
        return 1
    fi
    [ "${wanted:-$1}" = "$1" ]
}

# Usage: build_once NAME COMMAND...
# Returns whether the build has succeeded.
build_once() {
    [ -d "$logs/$1" ] || live step "$@"
    has_passed "$1"
}

# Usage: run STEP COMMAND...
# Runs the command if the step is selected. A failure does not end the script.
run() {
    is_due "$1" || return 0
    local name=$check.$1
    shift
    # The unit tests would take a seed as a request for a single history.
    if [[ " $* " == *" --test "* ]]; then
        set -- env "BASALT_TEST_SEED=${BASALT_TEST_SEED:-$SRANDOM}" "$@"
    fi
    # A step that names the release build gets a current one.
    if [[ $* == *"$release"* && -z ${BASALT_RELEASE_BUILD:-} ]]; then
        build_once release-build cargo build --release || return 0
    fi
    echo "==== $name: $*"
    test_step "$name" "$@"
}

# Usage: run_if PROBE NEED STEP COMMAND...
# Like `run`, but reports the step as skipped, because it needs NEED, if the shell command PROBE fails.
run_if() {
    if [ -n "$is_listing" ] || sh -c "$1" >/dev/null 2>&1; then
        run "${@:3}"
    else
        run "$3" echo "skipped: $check.$3: needs $2"
    fi
}

# Usage: unit STEP VARIABLE COUNT FILTER...
# Runs the matching unit tests with the variable set to the count, unless the environment sets it.
unit() {
    run "$1" env "$2=${!2:-$3}" "${cargo_test[@]}" --lib -- "${@:4}"
}

# Usage: suites STEP VARIABLE COUNT FILTER...
suites() {
    run "$1" env "$2=${!2:-$3}" "${cargo_test[@]}" --test suites -- "${@:4}"
}

# Usage: swarm STEP SECONDS [VARIABLE=VALUE...]
swarm() {
    run "$1" env "BASALT_SWARM_SECONDS=${BASALT_SWARM_SECONDS:-$2}" "${@:3}" \
        "${cargo_test[@]}" --test suites -- --nocapture differential::swarm
}

check_swarm() {
    swarm test-build 4800
    swarm tier 7200 BASALT_SWARM_TIER=1 BASALT_SWARM_PARTS=mixed,look-aside
    swarm release-build 1200 "BASALT_TEST_SERVER=$release"
}

check_simulators() {
    unit transactions BASALT_SIM_HISTORIES 100000 shard::simulator
    unit replication BASALT_SIM_HISTORIES 100000 replication::simulator
    unit sentinel BASALT_SENTINEL_HISTORIES 100000 sentinel::simulator
    unit cluster BASALT_CLUSTER_HISTORIES 2000 cluster::simulator --skip operations
    unit cluster-moves BASALT_CLUSTER_ROUNDS 50 cluster::simulator::operations
    unit group BASALT_GROUP_HISTORIES 5000 group::simulator::random_histories_lose
    unit forwarding BASALT_SIM_HISTORIES 200000 failover::simulator
    unit group-files BASALT_GROUP_HISTORIES 2000 group::simulator::damage::random
    unit group-model BASALT_GROUP_MODEL 4,1,1 group::model::every_state
    unit group-input BASALT_FUZZ_ITERATIONS 100000 group::simulator::fuzz
    unit transfers BASALT_TRANSFER_HISTORIES 1000 groups::simulator::random_histories
    unit transfer-model BASALT_TRANSFER_MODEL 2,2 groups::model::every_state
    unit gossip-input BASALT_FUZZ_ITERATIONS 300000 groups::simulator::fuzz
    unit many-groups BASALT_CLUSTER_GROUPS 100 groups::simulator::scale --nocapture
    unit append-only BASALT_FILE_HISTORIES 300000 append_only
    unit damaged-input BASALT_FUZZ_ITERATIONS 1000000 rdb:: resp:: replication::frames::
}

check_properties() {
    unit all PROPTEST_CASES 5000 --skip simulator
}

check_sizes() {
    local suite
    for suite in commands replication server; do
        suites "$suite" BASALT_FULL_SIZE 1 --test-threads 1 "$suite::" --skip "::$suite::" --skip "_$suite::"
    done
    suites verify BASALT_FULL_SIZE 1 no_false_alarm
}

check_concurrency() {
    run all env "BASALT_PREEMPTIONS=${BASALT_PREEMPTIONS:-3}" "${cargo_test[@]}" --test concurrency
}

check_group() {
    local load=(tests/group/test_under_load.py "$release") container=()
    if docker info >/dev/null 2>&1; then container=(--container); fi
    suites random-faults BASALT_GROUP_FAILOVERS 500 --nocapture faults::random
    suites impaired BASALT_FULL_SIZE 1 --nocapture operation::impaired
    suites returning BASALT_FULL_SIZE 1 operation::returns
    suites large-values BASALT_FULL_SIZE 1 operation::flow::a_value
    run rolling-restart "${load[@]}" restart "${container[@]}"
    run absence "${load[@]}" absence
    run overload "${load[@]}" overload
    suites damaged-files BASALT_GROUP_DAMAGE all damage::any_file
}

check_transfers() {
    suites random-faults BASALT_CLUSTER_FAILOVERS 300 --nocapture faults::cluster
}

check_clients() {
    local shards mix
    for shards in 1 4; do
        mix=(tests/server/test_client_mix.py "$release" --shards "$shards")
        run "no-limit-$shards" "${mix[@]}"
        run "maxmemory-$shards" "${mix[@]}" --maxmemory 128mb
        run_if "docker info" Docker "container-$shards" "${mix[@]}" --maxmemory 75% --container
    done
}

check_libraries() {
    local languages suite=(tests/clients/run.sh "$release")
    run lints .ci/lint-scripts --all
    run defaults "${suite[@]}"
    # With TLS, all clients at once overload two CPUs, and then miss their own timeouts.
    for languages in java go,node python,php,ruby; do
        run "secure-${languages//,/-}" "${suite[@]}" --secure --languages "$languages"
    done
    run series "${suite[@]}" --events transfer,series --clients redis-py,glide-py,redis-cli,memtier,celery,sidekiq
}

check_soak() {
    run group tests/clients/run.sh "$release" --secure --events soak --routes sentinel,primary \
        --clients lettuce,go-redis,ioredis,redis-py
}

check_alerts() {
    local promtool=("command -v promtool" "promtool, from Prometheus")
    run_if "${promtool[@]}" faults promtool test rules tests/deploy/*-alerts.yml
    run_if "${promtool[@]}" routine tests/deploy/test_routine_alerts.py "$release"
}

check_installs() {
    local way
    for way in git package archive; do
        run "$way" env "CARGO_TARGET_DIR=$target/installs" tests/deploy/install.sh "$way"
    done
}

# Usage: each_suite [VARIABLE=VALUE...]
each_suite() {
    local file suite
    for file in tests/*/mod.rs; do
        suite=$(basename "$(dirname "$file")")
        [[ $suite != common ]] || continue
        # One test at a time, because some depend on timing or use up descriptors.
        run "$suite" env "$@" BASALT_SWARM_SECONDS=120 \
            "${cargo_test[@]}" --test suites -- --test-threads 1 "$suite::" --skip "::$suite::" --skip "_$suite::"
    done
}

check_seeds() {
    each_suite
}

check_epoll() {
    each_suite BASALT_TEST_IO_DRIVER=epoll
}

check_kernels() {
    local kernel
    for kernel in ${BASALT_KERNELS:-/boot/vmlinuz-*}; do
        run_if "test -r '$kernel' && command -v qemu-system-x86_64" "qemu-system-x86 and a readable $kernel" \
            "$(basename "${kernel%-\*}")" tests/guest/run.sh "$release" "$kernel"
    done
}

check_asan() {
    # With --target, build scripts and macros stay uninstrumented, and the build gets a directory of its own.
    local cargo=(env RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Zsanitizer=address cargo)
    local options=(--features address-sanitizer --target "$host")
    local server=BASALT_TEST_SERVER=$target/$host/debug/basalt
    run leaf-modules "${cargo[@]}" test "${options[@]}" --lib -- "${leaf_modules[@]}" base::slab::
    # The leak check does not see slab blocks.
    run leaks "${cargo[@]}" test --features system-allocator --target "$host" --lib -- "${leaf_modules[@]}"
    if [[ -z $is_listing && $wanted =~ ^(suites|swarm|)$ ]]; then
        build_once asan-build "${cargo[@]}" build "${options[@]}" || return 0
    fi
    # The other suites measure memory or time, which the sanitizer distorts.
    run suites env "$server" "${cargo_test[@]}" --test suites -- differential:: atomicity:: --skip swarm
    # A node exits without freeing its data.
    swarm swarm 600 "$server" BASALT_SWARM_PARTS=mixed ASAN_OPTIONS=detect_leaks=0
}

check_fuzz() {
    local file name
    for file in tests/fuzz/targets/*.rs; do
        name=$(basename "$file" .rs)
        run_if "cargo fuzz --version" "'cargo install --locked cargo-fuzz'" \
            "$name" tests/fuzz/run.sh "${BASALT_FUZZ_SECONDS:-600}" "$name"
    done
}

check_miri() {
    # Miri cannot call mimalloc, and proptest reads the working directory.
    run_if "RUSTUP_AUTO_INSTALL=0 cargo +nightly miri --version" "'rustup toolchain install nightly -c miri,rust-src'" \
        leaf-modules env "MIRIFLAGS=-Zmiri-disable-isolation ${MIRIFLAGS:-}" "PROPTEST_CASES=${PROPTEST_CASES:-5}" \
        cargo +nightly miri test --features system-allocator --lib -- "${leaf_modules[@]}"
}

all_steps=$(
    is_listing=yes
    for check in "${all_checks[@]}"; do "check_$check"; done
)
case ${1:-} in
--list) echo "${all_checks[*]}" && exit ;;
--steps) echo "$all_steps" && exit ;;
esac
for name; do
    if ! printf '%s\n' "${all_checks[@]}" "$all_steps" | grep -xF -- "$name" >/dev/null; then
        echo "tests/long.sh: '$name' is no check or step; see --list and --steps" >&2
        exit 2
    fi
done

# Runs with different first arguments can run at once.
logs=$target/long-test-logs/${1:-all}
PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-$SRANDOM}
echo "==== PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"
. tests/steps.sh
# shellcheck disable=SC2206 # a list of options
cargo_test=(cargo test --color never $profile)

[ $# -gt 0 ] || set -- "${all_checks[@]}"
for name; do
    check=${name%%.*}
    wanted=${name#"$check"}
    wanted=${wanted#.}
    "check_$check"
done

print_summary
finish
