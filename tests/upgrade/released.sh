#!/bin/sh
# Runs the upgrade suite with live nodes of released versions: replication in both directions, and a shared group.
#
#   released.sh [COMMIT...]                      builds these commits, or all released ones, from the history
#   BASALT_RELEASED=BINARY released.sh [COMMIT]  uses a binary of that commit, or of the first release
set -eu
cd "$(dirname "$0")/../.."

first=87393bf
if [ -n "${BASALT_RELEASED:-}" ]; then
    set -- "${1:-$first}"
elif [ $# -eq 0 ]; then
    set -- "$first" 7163354 a1d9f20c c95e8329 0c6492a9
fi

run_suite() {
    BASALT_RELEASED=$binary cargo test --test suites -- upgrade:: --include-ignored "$@"
}

for commit; do
    binary=${BASALT_RELEASED:-}
    if [ -z "$binary" ]; then
        tree=$PWD/target/released-$commit
        mkdir -p "$tree"
        git archive "$commit" | tar -x -C "$tree"
        cargo build --locked --manifest-path "$tree/Cargo.toml" --target-dir "$tree/target"
        binary=$tree/target/debug/basalt
    fi
    case $commit in
    # The first release has no groups.
    "$first"*) run_suite --skip a_group_is_shared --skip rolling --skip catalog:: ;;
    *)
        case $commit in
        # The second release has neither shared users nor clusters of groups.
        7163354*) run_suite --skip rolling --skip catalog:: ;;
        # The third shares no users between groups.
        a1d9f20c*) run_suite --skip both_ways_in_a_cluster ;;
        *) run_suite ;;
        esac
        tests/group/test_under_load.py "${CARGO_TARGET_DIR:-target}/debug/basalt" restart --released "$binary" --megabytes 20
        ;;
    esac
done
