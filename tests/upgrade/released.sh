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

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
logs=$target/released-test-logs
. tests/steps.sh

# build COMMIT BINARY: the commits share their dependencies.
# shellcheck disable=SC2317 # a step calls it
build() (
    tree=$target/released/tree
    rm -rf "$tree" && mkdir -p "$tree" &&
        # New modification times keep cargo from taking the previous commit's build as current.
        git archive "$1" | tar -x --touch -C "$tree" &&
        cargo build --locked --manifest-path "$tree/Cargo.toml" --target-dir "$target/released/target" \
            --config profile.dev.package.basalt.debug=false &&
        cp "$target/released/target/debug/basalt" "$2.part" && mv "$2.part" "$2"
)

run_suite() {
    test_step "$commit.suite" cargo_test --test suites -- upgrade:: --include-ignored "$@"
}

given=${BASALT_RELEASED:-}
for commit; do
    [ -n "$given" ] || commit=$(git rev-parse --verify "$commit^{commit}" | cut -c 1-8)
    export BASALT_RELEASED="${given:-$target/released/${commit:?is not in the history}}"
    [ -n "$given" ] || [ -e "$BASALT_RELEASED" ] || live step "$commit.build" build "$commit" "$BASALT_RELEASED"
    has_passed "$commit.build" || continue
    case $commit in
    # The first release has no groups.
    "$first"*)
        run_suite --skip a_group_is_shared --skip primary_port --skip rolling --skip catalog::
        continue
        ;;
    # The second release has neither shared users nor clusters of groups.
    7163354*) run_suite --skip rolling --skip catalog:: ;;
    # The third shares no users between groups.
    a1d9f20c*) run_suite --skip both_ways_in_a_cluster ;;
    *) run_suite ;;
    esac
    live step "$commit.restart" tests/group/test_under_load.py "${BASALT_TEST_SERVER:-$target/debug/basalt}" restart \
        --released "$BASALT_RELEASED" --megabytes 20
done

print_summary
finish
